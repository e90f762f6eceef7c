"""The diagnosis of network faults from several nodes' views, and the combined health status."""

import random
import re
from itertools import permutations

import pytest
from msgspec.structs import replace

from dynamo.core.reports.combined_health import combine_health
from dynamo.core.reports.reachability import diagnose_reachability, is_same_cluster
from dynamo.core.reports.verdict import judge_health
from tests.unit.core.reports.networks import links_between, views
from tests.unit.core.reports.situations import situation

ONE_SIDE = "n1 n2 n3 n4 n5"
CASES = {
    "two sides": (links_between("n1 n2 | n3 n4 n5"), [], "n1 n2 | n3 n4 n5"),
    "three sides": (links_between("n1 n4 | n2 | n3 n5"), [], "n1 n4 | n2 | n3 n5"),
    "bridge node": (links_between("n1 n2 | n4 n5"), [], ONE_SIDE),
    "one-way link": ({("n1", "n2")}, [], ONE_SIDE),
    "no outgoing link": ({("n1", peer) for peer in ONE_SIDE.split()[1:]}, [], ONE_SIDE),
    "dead node": (set(), ["n3"], "n1 n2 n4 n5"),
    "partition and dead node": (links_between("n1 n2 | n3 n4 n5"), ["n5"], "n1 n2 | n3 n4"),
}


def diagnose(reports):
    healths = [health for health, _ in reports if health]
    reachability = diagnose_reachability(healths, [members for _, members in reports])
    return reachability, combine_health(reachability, healths)


def called_down(health):
    nodes = {node.node for node in health.nodes if node.opinion != "up"}
    for finding in (health.verdict, *health.verdict.also):
        for subject in re.findall(r"([^.:]*) (?:is|are) (?:down|not resp)", finding.sentence):
            if "link" not in subject:
                nodes.update(re.findall(r"n\d", subject))
    return nodes | set(health.verdict.away)


@pytest.mark.parametrize(("broken", "dead", "sides"), CASES.values(), ids=CASES)
def test_diagnosis_is_the_same_in_every_order(broken, dead, sides):
    reports = list(views(5, broken, dead).values())
    reachability, health = diagnose(reports)
    assert " | ".join(" ".join(side.nodes) for side in reachability.sides) == sides
    assert reachability.silent == sorted(called_down(health)) == dead
    found = {(node, peer) for node, peers in reachability.broken_links.items() for peer in peers}
    assert found == (set() if "|" in sides else broken)
    assert health.verdict.sentence.startswith("Partitioned") == ("|" in sides)
    assert all(diagnose(order) == (reachability, health) for order in permutations(reports))


@pytest.mark.parametrize("seed", range(60))
def test_node_that_answered_is_never_down_in_random_networks(seed):
    rng = random.Random(seed)
    names = [f"n{number}" for number in range(1, rng.randint(3, 8) + 1)]
    side_count = rng.randint(1, 3)
    side_of = {name: rng.randrange(side_count) for name in names}
    loss = rng.choice([0, 0.2, 0.7])
    broken = {
        (node, peer)
        for node, peer in permutations(names, 2)
        if side_of[node] != side_of[peer] or rng.random() < loss
    }
    dead = rng.sample(names, rng.randint(0, 2))
    running = views(len(names), broken, dead)
    if is_healing := rng.random() < 0.2:
        running |= dict(rng.sample(list(views(len(names), dead=dead).items()), 1))
    asked = rng.sample(list(running), rng.randint(1, len(running)))
    reports = [running[asked[0]]]
    for health, members in map(running.get, asked[1:]):
        reports.append((rng.choice([health, health, None]), members))

    reachability, health = diagnose(reports)
    assert diagnose(rng.sample(reports, len(reports))) == (reachability, health)
    assert not called_down(health) & set(asked)
    assert set(dead) <= set(reachability.silent)
    connected = [node for side in reachability.sides for node in side.nodes]
    assert sorted([*connected, *reachability.not_serving, *reachability.silent]) == names
    if not is_healing:
        for side in reachability.sides:
            assert len({side_of[node] for node in side.nodes}) == 1
        for side, other in permutations(reachability.sides, 2):
            assert all((side.health.node, peer) in broken for peer in other.nodes)


def test_partition_does_not_hide_a_full_disk_on_another_side():
    _, health = diagnose(views(5, links_between("n1 | n2 n3 n4 n5"), n1={"room_bytes": 0}).values())
    assert "disk_full" in [finding.condition for finding in health.verdict.also]
    assert "n1" in health.verdict.troubles
    assert health.verdict.removable is None


def test_other_regions_strangers_and_removed_nodes_are_not_in_the_cluster():
    reports = views(3, links_between("n1 | n2 n3"), n1={"strangers": ["n3"]})
    health, members = reports["n1"]
    other = reports["n2"][1]
    assert is_same_cluster(members, health, other)
    elsewhere = [replace(member, rpc=f"{member.node}.us:9098") for member in other.members]
    for foreign in (
        replace(other, cluster="d"),
        replace(other, members=elsewhere),
        reports["n3"][1],
    ):
        assert not is_same_cluster(members, health, foreign)
    n1, n2, n3 = members.members
    without_n2 = replace(members, members=[n1, replace(n2, state="removed"), n3])
    assert not is_same_cluster(without_n2, health, other)


@pytest.mark.parametrize(
    ("down", "blames_network", "blames_process"),
    [
        ("n2", False, True),
        ("n4 n5 n6", False, True),
        ("n2 n5", True, False),
        ("n2 n5 n6", True, True),
    ],
)
def test_network_is_suspected_only_if_a_whole_machine_is_silent(
    down, blames_network, blames_process
):
    machines = {f"n{number}": machine for number, machine in enumerate("abcabc", 1)}
    to_do = judge_health(situation(6, machines=machines, down=down.split())).to_do
    assert ("network" in to_do, "frozen" in to_do) == (blames_network, blames_process)
