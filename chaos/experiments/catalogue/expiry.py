"""E31: values expire while one clock is wrong and a node is down for longer than their TTL."""

from collections.abc import Iterator, Sequence
from typing import Final

from chaos.checkers.findings import Finding, make_observation
from chaos.checkers.outcomes import Rule
from chaos.checkers.recordings.expiry import EARLY, LATE, TTL_S
from chaos.checkers.recordings.modes import STRICT
from chaos.checkers.recordings.recording import RequestOutcome, Trial
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.workloads.expiring import ExpiringValues

WRONG = NODES[0]
AWAY = NODES[-1]
OFF_S: Final = 3600.0

SKEWED_NODE_SERVED_READS: Final = Rule(
    "the node with the skewed clock served reads before and after an expiry", "read"
)


@conclude_each_trial
def check_wrong_clock_was_read(trial: Trial) -> Iterator[Finding]:
    """Check that the node with the wrong clock served reads both before and after an expiry."""
    notes = [
        op.note for op in trial.operations if op.outcome is RequestOutcome.OK and op.node == WRONG
    ]
    counts = {"reads_before": notes.count(EARLY), "reads_afterwards": notes.count(LATE)}
    yield SKEWED_NODE_SERVED_READS.judge(
        trial, sum(counts.values()), counts, unknown="" if all(counts.values()) else "too few reads"
    )
    template = "{node} served {reads_before:read} before an expiry and {reads_afterwards} after it."
    yield make_observation(template, node=WRONG, **counts)


class ExpiryExperiment(Experiment):
    """Values expire while a node is down, and that node returns with older values without a TTL."""

    id = "E31"
    name = "expiry"
    title = "Values expire while one clock is skewed and one node is down"
    hypothesis = (
        "An expired value becomes a tombstone, so a node that missed the write cannot resurrect"
        " an older value. Cluster time is determined by a majority of the clocks, so one skewed"
        " clock does not affect TTLs."
    )
    faults = (
        f"The clock of {WRONG} is {OFF_S:g} s fast. {AWAY} is killed and stays down for four times"
        f" the TTL of {TTL_S:g} s. Hints are not delivered to it."
    )
    must_hold = (
        "A value is readable until it expires and not afterwards, and a touch postpones its"
        " expiry. The value that it overwrote is never read again and is not on any replica at"
        " the end."
    )
    expect = (check_wrong_clock_was_read,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return (
            TrialPlan(
                name="away",
                title=f"{WRONG} is an hour fast, {AWAY} is down",
                own={WRONG: {"clock_offset_s": OFF_S}},
                load=load_per_mode([STRICT], ExpiringValues, 20, keys=140),
                faults=[ScheduledFault(Fault.of("kill", AWAY), lasts_s=4 * TTL_S)],
                node={
                    "hinted_handoff": False,
                    "hint_age_s_max": 1.0,
                    "anti_entropy_interval_s": 3.0,
                },
                after_s=2 * TTL_S,
            ),
        )
