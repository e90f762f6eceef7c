"""E20: one node is slow, and only requests for all primaries wait for it."""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from chaos.checkers.findings import Finding, Measurement, ReportTable, Unknown, make_observation
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.predictions.availability import READ, WRITE
from chaos.checkers.predictions.delays import median_delay_ms
from chaos.checkers.recordings.modes import SLOPPY, SLOPPY_ONE, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, RequestOutcome, Trial
from chaos.checkers.recordings.windows import TAIL_S, Window, fault_free_window
from chaos.checkers.support.blind_spots import number_if_known, why_unknown
from chaos.checkers.support.counters import HINTS_STORED, counter_increase
from chaos.checkers.support.objects import placements_by_key
from chaos.checkers.support.spans import certain_fault_span
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.availability import (
    ACTIONS,
    find_suspected_nodes,
    latency_quantile_ms,
)
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.workloads.registers import Registers

ONE: Final = SLOPPY_ONE
TWO: Final = SLOPPY
ALL: Final = ConsistencyMode(r=3, w=3, sloppy=False)
"""Strict, because a sloppy quorum would replace the slow primary with a stand-in."""

LATENCY_MS: Final = 200
JITTER_MS: Final = 100
LEAST_MS: Final = LATENCY_MS - JITTER_MS
"""The slow node's shortest delay. A request that completes sooner has not waited for it."""

ADDED_MS_MAX: Final = LEAST_MS
"""The most that the slow node may add to the median of requests that need not wait for it.
Waiting for it adds twice as much."""

BUSY_MS: Final = 150.0
"""If reads of keys that are not on the slow node take this long, the machine is too busy."""

SLOW_S: Final = 9.0

TOLERANCE_MS: Final = 80.0

HINTED_SHARE_MAX: Final = 0.02
"""The share of writes that may leave a hint, since a replica misses a deadline occasionally."""

FULL_QUORUM_WAITS: Final = Rule(
    "a request for all three primaries waits for the slow one", "answer", needs_cases=True
)
SMALLER_QUORUM_DOES_NOT_WAIT: Final = Rule(
    "a request for fewer primaries does not wait for the slow one",
    "median",
    statement="the median request for fewer primaries does not wait for the slow one",
)
SLOW_NODE_IS_NOT_SUSPECTED: Final = Rule(
    "a slow node is not suspected",
    "sample",
    needs_cases=True,
    statement=f"a slow node is not suspected, and at most {HINTED_SHARE_MAX:.0%} of"
    " writes leave a hint",
)

_ROLES: Final = ("slow node is a primary", "not a primary", "coordinator")
_PRIMARY, _NO_PRIMARY, _COORDINATOR = _ROLES


class _Sorted:
    """The answered requests of a trial, by the slow node's role for their key."""

    def __init__(self, trial: Trial) -> None:
        [fault] = trial.head.faults
        self.trial = trial
        self.all_primaries = trial.head.modes[-1]
        self.slow = min(set.intersection(*(set(link.split(">")) for link in fault.targets)))
        from_s, until_s = certain_fault_span(fault, trial.head.duration_s)
        self.window = Window(from_s, until_s - TAIL_S)

    def select(
        self, role: str, mode: ConsistencyMode, action: str, window: Window | None = None
    ) -> list[Operation]:
        """The requests in which the slow node has this role; by default while it was slow."""
        return [
            op
            for op in (window or self.window).select(self.trial)
            if op.mode == mode.name and op.action in ACTIONS[action]
            if op.outcome is RequestOutcome.OK and not op.note and self._role(op) == role
        ]

    def added_ms(self, mode: ConsistencyMode, action: str) -> float | None:
        """How much a slow primary raises the median, compared with other keys at the same time."""
        there, others = (
            latency_quantile_ms(self.select(role, mode, action), 0.5) for role in _ROLES[:2]
        )
        return None if there is None or others is None else there - others

    def _role(self, op: Operation) -> str:
        primaries = placements_by_key(self.trial)[op.bucket_and_key].primaries
        if op.is_write and op.node not in primaries and primaries[0] == self.slow:
            return _COORDINATOR
        return _PRIMARY if self.slow in primaries else _NO_PRIMARY


@conclude_each_trial
def measure_added_latency(trial: Trial) -> Iterator[Finding]:
    """How much the slow node adds to requests for one, two and three replicas."""
    found = _Sorted(trial)
    window = found.window
    others = len(trial.head.nodes) - 1
    replies = counter_increase(trial, ("requests_from_peers_total",), *window, nodes=[found.slow])
    predicted_ms = None  # if the count is not known, `_alive` makes the trial inconclusive
    if not isinstance(replies, Unknown):
        rate_hz = replies / (window.until_s - window.from_s) / others
        predicted_ms = median_delay_ms(LATENCY_MS, JITTER_MS, rate_hz)
    added = {(mode, act): found.added_ms(mode, act) for mode in trial.head.modes for act in ACTIONS}
    yield from (_waits(found), _goes_on(found), _alive(trial, window, replies), _table(found))
    for (mode, action), ms in added.items():
        name = f"a_slow_primary_adds_to_the_median_{action}_ms"
        predicted, tolerance = (predicted_ms, TOLERANCE_MS) if mode.r == mode.n else (None, None)
        yield Measurement(name, ms, predicted, tolerance, group=mode.name)
    yield Measurement(
        "hints_stored_while_it_was_slow",
        number_if_known(counter_increase(trial, HINTS_STORED, *window)),
    )
    yield make_observation(
        "With {node} among the primaries, median write latency changed by {write_ms:with}, and"
        " median read latency by {read_ms:with}. The predicted change for three replicas is"
        " {predicted_ms}.",
        node=found.slow,
        write_ms={f"W={mode.w}": added[mode, WRITE] for mode in (TWO, found.all_primaries)},
        read_ms={f"R={mode.r}": added[mode, READ] for mode in (TWO, found.all_primaries)},
        predicted_ms=predicted_ms,
    )


def _table(found: _Sorted) -> ReportTable:
    return ReportTable(
        "Which requests wait for the slow node",
        "Median / 99th percentile in milliseconds. Only a request for all three primaries should"
        " wait for the slowest. The last column shows writes that would normally be forwarded to"
        " the slow node. With hedging, another primary should coordinate them.",
        [
            {"": f"{mode.name}, {action}s"}
            | {
                "before": _cell(
                    found.select(_PRIMARY, mode, action, fault_free_window(found.trial))
                )
            }
            | {role: _cell(found.select(role, mode, action)) for role in _ROLES}
            for mode in found.trial.head.modes
            for action in ACTIONS
        ],
    )


def _cell(operations: Sequence[Operation]) -> tuple[float | None, float | None]:
    return latency_quantile_ms(operations, 0.5), latency_quantile_ms(operations, 0.99)


def _waits(found: _Sorted) -> RuleOutcome:
    took_ms = {
        op: 1000 * (op.returned_s - op.invoked_s)
        for action in ACTIONS
        for op in found.select(_PRIMARY, found.all_primaries, action)
    }
    early = {op: ms for op, ms in took_ms.items() if ms < LEAST_MS}
    breaches = [
        Breach(f"{op.label} took only {ms:.0f} ms", (op.index,)) for op, ms in early.items()
    ]
    numbers = {"quickest_ms": min(took_ms.values(), default=None), "shortest_delay_ms": LEAST_MS}
    return FULL_QUORUM_WAITS.judge(found.trial, len(took_ms), numbers, breaches=breaches)


def _goes_on(found: _Sorted) -> RuleOutcome:
    added = {
        f"{action}s with {mode.name}": found.added_ms(mode, action)
        for mode in (ONE, TWO)
        for action in ACTIONS
    }
    unknown = [f"there were no {name}" for name, ms in added.items() if ms is None]
    usual = [
        latency_quantile_ms(found.select(_NO_PRIMARY, mode, READ), 0.5) or 0.0
        for mode in (ONE, TWO)
    ]
    if max(usual) > BUSY_MS:
        unknown.append(
            f"requests for other keys took {max(usual):.0f} ms: the machine is too busy for a"
            " reliable result"
        )
    numbers = {f"added to {name}_ms": ms for name, ms in added.items()} | {"limit_ms": ADDED_MS_MAX}
    holds = all((ms or 0.0) <= ADDED_MS_MAX for ms in added.values())
    return SMALLER_QUORUM_DOES_NOT_WAIT.judge(
        found.trial, len(added), numbers, holds=holds, unknown=unknown
    )


def _alive(trial: Trial, window: Window, replies: float | Unknown) -> RuleOutcome:
    samples, breaches = find_suspected_nodes(trial, window)
    stored = counter_increase(trial, HINTS_STORED, *window)
    writes = sum(op.is_write for op in window.select(trial))
    numbers = {"hints_stored": number_if_known(stored), "writes": writes}
    holds = isinstance(stored, Unknown) or stored <= HINTED_SHARE_MAX * writes
    return SLOW_NODE_IS_NOT_SUSPECTED.judge(
        trial,
        samples,
        numbers,
        breaches=breaches,
        holds=holds,
        unknown=why_unknown(stored, replies),
    )


class SlowReplica(Experiment):
    """One replica responds slowly."""

    id = "E20"
    name = "slow-replica"
    hypothesis = (
        "A write takes as long as its W-th fastest replica, and a read as long as its R-th"
        " fastest. One slow primary out of three therefore delays only strict requests that need"
        " all three. A slow node is not suspected."
    )
    faults = (
        f"For {SLOW_S:g} s, all requests and replies that one node sends to its peers are delayed"
        f" by {LATENCY_MS}±{JITTER_MS} ms. Clients use the other nodes."
    )
    must_hold = (
        f"No request that needs three primaries completes within {LEAST_MS} ms. The slow primary"
        f" adds less than {ADDED_MS_MAX} ms to the median latency of requests that need one or"
        " two. All nodes see each other as up and store almost no hints."
    )
    predicted = (
        "A slow primary adds its median delay to requests with R=3 or W=3. On a busy link this"
        f" exceeds {LATENCY_MS} ms, because bytes are delivered in order. Other requests are"
        " unaffected."
    )
    expect = (measure_added_latency,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        slow = Random(seed).choice(NODES)
        fault = Fault.of("delay", slow, one_way=True, delay_ms=LATENCY_MS, jitter_ms=JITTER_MS)
        plan = TrialPlan(
            name="slow",
            title="one slow node",
            sides={"others": tuple(node for node in NODES if node != slow)},
            load=load_per_mode((ONE, TWO, ALL), Registers, 35, keys=60),
            faults=[ScheduledFault(fault, lasts_s=SLOW_S)],
            calm_s=3,
            node={"replica_timeout_s": 1.0},
        )
        return (plan,)
