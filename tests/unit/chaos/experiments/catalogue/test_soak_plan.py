"""Generated soak rounds are deterministic, bounded, and cover all faults and workloads."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from chaos.checkers.recordings.modes import Conflicts
from chaos.experiments.catalogue.soak_plan import (
    FEATURES,
    ROUND_S,
    SPARE,
    WORKLOADS,
    SoakRound,
    draw_rounds,
)
from chaos.experiments.trial.plan import NODES
from chaos.faults.active import ActiveFaults
from chaos.faults.kinds import KINDS, FaultScope
from chaos.faults.links import CutKind, Link
from chaos.faults.schedule import KillTrigger, ScheduledFault
from chaos.workloads.write_once import WriteOnce
from dynamo.core.ids import NodeId
from dynamo.settings.schema import NodeConfig

CLIENTS = ("c1", "c2")
LINKS = frozenset(Link(a, b) for a in (*NODES, *CLIENTS) for b in NODES if a != b)

seeds = st.integers(0, 10**6)
durations_s = st.floats(10, 300)


def rounds_of(seeds_: range, duration_s: float = 60.0) -> list[SoakRound]:
    return [drawn for seed in seeds_ for drawn in draw_rounds(seed, duration_s, CLIENTS)]


def faults_of(rounds: list[SoakRound]) -> list[ScheduledFault]:
    return [each for drawn in rounds for each in drawn.faults]


def down(each: ScheduledFault) -> tuple[str, ...]:
    """The nodes whose process a fault is about."""
    return () if each.fault.is_link_fault or each.fault.kind == "fill-disk" else each.fault.nodes


@given(seeds, durations_s)
def test_rounds_are_deterministic_for_seed(seed: int, duration_s: float) -> None:
    assert draw_rounds(seed, duration_s, CLIENTS) == draw_rounds(seed, duration_s, CLIENTS)


def test_different_seeds_give_different_rounds() -> None:
    assert len({repr(draw_rounds(seed, 40, CLIENTS)) for seed in range(50)}) == 50


@given(seeds, durations_s)
def test_faults_end_within_their_round(seed: int, duration_s: float) -> None:
    for drawn in draw_rounds(seed, duration_s, CLIENTS):
        for each in drawn.faults:
            assert each.at_s >= 0
            assert each.lasts_s > 0
            assert each.until_s <= drawn.lasts_s + 1e-6


@given(seeds, durations_s)
def test_outages_affect_either_at_most_two_nodes_or_all_nodes(seed: int, duration_s: float) -> None:
    for drawn in draw_rounds(seed, duration_s, CLIENTS):
        downs = [each for each in drawn.faults if down(each) not in ((), (SPARE,))]
        assert all(len({*down(h)}) == len(down(h)) <= 2 or down(h) == NODES for h in downs)
        assert all(before.until_s < after.at_s for before, after in pairwise(downs))


@given(seeds, durations_s)
def test_no_round_can_lose_all_copies_of_a_write(seed: int, duration_s: float) -> None:
    for drawn in draw_rounds(seed, duration_s, CLIENTS):
        wipes = [each for each in drawn.faults if each.fault.kind in ("wipe", "old-disk")]
        assert len(wipes) <= 1
        if wipes:
            assert len(down(wipes[0])) == 1
            assert all(flow.mode.w >= 2 for flow in drawn.load)
            assert not drawn.clock_fault_count  # whose witnesses are written with W = 1


@given(seeds)
def test_generated_faults_are_valid(seed: int) -> None:
    for drawn in draw_rounds(seed, 120, CLIENTS):
        for each in drawn.faults:
            faults = ActiveFaults()
            faults.begin(
                None, each.fault, NODES if each.fault.is_link_fault else [*NODES, SPARE], CLIENTS
            )
            assert bool(faults.link_effect(LINKS).links) == each.fault.is_link_fault


@given(seeds)
def test_rounds_have_sibling_workload_and_distinct_buckets(seed: int) -> None:
    for drawn in draw_rounds(seed, 60, CLIENTS):
        assert any(flow.mode.conflicts is Conflicts.SIBLINGS for flow in drawn.load)
        whats = [flow.make_workload().bucket for flow in drawn.load]
        assert len(set(whats)) == len(whats)
        assert all(flow.rate_hz > 0 for flow in drawn.load)
        assert sum(flow.rate_hz for flow in drawn.load) < 160


@given(seeds)
def test_generated_settings_are_valid_node_config(seed: int) -> None:
    for drawn in draw_rounds(seed, 60, CLIENTS):
        NodeConfig(node_id=NodeId("n1"), data_dir="data", **drawn.node)  # type: ignore[arg-type]


def test_many_seeds_cover_all_faults_and_workloads() -> None:
    rounds = rounds_of(range(100))
    faults = faults_of(rounds)
    # a `cut` and a `reset-links` do the first two
    never = {"split", "lose-replies", "power-cut", "slow-disk", "lose-packets"}
    assert {each.fault.kind for each in faults} == KINDS.keys() - never
    assert any(drawn.load_pauses_s for drawn in rounds)
    assert {each.trigger for each in faults} == set(KillTrigger)
    assert {each.fault.kind for each in faults if down(each) == (SPARE,)} == {"kill", "pause"}
    assert any(drawn.change and drawn.change.leave for drawn in rounds)
    assert {flow.mode.n for drawn in rounds for flow in drawn.load} == {1, 2, 3}
    assert {each.fault.how for each in faults if each.fault.scope is FaultScope.CUT} == set(CutKind)
    assert any(each.fault.kind == "kill" and len(each.fault.nodes) == 2 for each in faults)
    features = [flow for flows in FEATURES.values() for flow in flows]
    flows = [flow for drawn in rounds for flow in drawn.load]
    assert {flow.workload for flow in flows} == {
        each.workload for each in (*WORKLOADS.values(), *features)
    } | {WriteOnce}
    assert {flow.make_workload().bucket for flow in features} <= {
        flow.make_workload().bucket for flow in flows
    }
    assert any(each.fault.kind == "pause" and each.lasts_s < 1 for each in faults)


@given(seeds, st.sampled_from(CutKind))
def test_rounds_use_requested_cut_kinds(seed: int, way: CutKind) -> None:
    faults = faults_of([*draw_rounds(seed, 60, CLIENTS, [way])])
    assert {each.fault.how for each in faults if each.fault.scope is FaultScope.CUT} == {way}


def test_some_rounds_omit_whole_fault_classes() -> None:
    """Swarms: what is always there hides what only happens without it."""
    rounds = rounds_of(range(100))
    without_cuts_of_nodes = [r for r in rounds if not any(map(down, r.faults))]
    undisturbed = [
        r for r in rounds if not any(h.fault.scope is FaultScope.TRAFFIC for h in r.faults)
    ]
    assert 5 < len(without_cuts_of_nodes) < 50
    assert 5 < len(undisturbed) < 50


def test_long_soak_is_split_into_distinct_rounds() -> None:
    rounds = draw_rounds(3, 600, CLIENTS)
    assert len(rounds) == 600 / ROUND_S
    assert sum(drawn.lasts_s for drawn in rounds) == 600
    assert len({repr(drawn.faults) for drawn in rounds}) == len(rounds)
