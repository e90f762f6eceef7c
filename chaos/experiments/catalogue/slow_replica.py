"""E20: one node is slow, and only requests for all replicas wait for it."""

from collections.abc import Sequence
from random import Random
from typing import Final

from chaos.checkers.findings import Findings, Measurement, RuleOutcome, Table
from chaos.checkers.predictions.availability import READ, WRITE
from chaos.checkers.predictions.delays import median_ms
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Operation, Outcome, Trial
from chaos.checkers.recordings.windows import Window, quiet
from chaos.checkers.support.counters import HINTS_STORED, rise
from chaos.checkers.support.messages import Breach, counted, listed, ruled, stated, told
from chaos.checkers.support.objects import placements
from chaos.checkers.support.spans import core
from chaos.experiments.experiment import Experiment, each_trial
from chaos.experiments.measurements.availability import ACTIONS, TAIL_S, quantile_ms, suspicions
from chaos.experiments.trial.plan import NODES, TrialPlan, in_each
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.workloads.registers import Registers

ONE: Final = ConsistencyMode(r=1, w=1, sloppy=True)
TWO: Final = ConsistencyMode(r=2, w=2, sloppy=True)
ALL: Final = ConsistencyMode(r=3, w=3, sloppy=True)

LATENCY_MS: Final = 200
JITTER_MS: Final = 100
LEAST_MS: Final = LATENCY_MS - JITTER_MS
"""No byte of the slow node arrives sooner, so a quicker answer has not waited for it."""

ADDED_MS_MAX: Final = LEAST_MS
"""To the median of requests that need not wait; waiting adds twice as much."""

BUSY_MS: Final = 150.0
"""If requests for other keys take this long, the machine is too busy to tell."""

SLOW_S: Final = 9.0

TOLERANCE_MS: Final = 80.0

HINTED_SHARE_MAX: Final = 0.02
"""Of writes; a replica may miss its deadline by chance now and then."""

WAITS: Final = "a request for all three primaries waits for the slow one"
GOES_ON: Final = "a request for fewer primaries does not wait for the slow one"
ALIVE: Final = "a slow node is not suspected"

_ROLES: Final = ("it is a primary", "it is no primary", "it coordinates")
_PRIMARY, _NO_PRIMARY, _COORDINATOR = _ROLES


class _Sorted:
    """The answered requests of a trial, by what the slow node is to their key."""

    def __init__(self, trial: Trial) -> None:
        [fault] = trial.head.faults
        self.trial = trial
        self.slow = min(set.intersection(*(set(link.split(">")) for link in fault.targets)))
        from_s, until_s = core(fault, trial.head.duration_s)
        self.window = Window(from_s, until_s - TAIL_S)

    def of(
        self, role: str, mode: ConsistencyMode, action: str, window: Window | None = None
    ) -> list[Operation]:
        """The requests for which it has this role; while it was slow, or in another window."""
        return [
            op
            for op in (window or self.window).of(self.trial)
            if op.mode == mode.name and op.action in ACTIONS[action]
            if op.outcome is Outcome.OK and not op.note and self._role(op) == role
        ]

    def added_ms(self, mode: ConsistencyMode, action: str) -> float | None:
        """How much a slow primary raises the median, compared with other keys at the same time."""
        there, others = (quantile_ms(self.of(role, mode, action), 0.5) for role in _ROLES[:2])
        return None if there is None or others is None else there - others

    def _role(self, op: Operation) -> str:
        primaries = placements(self.trial)[op.place].primaries
        if op.is_write and op.node not in primaries and primaries[0] == self.slow:
            return _COORDINATOR
        return _PRIMARY if self.slow in primaries else _NO_PRIMARY


@each_trial
def who_waits(trial: Trial) -> Findings:
    """How much the slow node adds to requests for one, two and three replicas."""
    found = _Sorted(trial)
    window, others = found.window, len(trial.head.nodes) - 1
    replies = rise(trial, ("requests_from_peers_total",), *window, nodes=[found.slow])
    rate_hz = replies / (window.until_s - window.from_s) / others
    predicted_ms = median_ms(LATENCY_MS, JITTER_MS, rate_hz)
    added = {(mode, act): found.added_ms(mode, act) for mode in trial.head.modes for act in ACTIONS}
    said = {which: f"{added_ms or 0:+.0f} ms" for which, added_ms in added.items()}
    return Findings(
        observed=f"With {found.slow} among the primaries, the median write changed by"
        f" {said[TWO, WRITE]} with W=2 and {said[ALL, WRITE]} with W=3, the median read by"
        f" {said[TWO, READ]} with R=2 and {said[ALL, READ]} with R=3. The prediction for three is"
        f" {predicted_ms:+.0f} ms.",
        rules=(_waits(found), _goes_on(found), _alive(trial, window)),
        figures=(
            *(
                Measurement(
                    f"a slow primary adds to the median {action}, {mode.name}", ms, "ms", *to
                )
                for (mode, action), ms in added.items()
                for to in [(predicted_ms, TOLERANCE_MS) if mode == ALL else (None, None)]
            ),
            Measurement("hints stored while it was slow", rise(trial, HINTS_STORED, *window)),
        ),
        tables=(_table(found),),
    )


def _table(found: _Sorted) -> Table:
    return Table.of(
        "Which requests wait for the slow node",
        "Median and 99th percentile in milliseconds. Only a request for all three primaries waits"
        " for the slowest. But a node that is no primary forwards a write to the first primary; if"
        " that is the slow node, the write is slow whatever W is.",
        (
            {"": f"{mode.name}, {action}s"}
            | {"before": _cell(found.of(_PRIMARY, mode, action, quiet(found.trial)))}
            | {role: _cell(found.of(role, mode, action)) for role in _ROLES}
            for mode in found.trial.head.modes
            for action in ACTIONS
        ),
    )


def _cell(operations: Sequence[Operation]) -> str:
    median, most = quantile_ms(operations, 0.5), quantile_ms(operations, 0.99)
    return "none" if median is None or most is None else f"{median:.1f}, {most:.1f}"


def _waits(found: _Sorted) -> RuleOutcome:
    took_ms = {
        op: 1000 * (op.returned_s - op.invoked_s)
        for action in ACTIONS
        for op in found.of(_PRIMARY, ALL, action)
    }
    least = f"no reply of {found.slow} can arrive within {LEAST_MS} ms"
    return ruled(
        WAITS,
        found.trial,
        kept=f"the quickest of {counted(len(took_ms), 'answer')} took"
        f" {min(took_ms.values(), default=0):.0f} ms; {least}",
        breaches=[
            Breach(f"{told(op)} was answered in {ms:.0f} ms, but {least}", (op.index,))
            for op, ms in took_ms.items()
            if ms < LEAST_MS
        ],
        unknown=[] if took_ms else ["no request for all three primaries was answered"],
    )


def _goes_on(found: _Sorted) -> RuleOutcome:
    added = {
        f"{action}s with {mode.name}": found.added_ms(mode, action)
        for mode in (ONE, TWO)
        for action in ACTIONS
    }
    unknown = [f"there were no {name}" for name, ms in added.items() if ms is None]
    usual = [quantile_ms(found.of(_NO_PRIMARY, mode, READ), 0.5) or 0.0 for mode in (ONE, TWO)]
    if max(usual) > BUSY_MS:
        unknown.append(f"other keys took {max(usual):.0f} ms: the machine is too busy to tell")
    said = listed([f"{ms or 0:+.1f} ms for {name}" for name, ms in added.items()])
    return stated(
        GOES_ON,
        found.trial,
        f"a slow primary changed the median by {said}; the limit is {ADDED_MS_MAX} ms",
        holds=all((ms or 0.0) <= ADDED_MS_MAX for ms in added.values()),
        unknown="; ".join(unknown),
    )


def _alive(trial: Trial, window: Window) -> RuleOutcome:
    samples, breaches = suspicions(trial, window)
    stored, writes = rise(trial, HINTS_STORED, *window), sum(op.is_write for op in window.of(trial))
    hints = f"{stored:.0f} hints were stored for {counted(writes, 'write')}"
    return ruled(
        ALIVE,
        trial,
        kept=f"all nodes saw each other as up in {counted(samples, 'sample')}, and {hints}",
        breaches=breaches + ([Breach(hints)] if stored > HINTED_SHARE_MAX * writes else []),
        unknown=[] if samples else ["no node was sampled meanwhile"],
    )


class SlowReplica(Experiment):
    """One node answers late."""

    id = "E20"
    name = "slow-replica"
    hypothesis = (
        "A write takes as long as its W-th fastest replica, a read as long as its R-th. So one slow"
        " primary of three delays only requests for all three. A slow node is not suspected."
    )
    faults = (
        f"All that one node sends to others, requests and replies, comes"
        f" {LATENCY_MS}±{JITTER_MS} ms late, for {SLOW_S:g} s. Clients ask the other nodes."
    )
    must_hold = (
        f"No request for three primaries is answered within {LEAST_MS} ms. To the median of"
        f" requests for one or two, the slow primary adds less than {ADDED_MS_MAX} ms. All nodes"
        " see each other as up, and store hardly any hints."
    )
    predicted = (
        "A slow primary adds its median delay to requests with R=3 or W=3: on a busy link more"
        f" than {LATENCY_MS} ms, as bytes do not overtake each other. To others it adds nothing."
    )
    expect = (who_waits,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        slow = Random(seed).choice(NODES)
        fault = Fault.of("delay", slow, one_way=True, delay_ms=LATENCY_MS, jitter_ms=JITTER_MS)
        plan = TrialPlan(
            name="slow",
            title="one slow node",
            sides={"others": tuple(node for node in NODES if node != slow)},
            load=in_each((ONE, TWO, ALL), Registers, 35, keys=60),
            faults=[ScheduledFault(fault, lasts_s=SLOW_S)],
            calm_s=3,
            node={"replica_timeout_s": 1.0},
        )
        return (plan,)
