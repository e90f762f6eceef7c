"""E45: a token bucket is used through every node, while its coordinator loses a link or dies."""

from collections.abc import Iterator, Sequence
from typing import Final

from chaos.checkers.findings import Finding, Measurement, make_observation
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.commands import RedisCommand
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.recordings.windows import fault_window, steady_fault_window, whole_fault_window
from chaos.checkers.rules import commands
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.availability import longest_outage_s
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.plan import AROUND_S, NODES, ClientPlan, TrialPlan, load_per_mode
from chaos.experiments.trial.run_plan import make_planned_traffic
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind
from chaos.report.times import count_answered, percent_answered
from chaos.workloads.commands import RedisIntegerCommands
from chaos.workloads.redis_clients import REDIS

KILLED: Final = "killed"
CUT_S: Final = 7.0
KILLED_S: Final = 2.0

ANSWERED_PERCENT_MIN: Final = 99.0
OUTAGE_S_MAX: Final = 1.0

RUNNING_NODES_ARE_AVAILABLE: Final = Rule(
    "each node serves 99% of calls once the fault is detected",
    "call",
    statement="each running node serves 99% of calls once the fault is detected",
)
KEY_RECOVERS_AFTER_KILL: Final = Rule(
    "the key is available again within a second of the kill", "call"
)


@conclude_each_trial
def check_calls_answered(trial: Trial) -> Iterator[Finding]:
    """Check that each running node serves the script calls, and a kill only briefly stops them."""
    whole = fault_window(trial)
    known = steady_fault_window(trial)
    if whole is None or known is None:
        yield RUNNING_NODES_ARE_AVAILABLE.judge(trial, unknown="no fault was injected")
        return
    nodes = [node for node in trial.head.nodes if node not in trial.head.faults[0].targets]
    late = list(known.select(trial))
    shares = {node: percent_answered(op for op in late if op.node == node) for node in nodes}
    numbers = {f"through_{node}_percent": share for node, share in shares.items()}
    holds = all(share is None or share >= ANSWERED_PERCENT_MIN for share in shares.values())
    unknown = [f"no call was sent to {node}" for node, share in shares.items() if share is None]
    yield RUNNING_NODES_ARE_AVAILABLE.judge(trial, len(late), numbers, holds=holds, unknown=unknown)
    calls = [op for op in whole.select(trial) if op.node in nodes]
    pause_s = longest_outage_s([op for op in calls if op.is_answered], whole)
    if trial.name == KILLED:
        yield KEY_RECOVERS_AFTER_KILL.judge(
            trial, len(calls), {"outage_s": pause_s}, holds=pause_s <= OUTAGE_S_MAX
        )
    answered_percent = percent_answered(calls, whole_fault_window(trial))
    yield Measurement("answered_since_the_fault_began_percent", answered_percent)
    yield Measurement("longest_time_without_an_answer_ms", 1000 * pause_s)
    yield make_observation(
        "After the nodes detected that {title}, the success rate was {answered:through}.",
        title=trial.head.title,
        answered={node: count_answered(op for op in late if op.node == node) for node in nodes},
        answered_percent=shares,
    )


def check_scripts_linearizable(trial: Trial) -> RuleOutcome:
    """Check that the script calls are linearizable, as the database guarantees for its updates."""
    return commands.check(trial, [REDIS.name])


class TokenBucketCalls(Experiment):
    """A token bucket survives a cut link or a dead node."""

    id = "E45"
    name = "token-bucket"
    hypothesis = (
        "One primary coordinates the scripts for a key. A node that cannot reach it relays"
        " through a node that can, and if it crashes, the next primary takes over without an"
        " election."
    )
    faults = "The link between the key's first two primaries is cut, or the first is killed."
    must_hold = (
        "Each running node serves 99% of calls once the fault is detected. A kill interrupts"
        " calls for less than a second. No token is issued twice."
    )
    safety = (check_scripts_linearizable,)
    expect = (check_calls_answered,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        titles = {cut: f"one link is {PAST[CutKind(cut)]}" for cut in cuts}
        options = {"keys": 1, "database": 0, "verbs": (RedisCommand.TAKE,)}
        return tuple(
            TrialPlan(
                name=name,
                title=title,
                nodes=NODES[:3],
                clients=[ClientPlan(name=f"at-{n}", side="all", nodes=(n,)) for n in NODES[:3]],
                cut="" if name == KILLED else name,
                load=load_per_mode([REDIS], RedisIntegerCommands, 90, at_random=True, **options),
                expected_s=CUT_S + AROUND_S,
            )
            for name, title in (titles | {KILLED: "the coordinator is killed"}).items()
        )

    async def run_trial(self, stage: TrialContext) -> None:
        plan = stage.plan
        async with stage.run_load(*make_planned_traffic(plan)):
            await stage.run_for(plan.calm_s, "running without faults")
            [(first, second, _)] = [placement.primaries for placement in stage.placements.values()]
            fault = (
                Fault.of("cut", first, second, how=plan.cut)
                if plan.cut
                else Fault.of("kill", first)
            )
            async with stage.inject(fault) as text:
                await stage.wait_until_noticed()
                await stage.run_for(CUT_S if plan.cut else KILLED_S, text)
            await stage.run_for(plan.after_s, "running after the faults were healed")
