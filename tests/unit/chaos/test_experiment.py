"""Clients for the sides of a cut."""

from chaos.experiments.trial.plan import ClientPlan, clients_for_sides

SIDES = {"A": ("n1", "n2"), "B": ("n3", "n4", "n5")}


def test_each_side_has_one_client_per_node() -> None:
    names = [(client.name, client.side) for client in clients_for_sides(SIDES)]
    assert names == [("a1", "A"), ("a2", "A"), ("b1", "B"), ("b2", "B"), ("b3", "B")]


def test_clients_use_only_nodes_on_their_side() -> None:
    assert {client.nodes for client in clients_for_sides(SIDES) if client.side == "B"} == {
        SIDES["B"]
    }


def test_multiple_clients_per_node_have_unique_names() -> None:
    names = [client.name for client in clients_for_sides(SIDES, each=2)]
    assert len(set(names)) == len(names) == 10


def test_roaming_clients_use_all_nodes() -> None:
    *_, first, second = clients_for_sides(SIDES, roaming=2)
    everywhere = ("n1", "n2", "n3", "n4", "n5")
    assert first == ClientPlan(name="r1", side="roaming", nodes=everywhere)
    assert second.name == "r2"
