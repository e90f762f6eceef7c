"""E52: transfers between accounts during a partition, as independent writes and as transactions.

As in `cap`, each placement has its true share of the load. A transaction needs a majority of each
account's primaries, so it fails more often than a single request, unless both accounts are in one
key group. The standard rules check the transactions (`checkers/rules/transfers.py`); independent
writes promise nothing about the total.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from chaos.checkers.findings import Finding, Observation, Proportion, RunSummary, SummaryTable
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.modes import BUCKET_TYPES, CONSISTENT, SLOPPY_LWW, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, Recording, RequestOutcome, Trial
from chaos.checkers.recordings.windows import fault_free_window, requests_in, whole_fault_window
from chaos.checkers.rules.transfers import total_of
from chaos.experiments.catalogue.cap import (
    QUORUM,
    SIDES,
    CapTradeOff,
    check_minority_fails,
    count_unavailable_keys,
)
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.trial.plan import MAJORITY, MINORITY, LoadSpec, TrialPlan
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind, preferred_cut
from chaos.faults.schedule import schedule_after_detection
from chaos.report.summary import describe_sides
from chaos.report.words import NOTHING, format_count, format_share
from chaos.workloads.transfers import (
    GROUP_SEPARATOR,
    GroupTransfers,
    IndependentTransfers,
    TransactionalTransfers,
    Transfers,
)
from dynamo.core.reports.wording import pluralize

INDEPENDENT_WRITES_BREAK_TOTAL: Final = Rule(
    "the same audit finds a wrong total after independent writes", "audit"
)

INDEPENDENT: Final = SLOPPY_LWW.with_title("independent writes")
_GROUPED: Final = replace(CONSISTENT, label="grouped", title="transactions in a group")


class _Method(NamedTuple):
    """A way to transfer money.

    Attributes:
        primaries: how many of an account's primaries must be reachable. Even a sloppy read needs
            one, because the client raises an error if only stand-ins report a key as missing.
        placements: how many independently placed keys or groups a transfer involves.
    """

    mode: ConsistencyMode
    workload: type[Transfers]
    primaries: int
    placements: int


_METHODS: Final = (
    _Method(INDEPENDENT, IndependentTransfers, primaries=1, placements=2),
    _Method(CONSISTENT.with_title("transactions"), TransactionalTransfers, QUORUM, placements=2),
    _Method(_GROUPED, GroupTransfers, QUORUM, placements=1),
)

_BUCKET_TYPES: Final = {
    **BUCKET_TYPES,
    CONSISTENT.bucket_type: {"consistent": True},
    _GROUPED.bucket_type: {"consistent": True, "group_separator": GROUP_SEPARATOR},
}

_COLUMNS: Final = ("method", "side", "failed transfers", "predicted", "money")

_ACCOUNTS: Final = 20
"""The total survives if one side has written last to every account, which this makes unlikely."""
_RATE_HZ: Final = 6
_PARTITION_S: Final = 6
_AFTER_S: Final = 4


def _audits(requests: Sequence[Operation], mode: ConsistencyMode) -> list[Operation]:
    return [
        request
        for request in requests
        if request.mode == mode.name
        and request.outcome is RequestOutcome.OK
        and not request.is_write
    ]


def _audits_after_healing(trial: Trial, mode: ConsistencyMode) -> list[Operation]:
    healed_s = trial.head.event_time_s("healed")
    later = [op for op in trial.operations if healed_s is not None and op.invoked_s >= healed_s]
    return _audits(later, mode)


def _count_wrong(audits: Sequence[Operation]) -> Proportion:
    return Proportion(sum(total_of(audit) != 0 for audit in audits), len(audits))


def _describe_money(trial: Trial, mode: ConsistencyMode) -> str:
    """The change of the total, according to the last audit after healing."""
    if not (audits := _audits_after_healing(trial, mode)):
        return "not known"
    total = total_of(audits[-1])
    return f"{abs(total)} {'created' if total > 0 else 'lost'}" if total else "unchanged"


def _describe_audits(trial: Trial, mode: ConsistencyMode) -> str:
    before = _count_wrong(_audits(requests_in(trial, fault_free_window(trial)), mode))
    everything = _count_wrong(_audits(trial.operations, mode))
    if not (after := _audits_after_healing(trial, mode)):
        seen = f"{format_count(everything)} earlier audits found a wrong total, but "
        text = seen if everything.checked else ""
        return f"{text}no audit succeeded after healing, so the final total is not known"
    if not everything.affected:
        return f"{format_count(everything)} audits found a wrong total"
    text = f"{format_count(_count_wrong(after))} audits found a wrong total after healing"
    return f"{text}, and {format_count(before)} before the partition" if before.checked else text


def check_total_was_broken(trial: Trial) -> RuleOutcome:
    """Check that the comparison is meaningful. If the total survived, the run shows nothing."""
    wrong = _count_wrong(_audits(trial.operations, INDEPENDENT))
    unknown = "" if wrong.affected else "no audit of the independent writes found a wrong total"
    return INDEPENDENT_WRITES_BREAK_TOTAL.judge(
        trial, wrong.checked, {"wrong_totals": wrong.affected}, unknown=unknown
    )


@conclude_each_trial
def compare_methods(trial: Trial) -> Iterator[Finding]:
    """Report what each method's audits have found."""
    yield check_total_was_broken(trial)
    for mode, *_ in _METHODS:
        yield Observation(f"With {mode.name}, {_describe_audits(trial, mode)}.")
    audits = [op for op in trial.operations if not op.is_write]
    if failed := sum(audit.outcome is not RequestOutcome.OK for audit in audits):
        yield Observation(
            f"Another {pluralize(failed, 'audit')} failed. An audit needs every account."
            " The table counts only transfers, and the timeline counts audits too."
        )


def _predict_failures(trial: Trial, method: _Method, side: str) -> str:
    lacking = count_unavailable_keys(trial, method.mode.name, side, method.primaries)
    return f"{1 - (1 - lacking.fraction) ** method.placements:.0%}" if lacking.checked else NOTHING


def tabulate_transfers(trial: Trial) -> SummaryTable:
    """The failed transfers of each method and side, and the money that it created or lost."""
    window = whole_fault_window(trial)
    transfers = [request for request in requests_in(trial, window) if request.is_write]
    rows = []
    for method in _METHODS:
        name = method.mode.name
        money = _describe_money(trial, method.mode)
        for side in (MAJORITY, MINORITY):
            own = [request for request in transfers if (request.mode, request.side) == (name, side)]
            failed = Proportion(sum(not request.is_answered for request in own), len(own))
            rows.append(
                (name, side, format_share(failed), _predict_failures(trial, method, side), money)
            )
    duration_s = window.until_s - window.from_s if window else 0.0
    text = f"Transfers were counted for {duration_s:.1f} s during the partition."
    if unknown := sum(request.outcome is RequestOutcome.INFO for request in transfers):
        text += f" Failures include {pluralize(unknown, 'transfer')} with an unknown outcome."
    return SummaryTable(trial.name, text, tuple(rows))


class Bank(Experiment):
    """Transfers during a partition, with and without transactions."""

    id = "E52"
    name = "bank"
    footnote = (
        "Predictions follow from the ring. Money is the change of the total, on both sides, at the"
        " last audit. In the latency table, reads are audits and writes are transfers."
    )
    hypothesis = (
        "During a network partition, transfers that write each account independently mostly"
        " succeed, but create or destroy money. Transactions keep the total, but fail unless their"
        " side has a majority of both accounts' replicas, which a key group makes more likely."
    )
    faults = CapTradeOff.faults
    must_hold = (
        "With transactions, every audit finds the same total, each balance includes every"
        " acknowledged transfer once and no rejected one, and nothing succeeds with a minority of"
        " an account's primaries."
    )
    predicted = "With independent writes, the total is wrong once the partition has healed."
    safety = (check_minority_fails,)
    expect = (compare_methods,)
    is_brief = True

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        cut = preferred_cut(cuts)
        split = Fault.of("split", *SIDES.values(), how=cut)
        accounts = {"keys": _ACCOUNTS, "minority": SIDES[MINORITY]}
        plan = TrialPlan(
            name="partition",
            title=f"links {PAST[CutKind(cut)]}",
            sides=SIDES,
            cluster={"bucket_types": _BUCKET_TYPES},
            load=[
                LoadSpec(
                    workload=workload, mode=mode, rate_hz=_RATE_HZ, options=accounts, seed=str(seed)
                )
                for mode, workload, *_ in _METHODS
            ],
            faults=(schedule_after_detection(split, _PARTITION_S),),
            after_s=_AFTER_S,
            light_sampling=True,
        )
        return (plan,)

    def adjust_summary(self, summary: RunSummary, recording: Recording) -> RunSummary:
        """Replace the standard table, whose effects are those of single keys."""
        tables = tuple(map(tabulate_transfers, recording.trials))
        notes = (*describe_sides(recording.trials), self.footnote)
        return replace(summary, columns=_COLUMNS, tables=tables, notes=notes)
