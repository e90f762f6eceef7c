"""What a soak draws: the same from the same seed, within bounds, and in time all that there is."""

import sys
from collections import Counter
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from chaos.checkers.recordings.modes import Conflicts
from chaos.experiments.catalogue.soak_plan import (
    FEATURES,
    ROUND_S,
    SPARE,
    WORKLOADS,
    Round,
    draw,
)
from chaos.experiments.trial.plan import NODES
from chaos.faults.links import CutKind, Link, cut
from chaos.faults.plans import (
    ClockOff,
    Cut,
    DiskFull,
    Disturbed,
    Idle,
    Killed,
    Moment,
    OldDisk,
    Paused,
    Scheduled,
)
from chaos.workloads.write_once import Once
from dynamo.config import NodeConfig
from dynamo.core.ids import NodeId

CLIENTS = ("c1", "c2")
LINKS = frozenset(Link(a, b) for a in (*NODES, *CLIENTS) for b in NODES if a != b)

seeds = st.integers(0, 10**6)
durations_s = st.floats(10, 300)


def rounds_of(seeds_: range, duration_s: float = 60.0) -> list[Round]:
    return [drawn for seed in seeds_ for drawn in draw(seed, duration_s, CLIENTS)]


def faults_of(rounds: list[Round]) -> list[Scheduled]:
    return [each for drawn in rounds for each in drawn.faults]


def down(each: Scheduled) -> tuple[str, ...]:
    """The nodes whose process a fault is about."""
    match each.fault:
        case Killed(nodes=nodes):
            return nodes
        case Paused(node=node) | ClockOff(node=node) | OldDisk(node=node):
            return (node,)
    return ()


@given(seeds, durations_s)
def test_the_same_seed_draws_the_same(seed: int, duration_s: float) -> None:
    assert draw(seed, duration_s, CLIENTS) == draw(seed, duration_s, CLIENTS)


def test_other_seeds_draw_other_things() -> None:
    assert len({repr(draw(seed, 40, CLIENTS)) for seed in range(50)}) == 50


@given(seeds, durations_s)
def test_all_faults_are_over_when_the_round_is(seed: int, duration_s: float) -> None:
    for drawn in draw(seed, duration_s, CLIENTS):
        for each in drawn.faults:
            assert each.at_s >= 0
            assert each.lasts_s > 0
            assert each.until_s <= drawn.lasts_s + 1e-6


@given(seeds, durations_s)
def test_at_most_two_members_are_down_at_once_or_else_all(seed: int, duration_s: float) -> None:
    for drawn in draw(seed, duration_s, CLIENTS):
        downs = [each for each in drawn.faults if down(each) not in ((), (SPARE,))]
        assert all(len({*down(h)}) == len(down(h)) <= 2 or down(h) == NODES for h in downs)
        assert all(before.until_s < after.at_s for before, after in pairwise(downs))


@given(seeds, durations_s)
def test_no_round_can_lose_all_copies_of_a_write(seed: int, duration_s: float) -> None:
    for drawn in draw(seed, duration_s, CLIENTS):
        wipes = [
            h
            for h in drawn.faults
            if isinstance(h.fault, OldDisk) or getattr(h.fault, "wiped", False)
        ]
        assert len(wipes) <= 1
        if wipes:
            assert len(down(wipes[0])) == 1
            assert all(flow.mode.w >= 2 for flow in drawn.load)
            assert not drawn.clocks  # whose witnesses are written with W = 1


@given(seeds)
def test_every_cut_and_disturbance_can_be_made(seed: int) -> None:
    for drawn in draw(seed, 120, CLIENTS):
        for each in drawn.faults:
            if isinstance(each.fault, Cut):
                assert cut(each.fault.ways, each.fault.kind, LINKS).links
            elif isinstance(each.fault, Disturbed):
                assert each.fault.toxics
                assert each.fault.toxics.keys() <= LINKS
                assert all(each.fault.toxics.values())


@given(seeds)
def test_every_round_keeps_siblings_somewhere_and_asks_each_thing_once(seed: int) -> None:
    for drawn in draw(seed, 60, CLIENTS):
        assert any(flow.mode.conflicts is Conflicts.SIBLINGS for flow in drawn.load)
        whats = [flow.make().bucket for flow in drawn.load]
        assert len(set(whats)) == len(whats)
        assert all(flow.rate_hz > 0 for flow in drawn.load)
        assert sum(flow.rate_hz for flow in drawn.load) < 160


@given(seeds)
def test_settings_are_some_that_nodes_take(seed: int) -> None:
    for drawn in draw(seed, 60, CLIENTS):
        NodeConfig(node_id=NodeId("n1"), data_dir="data", **drawn.node)  # type: ignore[arg-type]


def test_in_time_everything_is_drawn() -> None:
    rounds = rounds_of(range(100))
    faults = faults_of(rounds)
    kinds = Counter(type(each.fault) for each in faults)
    assert set(kinds) | {DiskFull} == {
        Cut,
        Disturbed,
        Killed,
        Paused,
        ClockOff,
        OldDisk,
        Idle,
        DiskFull,
    }
    assert (DiskFull in kinds) == (sys.platform == "linux")
    assert {each.fault.moment for each in faults if isinstance(each.fault, Killed)} == set(Moment)
    assert {type(each.fault) for each in faults if down(each) == (SPARE,)} == {Killed, Paused}
    assert any(drawn.change and drawn.change.leave for drawn in rounds)
    assert {flow.mode.n for drawn in rounds for flow in drawn.load} == {1, 2, 3}
    assert {each.fault.kind for each in faults if isinstance(each.fault, Cut)} == set(CutKind)
    disturbances = {each.fault.kind for each in faults if isinstance(each.fault, Disturbed)}
    assert disturbances == {"latency", "bandwidth", "torn", "reset"}
    assert any(isinstance(each.fault, Killed) and each.fault.wiped for each in faults)
    assert any(isinstance(each.fault, Killed) and len(each.fault.nodes) == 2 for each in faults)
    features = [flow for flows in FEATURES.values() for flow in flows]
    flows = [flow for drawn in rounds for flow in drawn.load]
    assert {flow.workload for flow in flows} == {
        each.workload for each in (*WORKLOADS.values(), *features)
    } | {Once}
    assert {flow.make().bucket for flow in features} <= {flow.make().bucket for flow in flows}
    assert any(isinstance(each.fault, Paused) and each.lasts_s < 1 for each in faults)


@given(seeds, st.sampled_from(CutKind))
def test_links_are_cut_in_the_ways_that_are_asked_for(seed: int, way: CutKind) -> None:
    faults = faults_of([*draw(seed, 60, CLIENTS, [way])])
    assert {each.fault.kind for each in faults if isinstance(each.fault, Cut)} == {way}


def test_a_round_leaves_most_out() -> None:
    """Swarms: what is always there hides what only happens without it."""
    rounds = rounds_of(range(100))
    without_cuts_of_nodes = [r for r in rounds if not any(map(down, r.faults))]
    undisturbed = [r for r in rounds if not any(isinstance(h.fault, Disturbed) for h in r.faults)]
    assert 5 < len(without_cuts_of_nodes) < 50
    assert 5 < len(undisturbed) < 50


def test_a_long_soak_has_a_fresh_cluster_every_minute() -> None:
    rounds = draw(3, 600, CLIENTS)
    assert len(rounds) == 600 / ROUND_S
    assert sum(drawn.lasts_s for drawn in rounds) == 600
    assert len({repr(drawn.faults) for drawn in rounds}) == len(rounds)
