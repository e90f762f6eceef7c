"""E52: transfers between accounts during a partition, as independent writes and as transactions.

As in `cap`, every account has exactly one primary on the smaller side. The standard rules check the
transactions (`checkers/rules/transfers.py`); independent writes promise nothing about the total.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from chaos.checkers.findings import Finding, Observation, Proportion
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.modes import CONSISTENT, SLOPPY_LWW
from chaos.checkers.recordings.recording import Operation, Outcome, Trial
from chaos.checkers.recordings.transfers import INDEPENDENT_TRANSFERS, TRANSFERS
from chaos.checkers.recordings.windows import fault_free_window, requests_in, whole_fault_window
from chaos.checkers.rules.transfers import total_of
from chaos.experiments.catalogue.cap import SIDES, check_minority_fails
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.trial.plan import MINORITY, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind, preferred_cut
from chaos.faults.schedule import schedule_after_detection
from chaos.report.words import format_count
from chaos.workloads.transfers import IndependentTransfers, TransactionalTransfers

INDEPENDENT_WRITES_BREAK_TOTAL: Final = Rule(
    "the same audit finds a wrong total after independent writes", "audit"
)

_METHODS: Final = {INDEPENDENT_TRANSFERS: "Independent writes", TRANSFERS: "Transactions"}

_INDEPENDENT: Final = SLOPPY_LWW.with_title("independent writes")
_TRANSACTIONAL: Final = CONSISTENT.with_title("transactions")

_ACCOUNTS: Final = 12
"""The total survives if one side has written last to every account, which this makes unlikely."""
_RATE_HZ: Final = 8
_PARTITION_S: Final = 6
_AFTER_S: Final = 4


def _audits(requests: Sequence[Operation], workload: str) -> list[Operation]:
    return [
        request
        for request in requests
        if request.workload == workload and request.outcome is Outcome.OK and not request.is_write
    ]


def _count_wrong(audits: Sequence[Operation]) -> Proportion:
    return Proportion(sum(total_of(audit) != 0 for audit in audits), len(audits))


def _describe_availability(trial: Trial, workload: str) -> str:
    """Count a transfer with an unknown outcome neither as a success nor as a failure."""
    during = requests_in(trial, whole_fault_window(trial))
    sides = []
    for side in SIDES:
        outcomes = [
            request.outcome
            for request in during
            if request.workload == workload and request.is_write and request.side == side
        ]
        if not outcomes:
            sides.append(f"none was sent on the {side} side")
            continue
        text = f"{outcomes.count(Outcome.OK)}/{len(outcomes)} succeeded on the {side} side"
        if unknown := outcomes.count(Outcome.INFO):
            text += f" ({unknown} with an unknown outcome)"
        sides.append(text)
    return f"of the transfers during the partition, {', and '.join(sides)}."


def _describe_total(trial: Trial, workload: str) -> str:
    before = _count_wrong(_audits(requests_in(trial, fault_free_window(trial)), workload))
    healed_s = trial.head.event_time_s("healed")
    later = [op for op in trial.operations if healed_s is not None and op.invoked_s >= healed_s]
    everything = _count_wrong(_audits(trial.operations, workload))
    if not (after := _audits(later, workload)):
        seen = f"{format_count(everything)} earlier audits found a wrong total, but "
        text = f"{seen}no" if everything.checked else "No"
        return f"{text} audit succeeded after healing, so the final total is not known."
    if not everything.affected:
        return f"All {everything.checked} audits found the right total, {len(after)} after healing."
    text = f"The total was wrong in {format_count(_count_wrong(after))} audits after healing"
    if before.checked:
        text += f", and in {format_count(before)} before the partition"
    last_total = total_of(after[-1])
    return f"{text}; the last audit was off by {last_total:+}." if last_total else f"{text}."


def check_total_was_broken(trial: Trial) -> RuleOutcome:
    """Check that the comparison is meaningful. If the total survived, the run shows nothing."""
    wrong = _count_wrong(_audits(trial.operations, INDEPENDENT_TRANSFERS))
    unknown = "" if wrong.affected else "no audit of the independent writes found a wrong total"
    return INDEPENDENT_WRITES_BREAK_TOTAL.judge(
        trial, wrong.checked, {"wrong_totals": wrong.affected}, unknown=unknown
    )


@conclude_each_trial
def compare_methods(trial: Trial) -> Iterator[Finding]:
    """Report each method's availability, and what its audits have found."""
    yield check_total_was_broken(trial)
    for workload, method in _METHODS.items():
        availability = _describe_availability(trial, workload)
        yield Observation(f"{method}: {availability} {_describe_total(trial, workload)}")


class Bank(Experiment):
    """Transfers during a partition, with and without transactions."""

    id = "E52"
    name = "bank"
    footnote = "A request is a whole transfer or audit. Each account has one minority replica."
    hypothesis = (
        "During a network partition, transfers that write each account independently succeed on"
        " both sides, but create or destroy money. Transactions keep the total, but fail on the"
        " side with a minority of the accounts' replicas."
    )
    faults = "n1 and n2 are cut off from n3, n4 and n5. Each account has one replica on n1 or n2."
    must_hold = (
        "With transactions, every audit finds the same total, each balance includes every"
        " acknowledged transfer once and no rejected one, and the minority side always fails."
    )
    predicted = "With independent writes, the total is wrong once the partition has healed."
    safety = (check_minority_fails,)
    expect = (compare_methods,)
    is_brief = True

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        cut = preferred_cut(cuts)
        split = Fault.of("split", *SIDES.values(), how=cut)
        accounts: dict[str, Any] = {"keys": _ACCOUNTS, "minority": SIDES[MINORITY]}
        plan = TrialPlan(
            name="partition",
            title=f"links {PAST[CutKind(cut)]}",
            sides=SIDES,
            load=(
                *load_per_mode([_INDEPENDENT], IndependentTransfers, _RATE_HZ, **accounts),
                *load_per_mode([_TRANSACTIONAL], TransactionalTransfers, _RATE_HZ, **accounts),
            ),
            faults=(schedule_after_detection(split, _PARTITION_S),),
            after_s=_AFTER_S,
            light_sampling=True,
        )
        return (plan,)
