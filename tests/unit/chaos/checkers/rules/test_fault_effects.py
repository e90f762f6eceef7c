"""A trial is invalid if a fault had no observable effect or a probe failed."""

import pytest

from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.checkers.recordings.recording import LATE, ClusterSample
from chaos.checkers.rules import fault_effects
from chaos.faults.links import Direction, Link, TrafficKind
from tests.unit.chaos.checkers.histories import (
    INFO,
    LWW,
    NODES,
    SIBLINGS,
    HistoryBuilder,
    fault,
    is_unknown_for,
    probe,
    sample,
    stamped,
)

CUT = ("n1>n2", "n2>n1")


def _check(history: HistoryBuilder) -> RuleOutcome:
    return fault_effects.check(history.trial())


def _hit(kind: str, *targets: str) -> HistoryBuilder:
    """A trial of 60 s with a fault from 10 s to 20 s, looked at every half second; all is well."""
    history = HistoryBuilder(head={"faults": (fault(kind, 10.0, 20.0, *targets),)})
    history.samples = [sample(at / 2) for at in range(120)]
    return history


def _during(history: HistoryBuilder, **figures: float) -> None:
    history.samples = [
        sample(s.at_s, **figures) if 11 <= s.at_s < 20 else s for s in history.samples
    ]


def _asked(
    history: HistoryBuilder, took_s: float, from_s: float, until_s: float, node: str = "n1"
) -> None:
    count = 40
    for number in range(count):
        at_s = from_s + (until_s - from_s) * number / count
        history.read(at=(at_s, at_s + took_s * (1 + number % 3)), node=node)


def test_slow_disk_is_confirmed_by_flush_time() -> None:
    history = _hit("slow-disk", "n1")
    _during(history, commit_delay_seconds=0.05)
    assert _check(history).numbers == {"rise_of_flush_time_at_n1_ms": 50}


@pytest.mark.parametrize(("kind", "target"), [("latency", "n1>n2"), ("pause", "n1")])
def test_fault_hidden_from_clients_is_confirmed_by_hedging_metrics(kind: str, target: str) -> None:
    history = _hit(kind, target)
    history.samples = [
        sample(at_s, coordinators_bypassed_total=5 if at_s > 11 else 0) for at_s in range(60)
    ]
    outcome = _check(history)
    assert (outcome.verdict, [*outcome.numbers]) == (LabVerdict.PASS, ["hedged_requests"])


@pytest.mark.parametrize(
    ("kind", "stalls", "verdict"),
    [
        ("loss", 9, LabVerdict.PASS),
        ("loss", 0, LabVerdict.INVALID),
        ("latency", 9, LabVerdict.INVALID),
    ],
)
def test_only_packet_loss_is_confirmed_by_its_self_test(kind, stalls, verdict) -> None:
    history = _hit(kind, "n1>n2")
    history.head["figures"] = {fault_effects.LOSS_PROBE_STALLS: stalls}
    assert _check(history).verdict is verdict


def test_trial_without_faults_is_skipped() -> None:
    assert (_check(HistoryBuilder()).verdict, _check(HistoryBuilder()).checked) == (
        LabVerdict.SKIPPED,
        0,
    )


@pytest.mark.parametrize(
    ("kind", "target"),
    [
        *((kind, "n1>n2") for kind in ("cut", "latency", "loss", "bandwidth", "torn", "reset")),
        *((kind, "n1") for kind in ("kill", "pause", "wipe", "clock", "slow-disk", "unheard of")),
    ],
)
@pytest.mark.violates("fault_effects.FAULTS_HAD_EFFECT")
def test_fault_without_observed_effect_is_invalid(kind: str, target: str) -> None:
    history = _hit(kind, target)
    for span in ((1.0, 9.0), (10.0, 19.0), (22.0, 30.0)):
        _asked(history, 0.01, *span)
    outcome = _check(history)
    assert outcome.verdict is LabVerdict.INVALID
    assert is_unknown_for(outcome, kind, target)


@pytest.mark.parametrize(
    ("figures", "sign"),
    [
        ({"up": 4.0}, {"nodes_up_for_n1": 4}),
        ({"peers_connected": 3.0}, {"peers_connected_to_n1": 3}),
    ],
)
def test_link_fault_is_confirmed_by_peer_status(figures: dict[str, float], sign) -> None:
    history = _hit("cut", *CUT)
    _during(history, **figures)
    outcome = _check(history)
    assert outcome.verdict is LabVerdict.PASS
    assert outcome.numbers == sign


def test_link_fault_is_not_confirmed_by_unaffected_nodes() -> None:
    history = _hit("cut", "n4>n5")
    history.samples = [
        ClusterSample(at_s=s.at_s, nodes={**s.nodes, "n1": {**s.nodes["n1"], "up": 3.0}})
        for s in history.samples
    ]
    assert _check(history).verdict is LabVerdict.INVALID


def test_link_fault_is_confirmed_by_higher_failure_rate() -> None:
    history = _hit("cut", *CUT)
    _asked(history, 0.01, 1.0, 9.0)
    history.read(at=(3.0, 3.1), outcome=INFO)
    _asked(history, 0.01, 10.0, 19.0)
    history.read(at=(13.0, 13.1), outcome=INFO)
    assert _check(history).verdict is LabVerdict.INVALID
    history.read(at=(14.0, 14.1), outcome=INFO)
    history.read(at=(15.0, 15.1), outcome=INFO)
    assert _check(history).numbers == {"failed_requests": 3}


def test_link_fault_is_confirmed_by_counters_above_baseline_rate() -> None:
    history = _hit("cut", *CUT)
    history.samples = [sample(s.at_s, stand_ins_asked_total=s.at_s) for s in history.samples]
    assert _check(history).verdict is LabVerdict.INVALID
    history.samples = [
        sample(s.at_s, stand_ins_asked_total=max(0.0, min(s.at_s - 10, 10)))
        for s in history.samples
    ]
    assert _check(history).numbers == {"failed_requests_between_nodes": 50}


def test_counter_reset_does_not_confirm_link_fault() -> None:
    history = _hit("cut", *CUT)
    history.samples = [
        sample(s.at_s, os_pid=1.0 + (s.at_s > 15), stand_ins_asked_total=9.0 * (s.at_s <= 15))
        for s in history.samples
    ]
    assert _check(history).verdict is LabVerdict.INVALID


@pytest.mark.parametrize("kind", ["latency", "bandwidth", "torn"])
def test_latency_increase_confirms_fault_that_slows_traffic(kind: str) -> None:
    history = _hit(kind, "n1>n2")
    _asked(history, 0.01, 1.0, 9.0)
    _asked(history, 0.05, 10.0, 19.0)
    assert [*_check(history).numbers] == ["rise_of_p50_latency_ms"]


@pytest.mark.parametrize(
    ("kind", "target"), [("cut", "n1>n2"), ("reset", "n1>n2"), ("pause", "n1")]
)
def test_latency_increase_does_not_confirm_fault_that_blocks_traffic(
    kind: str, target: str
) -> None:
    history = _hit(kind, target)
    _asked(history, 0.01, 1.0, 9.0)
    _asked(history, 0.05, 10.0, 19.0)
    assert _check(history).verdict is LabVerdict.INVALID


def test_stalled_request_confirms_delay_unless_requests_also_stall_without_it() -> None:
    history = _hit("latency", "n1>n2")
    for span in ((1.0, 9.0), (10.0, 19.0)):
        _asked(history, 0.01, *span)
    history.read(at=(11.0, 12.6))
    assert _check(history).numbers == {"stalled_requests": 1}
    history.read(at=(2.0, 3.6))
    assert _check(history).verdict is LabVerdict.INVALID


def test_stall_of_the_whole_machine_does_not_confirm_delay() -> None:
    history = _hit("latency", "n1>n2")
    for span in ((1.0, 9.0), (10.0, 19.0)):
        _asked(history, 0.01, *span)
    history.read(at=(11.0, 12.6))
    history.head = {**history.head, "figures": {LATE: 1.5}}
    assert _check(history).verdict is LabVerdict.INVALID


def test_slow_node_is_confirmed_by_per_node_latency() -> None:
    history = _hit("latency", "n1>n5", "n5>n1")
    for node in (*NODES[:4] * 3, "n5"):
        _asked(history, 0.01, 1.0, 9.0, node=node)
        _asked(history, 0.05 if node == "n5" else 0.01, 10.0, 19.0, node=node)
    assert [*_check(history).numbers] == ["rise_of_p50_latency_at_n5_ms"]


def test_permanent_delay_is_confirmed_by_probe() -> None:
    history = HistoryBuilder(head={"faults": (fault("latency", 0.0, None, "n1>n2"),)})
    _asked(history, 0.01, 1.0, 50.0)
    assert _check(history).verdict is LabVerdict.INVALID
    history.head["probes"] = (probe("latency"), probe("refuse"))
    assert _check(history).numbers == {"probes_of_latency": 1}


def test_probe_alone_does_not_confirm_delay_if_baseline_latency_is_known() -> None:
    history = _hit("latency", "n1>n2")
    history.head["probes"] = (probe("latency"),)
    for span in ((1.0, 9.0), (10.0, 19.0)):
        _asked(history, 0.01, *span)
    assert _check(history).verdict is LabVerdict.INVALID


def test_link_fault_during_permanent_delay_is_compared_with_delayed_baseline() -> None:
    history = _hit("cut", *CUT)
    history.head["faults"] = (fault("latency", 0.0, None, "n1>n2"), fault("cut", 10.0, 20.0, *CUT))
    history.head["probes"] = (probe("latency"),)
    for span in ((1.0, 9.0), (10.0, 19.0), (22.0, 30.0)):
        _asked(history, 0.01, *span)
        history.read(at=(span[0], span[0] + 0.1), outcome=INFO)
    assert is_unknown_for(_check(history), "n1>n2 n2>n1")
    history.read(at=(14.0, 14.1), outcome=INFO)
    assert _check(history).verdict is LabVerdict.PASS


def test_outcome_names_only_the_unconfirmed_fault() -> None:
    history = _hit("cut", *CUT)
    _during(history, up=3.0)
    history.head["faults"] = (fault("cut", 10.0, 20.0, *CUT), fault("cut", 40.0, 45.0, "n3>n4"))
    outcome = _check(history)
    assert outcome.verdict is LabVerdict.INVALID
    assert is_unknown_for(outcome, "n3>n4")
    assert not is_unknown_for(outcome, "n1>n2")


@pytest.mark.parametrize(
    "target",
    [
        str(Link("n1", "n2")),
        str(Direction("n1", "n2")),
        str(Direction("n1", "n2", TrafficKind.REPLIES)),
    ],
)
def test_targets_are_parsed_in_link_and_direction_notation(target: str) -> None:
    history = _hit("cut", target)
    history.samples = [
        ClusterSample(at_s=s.at_s, nodes={**s.nodes, "n1": {**s.nodes["n1"], "up": 4.0}})
        for s in history.samples
    ]
    assert _check(history).verdict is LabVerdict.PASS
    history.samples.append(ClusterSample(at_s=59.5, nodes={}, link_bytes={"n2>n1": 5}))
    assert is_unknown_for(_check(history), "n1>n2")


def test_fault_on_idle_link_makes_trial_invalid() -> None:
    history = _hit("cut", *CUT)
    _during(history, up=3.0)
    flowing = {"n1>n2": 900, "n2>n1": 800, "c1>n1": 70}
    history.samples.append(ClusterSample(at_s=59.0, nodes={}, link_bytes=flowing))
    assert _check(history).verdict is LabVerdict.PASS
    history.samples.append(ClusterSample(at_s=59.5, nodes={}, link_bytes={**flowing, "n2>n1": 0}))
    outcome = _check(history)
    assert outcome.verdict is LabVerdict.INVALID
    assert is_unknown_for(outcome, "n2>n1")


@pytest.mark.parametrize(
    ("kind", "state", "verdict"),
    [("kill", "stopped", LabVerdict.PASS), ("pause", "paused", LabVerdict.INVALID)],
)
def test_node_state_confirms_stop_but_not_pause(kind: str, state: str, verdict: LabVerdict) -> None:
    history = _hit(kind, "n2")
    history.samples = [
        ClusterSample(at_s=s.at_s, nodes=s.nodes, states={**s.states, "n2": state})
        if 12 < s.at_s < 15
        else s
        for s in history.samples
    ]
    assert _check(history).verdict is verdict


def test_pause_is_confirmed_by_peers_or_failed_requests() -> None:
    history = _hit("pause", "n2")
    history.samples[30] = sample(15.0, up=4.0)
    assert _check(history).numbers == {"nodes_up_for_n1": 4}
    history = _hit("pause", "n2")
    history.read(node="n2", at=(15.0, 16.0), outcome=INFO)
    assert _check(history).numbers == {"failed_requests": 1}


@pytest.mark.parametrize(
    ("until_s", "verdict"), [(20.1, LabVerdict.PASS), (19.0, LabVerdict.INVALID)]
)
def test_pause_is_confirmed_by_request_blocked_until_resume(until_s, verdict):
    history = _hit("pause", "n2")
    history.read(node="n2", at=(12.0, until_s))
    assert _check(history).verdict is verdict


def test_pause_is_not_confirmed_by_paused_node_metrics() -> None:
    history = _hit("pause", "n2")
    look = history.samples[30]
    nodes = {**look.nodes, "n2": {**look.nodes["n2"], "up": 1.0}}
    history.samples[30] = ClusterSample(at_s=look.at_s, nodes=nodes)
    assert _check(history).verdict is LabVerdict.INVALID


def test_restart_between_samples_is_detected_by_pid() -> None:
    history = _hit("kill", "n2")
    history.samples = [sample(s.at_s, os_pid=1.0 + (s.at_s > 10)) for s in history.samples]
    assert _check(history).numbers == {"restarts_of_n2": 1}


def test_wipe_is_confirmed_by_divergent_or_repaired_keys() -> None:
    history = _hit("wipe", "n2")
    history.samples[50] = ClusterSample(at_s=25.0, nodes={}, watched=20, divergent=7)
    assert _check(history).numbers == {"keys_missing_on_a_primary": 7}
    history = _hit("wipe", "n2")
    history.samples = [
        sample(s.at_s, exchange_keys_pulled_total=4.0 * (s.at_s > 30)) for s in history.samples
    ]
    assert _check(history).numbers == {"keys_repaired": 20}


@pytest.mark.parametrize("off_ms", [-30_000, 200])
@pytest.mark.parametrize("mode", [SIBLINGS, LWW])
def test_clock_skew_is_confirmed_by_value_timestamps(mode: object, off_ms: int) -> None:
    history = _hit("clock", "n2")
    history.mode = mode  # type: ignore[assignment]
    right = history.write("x", node="n1", at=(12.0, 12.02))
    wrong = history.write("y", node="n2", at=(13.0, 13.02))
    history.ends(stamped(right, 1_000_012_010), stamped(wrong, 1_000_013_010))
    assert _check(history).verdict is LabVerdict.INVALID
    history.ends(stamped(right, 1_000_012_010), stamped(wrong, 1_000_013_010 + off_ms))
    assert [*_check(history).numbers] == ["clock_offset_of_n2_s"]


def test_timestamp_within_long_request_does_not_confirm_skew() -> None:
    history = _hit("clock", "n2")
    right = history.write("x", node="n1", at=(12.0, 12.02))
    slow = history.write("y", node="n2", at=(13.0, 15.0))
    history.ends(stamped(right, 1_000_012_010), stamped(slow, 1_000_013_100))
    assert _check(history).verdict is LabVerdict.INVALID


def test_adjusted_lww_timestamp_does_not_confirm_clock_skew() -> None:
    history = _hit("clock", "n2")
    for node in ("n1", "n2"):
        history.ends(
            stamped(history.write("x", key=node, node=node, at=(12, 12.02)), 12_010), key=node
        )
    history.mode = LWW
    raised = history.write("y", key="l", node="n2", at=(13.0, 13.02))
    history.ends(stamped(raised, 90_000), key="l")
    assert _check(history).verdict is LabVerdict.INVALID


@pytest.mark.violates("fault_effects.SELF_TEST_PASSED")
def test_a_failed_probe_makes_a_trial_invalid() -> None:
    history = HistoryBuilder(head={"probes": (probe("stall"), probe("leak test", passed=False))})
    outcome = fault_effects.check_probes(history.trial())
    assert outcome.verdict is LabVerdict.INVALID
    assert is_unknown_for(outcome, "leak test")


def test_network_fault_without_probe_is_invalid() -> None:
    assert fault_effects.check_probes(_hit("cut", *CUT).trial()).verdict is LabVerdict.INVALID
    assert fault_effects.check_probes(_hit("kill", "n1").trial()).verdict is LabVerdict.SKIPPED
    history = HistoryBuilder(head={"probes": (probe("stall"),)})
    outcome = fault_effects.check_probes(history.trial())
    assert (outcome.verdict, outcome.checked) == (LabVerdict.PASS, 1)
