"""E41: the link between two regions is cut under load, and then a region is lost."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from chaos.checkers.findings import Findings, collect_findings, make_observation
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import SLOPPY, Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Recording, StoreKind, Trial
from chaos.checkers.rules import convergence, datatypes, health, redis_clients, web_sessions
from chaos.checkers.rules.coverage import SIBLINGS
from chaos.checkers.rules.fault_effects import check_fault_injection
from chaos.checkers.rules.standard import SIBLING_CHECKS
from chaos.errors import ClusterError
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.availability import unanswered_breaches
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.plan import TrialPlan, load_per_mode
from chaos.experiments.trial.run_plan import make_planned_traffic, run_plan
from chaos.faults.fault import Fault
from chaos.faults.links import preferred_cut
from chaos.faults.schedule import ScheduledFault
from chaos.workloads.cart import ShoppingCarts
from chaos.workloads.counters import DataTypeUpdates
from chaos.workloads.deletes import Deletes
from chaos.workloads.logins import Logins
from chaos.workloads.redis_clients import REDIS, RedisUseCases
from dynamo.errors import DynamoError

SIDES: Final = {region: tuple(f"{region}.n{n}" for n in (1, 2, 3)) for region in ("eu", "us")}
REGION_NODES: Final = (*SIDES["eu"], *SIDES["us"])

CUT_S: Final = 10.0
BEFORE_LOSS_S: Final = 2.0
LAG: Final = "lag that us reported last, s"

_LAG_SLACK_S: Final = 1.5
"""The most by which the reported lag may exceed the outage. A larger lag would excuse any loss."""

RUNNING_REGIONS_ARE_AVAILABLE: Final = Rule(
    "no request fails", "request", statement="no request to a running region fails"
)
LOSS_IS_WITHIN_LAG: Final = Rule(
    "writes lost with a region fall within its replication lag",
    "lost write",
    is_safety=True,
    needs_cases=True,
)

_COUNTERS: Final = ConsistencyMode(r=2, w=2, sloppy=True, conflicts=Conflicts.COUNTER)


class TwoRegions(Experiment):
    """Two regions are disconnected, and then one is lost."""

    id = "E41"
    name = "regions"
    hypothesis = (
        "No request waits for another region, and regions converge after an outage. When a region"
        " is lost, only the writes within its reported replication lag are lost with it."
    )
    faults = (
        "Two regions are 40 ms apart in each direction, and the link between them is cut. In the"
        " second trial, all nodes in region us are then killed permanently."
    )
    must_hold = "No request fails, carts merge, counters are exact, and no logout is undone."
    meets = (SIBLINGS,)
    predicted = "Nothing."

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        cut = Fault.of("split", *SIDES.values(), how=preferred_cut(cuts))
        both_doors = (
            *load_per_mode([SLOPPY], ShoppingCarts, 12),
            *load_per_mode([SLOPPY], Deletes, 12),
            *load_per_mode([_COUNTERS], DataTypeUpdates, 12, keys=3),
            *load_per_mode([REDIS], RedisUseCases, 18, name="counters", keys=3),
            *load_per_mode([REDIS], Logins, 18, keys=250, logout_fraction=0.4),
        )
        return tuple(
            TrialPlan(
                name=name,
                title=title,
                store=StoreKind.REGIONS,
                nodes=REGION_NODES,
                sides=SIDES,
                parameters={"claims": "each"},
                load=load,
                faults=[ScheduledFault(cut, lasts_s=lasts_s)],
                calm_s=3.0,
            )
            for name, title, load, lasts_s in (
                ("cut", "the link is cut", both_doors, CUT_S),
                (
                    "lost",
                    "region us is lost",
                    load_per_mode([REDIS], Logins, 30, keys=300),
                    BEFORE_LOSS_S,
                ),
            )
        )

    async def run_trial(self, stage: TrialContext) -> None:
        await (run_plan(stage) if stage.plan.name == "cut" else _lose_us(stage))

    def rules(self, trial: Trial) -> Sequence[RuleOutcome]:
        always = (*check_fault_injection(trial), health.check(trial), check_no_request_fails(trial))
        if trial.name == "lost":
            return (*always, check_loss_within_lag(trial))
        return (
            *always,
            *(check(trial) for check in (*SIBLING_CHECKS, web_sessions.check, convergence.check)),
            datatypes.check(_only(trial, "tallies")),
            redis_clients.check(_only(trial, "counters")),
        )

    def conclude(self, recording: Recording) -> Findings:
        cut = check_no_request_fails(recording.trials[0])
        lost = check_loss_within_lag(recording.trials[1])
        template = (
            "With the link cut, {failed} of {sent:request} failed. When region us was lost,"
            " {lost:write} had not been replicated"
        )
        if lost.checked:
            template += ", the oldest being {oldest_s} old"
        template += ". The region had reported a lag of {reported_lag_s}."
        counts = {"failed": len(cut.breaches), "sent": cut.checked, "lost": lost.checked}
        return collect_findings([make_observation(template, **counts, **lost.numbers)])


async def _lose_us(stage: TrialContext) -> None:
    (cut,) = stage.plan.faults
    async with stage.run_load(*make_planned_traffic(stage.plan)):
        await stage.run_for(stage.plan.calm_s, "running without faults")
        async with stage.inject(cut.fault) as text:
            await stage.run_for(cut.lasts_s, text)
            stage.record_event("asked")
            try:
                async with stage.operator_client("us.n1") as client:
                    (eu,) = (await client.regions.status()).regions
            except DynamoError as error:
                raise ClusterError(
                    f"cannot read the replication lag of region us: {error}"
                ) from error
            if eu.lag_ms is not None:
                stage.figures[LAG] = eu.lag_ms / 1000
            await stage.inject_permanently(Fault.of("kill", SIDES["us"]))
            stage.members = SIDES["eu"]
        await stage.run_for(stage.plan.after_s, "running with region eu only")


def _only(trial: Trial, workload: str) -> Trial:
    """The trial with only one workload's writes, without their replies, and its final reads.

    Other replies are left out, because they may legitimately be stale across regions.
    """
    own = (
        operation
        for operation in trial.operations
        if operation.workload == workload and operation.is_write
    )
    writes = tuple(replace(write, shown=None) for write in own)
    places = {write.bucket_and_key for write in writes}
    reads = tuple(read for read in trial.last_reads if read.bucket_and_key in places)
    return replace(trial, operations=writes, last_reads=reads)


def check_no_request_fails(trial: Trial) -> RuleOutcome:
    """Check that every request was answered, except those to a region after it was lost."""
    lost_s = trial.head.event_time_s("asked") or trial.head.duration_s
    asked = [
        operation
        for operation in trial.operations
        if operation.side == "eu" or operation.returned_s < lost_s
    ]
    return RUNNING_REGIONS_ARE_AVAILABLE.judge(
        trial, len(asked), breaches=unanswered_breaches(asked)
    )


def check_loss_within_lag(trial: Trial) -> RuleOutcome:
    """Check that region `eu` lacks only writes that `us` acknowledged within its reported lag."""
    lost = web_sessions.find_lost_logins(trial)
    lag_s = trial.head.figures.get(LAG)
    asked_s = trial.head.event_time_s("asked") or 0.0
    breaches = [
        Breach(
            f"{write.label} was lost, although acknowledged {asked_s - write.returned_s:.2f} s"
            " before the lag was read",
            (write.index,),
        )
        for write in lost
        if write.side == "eu" or (lag_s is not None and write.returned_s < asked_s - lag_s)
    ]
    unknown = web_sessions.describe_unread_logins(trial)
    if lag_s is None or lag_s > BEFORE_LOSS_S + _LAG_SLACK_S:
        unknown.append(
            f"the reported lag ({lag_s} s) is not meaningful for an outage of {BEFORE_LOSS_S:g} s"
        )
    oldest_s = max((asked_s - write.returned_s for write in lost), default=0.0)
    numbers = {"oldest_s": oldest_s, "reported_lag_s": lag_s}
    return LOSS_IS_WITHIN_LAG.judge(trial, len(lost), numbers, breaches=breaches, unknown=unknown)
