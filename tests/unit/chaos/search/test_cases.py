"""Drawing, shrinking and replaying faults, without running anything."""

import pytest

from chaos.errors import SettingError
from chaos.faults.fault import Fault
from chaos.faults.kinds import KINDS
from chaos.simulation.requests import SeenRequest
from chaos.testing.runs.cases import FaultCase, FaultInterval, parse_replay
from chaos.testing.search.drawing import draw_case
from chaos.testing.search.shrinking import shrink

NODES = ["n1", "n2", "n3", "n4", "n5"]


def request(node="n1", sent_s=1.0, **more):
    return SeenRequest(
        node=node, text="", sent_s=sent_s, ended_s=sent_s + 0.01, primaries=("n2", "n3"), **more
    )


WORK = [request("n1" if at % 4 < 2 else "n3", at, is_write=at % 2 == 1) for at in range(12)]


def case(text):
    return parse_replay(f"0: {text}", NODES)[0].faults


@pytest.mark.parametrize("nodes", [NODES[:4], NODES])
def test_generated_cases_are_valid_and_replayable(nodes):
    cases = [draw_case(seed, WORK, nodes, KINDS) for seed in range(200)]
    assert {fault.fault.kind for one in cases for fault in one.faults} == {*KINDS}
    for one in cases:
        assert parse_replay(f"{one} #00ff", nodes) == (one, "00ff")
        assert all(fault.fault.resolve_nodes(nodes) == fault.fault for fault in one.faults)


def test_generated_faults_target_recorded_requests():
    faults = [fault for seed in range(200) for fault in draw_case(seed, WORK, NODES, KINDS).faults]
    lost = [fault for fault in faults if fault.fault.kind == "lose-replies"]
    assert all(WORK[one.at_request - 1].is_write for one in lost)
    assert all(one.fault.nodes == (WORK[one.at_request - 1].node,) for one in lost)
    sides = [fault.fault.groups[0] for fault in faults if fault.fault.kind == "split"]
    assert sum(("n1" in side) != ("n3" in side) for side in sides) > 0.7 * len(sides)
    assert any(fault.at_request == 0 for fault in faults)


def test_only_enabled_fault_kinds_are_generated():
    cases = [draw_case(seed, WORK, NODES, ["kill"]) for seed in range(20)]
    assert {fault.fault.kind for one in cases for fault in one.faults} == {"kill"}


def test_shrinking_removes_unnecessary_faults():
    def fails(one):
        return any("n2" in fault.fault.nodes and fault.lasts_s >= 0.3 for fault in one)

    drawn = case("pause n1 at 1 for 5s; kill n2,n3,n4 at 4 for 8s; clock n5 +30 at 6 for 2s")
    assert shrink(drawn, fails) == case("kill n2 at 4 for 0.5s")


def test_shrinking_keeps_fault_durations_in_real_time_runs():
    drawn = case("pause-caller at 1 for 15s; kill n2,n3 at 4 for 8s")
    assert shrink(drawn, lambda one: len(one) == 2, times=False) == case(
        "pause-caller at 1 for 15s; kill n3 at 4 for 8s"
    )


def test_shrinking_keeps_two_faults_that_only_fail_together():
    drawn = case("pause n1 at 1 for 5s; kill n2 at 4 for 8s; clock n5 +30 at 6 for 2s")
    shrunk = shrink(drawn, lambda one: {f.fault.kind for f in one} >= {"pause", "clock"})
    assert shrunk == case("pause n1 at 1 for 0.01s; clock n5 +30 at 6 for 0.01s")


@pytest.mark.parametrize(
    ("fault", "sent_s", "meets"),
    [
        ("kill n1", 1.5, True),
        ("kill n1", 0.5, False),
        ("kill n1", 2.5, False),
        ("kill n3", 1.5, True),
        ("kill n4", 1.5, False),
        ("lose-replies n3", 1.5, False),
        ("split n1 n2,n3,n4,n5", 1.5, True),
        ("split n4,n5 n1,n2,n3", 1.5, False),
    ],
)
def test_fault_affects_only_requests_to_its_nodes_while_it_is_active(fault, sent_s, meets):
    assert (
        FaultInterval(Fault.parse(fault), 1.0, 2.0).affects_request(request(sent_s=sent_s)) is meets
    )


@pytest.mark.parametrize(
    "text",
    [
        *("", "3", "x: kill n1 at 1 for 1s", "3: kill n1", "3: kil n1 at 1 for 1s"),
        *("3: kill n9 at 1", "3: kill n1 at 0", "3: kill-caller at 0", "3: pause-caller at 1"),
    ],
)
def test_invalid_replay_string_is_rejected(text):
    with pytest.raises(SettingError):
        parse_replay(text, NODES)


def test_a_run_without_faults_can_be_replayed():
    assert parse_replay(f"{FaultCase(7)} #ab", NODES) == (FaultCase(7), "ab")
