"""Measures availability and latency, for several experiments. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Final

from msgspec.structs import replace

from chaos.checkers.findings import Availability, Findings, Observation, collect_findings
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.predictions import availability as predictions
from chaos.checkers.predictions.availability import READ, WRITE, Reaches
from chaos.checkers.recordings import windows
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome, Trial
from chaos.checkers.recordings.transfers import TRANSFER_WORKLOADS
from chaos.checkers.recordings.windows import Window
from chaos.checkers.support.objects import select_by_conflict_mode
from chaos.report.times import percent_answered, quantile
from chaos.workloads.workload import PRELOAD
from dynamo.core.reports.wording import pluralize

ALL_SIDES_HAD_REQUESTS: Final = Rule(
    "every mode had requests on every side during the fault", "group", needs_cases=True
)


ACTIONS: Final[Mapping[str, Sequence[Action]]] = {
    READ: (Action.GET,),
    WRITE: (Action.PUT, Action.DELETE),
}


def longest_outage_s(answered: Iterable[Operation], window: Window) -> float:
    """The longest gap between two responses, or between a response and the window's edge."""
    instants_s = sorted([*window, *(request.returned_s for request in answered)])
    return max(later - earlier for earlier, later in pairwise(instants_s))


def latency_quantile_ms(operations: Iterable[Operation], share: float) -> float | None:
    """A quantile of the latency of answered requests, in milliseconds."""
    return quantile(
        [1000 * op.latency_s for op in operations if op.outcome is RequestOutcome.OK], share
    )


def unanswered_breaches(
    requests: Sequence[Operation], answered_percent_min: float = 100
) -> list[Breach]:
    """A violation for each failed request; none if `answered_percent_min` is reached."""
    if (percent_answered(requests) or 0.0) >= answered_percent_min:
        return []
    failed = (op for op in requests if not op.is_answered)
    return [Breach(f"{op.label}: {op.error or op.status}", (op.index,)) for op in failed]


def load_end_s(trial: Trial) -> float:
    """When the clients stopped."""
    return trial.head.event_time_s("quiet") or trial.head.duration_s


def find_suspected_nodes(trial: Trial, window: Window) -> tuple[int, list[Breach]]:
    """The number of samples in a window, and each case of a node that saw another as down."""
    members = len(trial.head.nodes)
    samples = [sample for sample in trial.samples if window.from_s <= sample.at_s <= window.until_s]
    return len(samples), [
        Breach(f"{node} saw only {seen['up']:.0f} nodes as up at {sample.at_s:.1f} s", node=node)
        for sample in samples
        for node, seen in sorted(sample.nodes.items())
        if seen.get("up", members) < members
    ]


def all_nodes_up_since_s(trial: Trial, from_s: float) -> float | None:
    """The earliest sample time since `from_s` after which all nodes always saw each other as up."""
    members = len(trial.head.nodes)
    since_s = None
    for sample in reversed([sample for sample in trial.samples if sample.at_s >= from_s]):
        if sum(seen.get("up", 0) >= members for seen in sample.nodes.values()) < members:
            break
        since_s = sample.at_s
    return since_s


def check_predicted_availability(
    trials: Sequence[Trial], *, tail_s: float = windows.TAIL_S, workload: str = ""
) -> Findings:
    """Compares the requests answered during a fault with what the keys' placement allows."""
    rows = measure_availability(trials, tail_s=tail_s, workload=workload)
    rules = []
    for trial in trials:
        predictable = select_by_conflict_mode(trial, *set(Conflicts) - {Conflicts.CONSISTENT})
        requests = tuple(op for op in predictable.operations if workload in ("", op.workload))
        if trial.head.faults and requests:
            modes = {request.mode for request in requests}
            own = [row for row in rows if row.mode in modes]
            rules.append(check_all_sides_had_requests(replace(trial, operations=requests), own))
    return collect_findings([Observation("{availability}", is_detail=True), *rules, *rows])


def measure_availability(
    trials: Iterable[Trial],
    reaches: Reaches | None = None,
    *,
    tail_s: float = windows.TAIL_S,
    workload: str = "",
) -> tuple[Availability, ...]:
    """The percentage of each side's requests that were answered during a fault.

    Args:
        trials: each has one fault, or several that begin and end together. Pass all of its
            requests, because they determine the period that counts as "during the fault".
        reaches: which nodes could reach each other; by default derived from the faults.
        tail_s: requests sent this close to the end of the fault are not predicted.
        workload: if given, only its requests are counted.
    """
    return tuple(
        row
        for trial in trials
        for reached_ in (reaches or predictions.reachability_in_trial(trial),)
        for mode in trial.head.modes
        for side in (*trial.head.sides, "roaming")
        for action in ACTIONS
        if (row := _row(trial, mode, side, action, reached_, tail_s, workload))
    )


def _row(
    trial: Trial,
    mode: ConsistencyMode,
    side: str,
    action: str,
    reaches: Reaches,
    tail_s: float,
    workload: str,
) -> Availability | None:
    group = mode.name, side

    def asked(window: Window | None) -> list[Operation]:
        return [
            op
            for op in windows.requests_in(trial, window)
            if (op.mode, op.side) == group
            and op.action in ACTIONS[action]
            and workload in ("", op.workload)
            and op.workload not in TRANSFER_WORKLOADS  # predictions are for single keys
        ]

    counted = asked(windows.steady_fault_window(trial, tail_s))
    measured = percent_answered(counted)
    if measured is None:
        return None
    whole = asked(windows.whole_fault_window(trial))
    predicted = None
    # The prediction assumes that the receiving node coordinates a read.
    if mode.conflicts is not Conflicts.CONSISTENT:
        sent = predictions.count_requests_by_target(counted, action)
        placements = trial.head.placements
        predicted = predictions.predicted_answered_percent(sent, placements, mode, action, reaches)
    return Availability(
        trial=trial.name,
        mode=mode.name,
        side=side,
        action=action,
        measured=measured,
        measured_before=percent_answered(asked(windows.undetected_fault_window(trial))),
        measured_whole_fault=percent_answered(whole),
        requests_whole_fault=len(whole),
        predicted=predicted,
        requests=len(counted),
    )


def check_all_sides_had_requests(trial: Trial, rows: Iterable[Availability]) -> RuleOutcome:
    """Checks that each mode and side had requests during the fault, and a prediction for them."""
    own = {(row.mode, row.side, row.action): row for row in rows if row.trial == trial.name}
    asked = {
        (op.mode, op.side, action)
        for op in trial.operations
        for action, actions in ACTIONS.items()
        if op.action in actions and op.side in trial.head.sides and op.note != PRELOAD
    }
    unknown = [f"no {a} in mode {m} on side {s}" for m, s, a in sorted(asked - own.keys())]
    if unpredicted := sum(row.predicted is None for row in own.values()):
        unknown.append(
            f"no prediction is available for {pluralize(unpredicted, 'group')} of requests"
        )
    fewest = min((row.requests for row in own.values()), default=0)
    return ALL_SIDES_HAD_REQUESTS.judge(
        trial, len(own), {"fewest_requests": fewest}, unknown=unknown
    )
