"""Predicted availability on an even ring, and reachability between nodes."""

import pytest

from chaos.checkers.predictions.availability import (
    READ,
    WRITE,
    Reaches,
    RequestTarget,
    can_be_answered,
    count_requests_by_target,
    predicted_answered_percent,
    reachability_in_trial,
    reachability_with_cuts,
    reachability_without_nodes,
)
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement
from chaos.faults.links import CutKind, Direction, one_way
from tests.unit.chaos.checkers.by_hand import ByHand
from tests.unit.chaos.checkers.histories import NODES, HistoryBuilder, fault
from tests.unit.chaos.directions import replies_only, requests_only


def within(*sides):
    """Nodes reach those of their own side, itself included; a node on no side is down."""
    return lambda coordinator, node: any(coordinator in side and node in side for side in sides)


def evenly(places, nodes):
    """Each key so many times, spread evenly over these nodes."""
    return {
        RequestTarget(key, node): count / len(nodes)
        for key, count in places.items()
        for node in nodes
    }


def _even_ring(nodes: int, n: int) -> list[KeyPlacement]:
    """An object in each of as many equal ranges as there are nodes."""
    names = [f"n{number}" for number in range(1, nodes + 1)]
    walks = [names[start:] + names[:start] for start in range(nodes)]
    return [
        KeyPlacement(
            bucket="b",
            key=f"k{number}",
            primaries=tuple(walk[:n]),
            stand_ins=tuple(walk[n:]),
        )
        for number, walk in enumerate(walks)
    ]


def _percents(nodes: int, n: int, first: int, mode: ConsistencyMode, action: str) -> list[int]:
    """For a side of the first so many nodes, and for the side of the others."""
    ring = _even_ring(nodes, n)
    names = [f"n{number}" for number in range(1, nodes + 1)]
    places = {(p.bucket, p.key): 1.0 for p in ring}
    sides = names[:first], names[first:]
    found = [
        predicted_answered_percent(evenly(places, side), ring, mode, action, within(*sides))
        for side in sides
    ]
    return [round(percent) for percent in found if percent is not None]


@pytest.mark.parametrize("action", [READ, WRITE])
@pytest.mark.parametrize(
    ("nodes", "n", "first", "strict", "sloppy_two"),
    [
        (3, 3, 1, ([100, 100], [0, 100], [0, 0]), [0, 100]),
        (5, 3, 1, ([60, 100], [0, 100], [0, 40]), [0, 100]),
        (5, 3, 2, ([80, 100], [40, 60], [0, 20]), [100, 100]),
        (5, 5, 2, ([100, 100], [100, 100], [0, 100]), [100, 100]),
        (7, 3, 3, ([71, 86], [43, 57], [14, 29]), [100, 100]),
    ],
)
def test_predicted_availability_during_partition_of_balanced_ring(
    nodes: int, n: int, first: int, strict: list[list[int]], sloppy_two: list[int], action: str
) -> None:
    for needed, expected in enumerate(strict, start=1):
        mode = ConsistencyMode(r=needed, w=needed, sloppy=False, n=n)
        assert _percents(nodes, n, first, mode, action) == expected
    assert (
        _percents(nodes, n, first, ConsistencyMode(r=2, w=2, sloppy=True, n=n), action)
        == sloppy_two
    )


PRIMARY = KeyPlacement(bucket="b", key="k", primaries=("n1", "n2", "n3"), stand_ins=("n4", "n5"))
STRICT, SLOPPY = ConsistencyMode(r=2, w=2, sloppy=False), ConsistencyMode(r=2, w=2, sloppy=True)


def _answers(mode: ConsistencyMode, action: str, reaches: Reaches) -> str:
    """The nodes that answer a request for the object."""
    nodes = (*PRIMARY.primaries, *PRIMARY.stand_ins)
    return " ".join(node for node in nodes if can_be_answered(PRIMARY, mode, action, node, reaches))


def test_sloppy_quorum_of_three_needs_three_nodes() -> None:
    mode = ConsistencyMode(r=3, w=3, sloppy=True)
    reaches = within(("n1", "n2"), ("n3", "n4", "n5"))
    assert _answers(mode, WRITE, reaches) == "n3 n4 n5"
    assert _answers(mode, READ, reaches) == "n3 n4 n5"


def test_stand_ins_satisfy_sloppy_quorum_but_not_strict() -> None:
    reaches = within(("n1", "n2", "n3"), ("n4", "n5"))
    assert _answers(SLOPPY, WRITE, reaches) == "n1 n2 n3 n4 n5"
    assert _answers(SLOPPY, READ, reaches) == "n1 n2 n3 n4 n5"
    assert _answers(STRICT, WRITE, reaches) == "n1 n2 n3"
    assert _answers(ConsistencyMode(r=1, w=1, sloppy=False), READ, reaches) == "n1 n2 n3"


def test_quorum_larger_than_n_is_unavailable() -> None:
    mode = ConsistencyMode(r=3, w=3, sloppy=True, n=2)
    primary = KeyPlacement(bucket="b", key="k", primaries=("n1", "n2"), stand_ins=("n3", "n4"))
    assert not can_be_answered(primary, mode, WRITE, "n1", reachability_without_nodes(()))
    assert not can_be_answered(primary, mode, READ, "n1", reachability_without_nodes(()))


def test_write_is_forwarded_to_primary_that_reaches_quorum() -> None:
    alone = reachability_with_cuts({("n1", node) for node in ("n2", "n3", "n4", "n5")})
    assert _answers(STRICT, WRITE, alone) == "n2 n3 n4 n5"
    assert _answers(STRICT, READ, alone) == "n2 n3 n4 n5"
    deaf = reachability_with_cuts({(node, "n1") for node in ("n2", "n3", "n4", "n5")})
    assert _answers(STRICT, WRITE, deaf) == "n1 n2 n3 n4 n5"


def test_partial_partition_affects_coordinators_differently() -> None:
    reaches = reachability_with_cuts({("n1", "n2"), ("n2", "n1"), ("n1", "n3"), ("n3", "n1")})
    assert _answers(STRICT, READ, reaches) == "n2 n3 n4 n5"
    assert _answers(STRICT, WRITE, reaches) == "n2 n3 n4 n5"
    assert _answers(SLOPPY, WRITE, reaches) == "n1 n2 n3 n4 n5"


def test_dead_nodes_cannot_coordinate_or_count_toward_quorum() -> None:
    assert _answers(STRICT, WRITE, reachability_without_nodes({"n1"})) == "n2 n3 n4 n5"
    assert _answers(STRICT, READ, reachability_without_nodes({"n1", "n2"})) == ""
    assert _answers(SLOPPY, READ, reachability_without_nodes({"n1", "n2"})) == "n3 n4 n5"


def test_prediction_weights_keys_by_request_count() -> None:
    away = KeyPlacement(
        bucket="b", key="away", primaries=("n3", "n4", "n5"), stand_ins=("n1", "n2")
    )
    story = ByHand()
    for number in range(3):
        story.get(from_s=number, until_s=number, key="k")
    story.get(from_s=5, until_s=5, key="away")
    story.get(from_s=5, until_s=5, key="elsewhere")
    story.put("x", 5, 6, key="away")
    reaches = within(("n1", "n2"), ("n3", "n4", "n5"))
    reads, writes = (
        count_requests_by_target(story.operations, READ),
        count_requests_by_target(story.operations, WRITE),
    )
    assert reads[RequestTarget(("b", "k"), "n1")] == 3
    assert predicted_answered_percent(reads, [PRIMARY, away], STRICT, READ, reaches) == 75
    assert predicted_answered_percent(writes, [PRIMARY, away], STRICT, WRITE, reaches) == 0
    assert predicted_answered_percent({}, [PRIMARY, away], STRICT, READ, reaches) is None


# Who reaches whom follows from what was broken


def apart(kind: CutKind, ways: frozenset[Direction], **down: str) -> set[tuple[str, str]]:
    """Who does not reach whom, of all nodes."""
    faults = [fault("cut", 10.0, 20.0, *map(str, ways))]
    faults += [fault(what, 10.0, 20.0, node) for what, node in down.items()]
    reaches = reachability_in_trial(
        HistoryBuilder(head={"cut": kind.value, "faults": tuple(faults)}).trial()
    )
    return {(a, b) for a in NODES for b in NODES if not reaches(a, b)}


def test_dropped_replies_make_peer_unreachable() -> None:
    ways = one_way(["n1"], NODES)
    mute = {("n1", other) for other in NODES[1:]}
    unheard = {(other, "n1") for other in NODES[1:]}
    assert apart(CutKind.DROP, requests_only(ways)) == mute
    assert apart(CutKind.DROP, replies_only(ways)) == unheard
    assert apart(CutKind.DROP, ways) == mute | unheard


def test_refusing_connections_in_one_direction_does_not_block_replies() -> None:
    ways = one_way(["n1"], NODES)
    assert apart(CutKind.REFUSE, ways) == {("n1", other) for other in NODES[1:]}


@pytest.mark.parametrize("what", ["kill", "pause"])
def test_down_node_is_unreachable_in_all_directions(what: str) -> None:
    found = apart(CutKind.DROP, frozenset(), **{what: "n2"})
    assert found == {("n2", node) for node in NODES} | {(node, "n2") for node in NODES}
