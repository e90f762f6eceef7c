"""E40: Redis with Sentinel and this store, under the same clients, load and faults."""

from collections import Counter
from collections.abc import Mapping, Sequence
from statistics import median
from typing import Final, NamedTuple

from msgspec.structs import replace

from chaos.checkers.findings import FaultCost, Findings, collect_findings, make_observation
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import (
    Action,
    Recording,
    RequestOutcome,
    StoreKind,
    Trial,
    region_of,
)
from chaos.checkers.recordings.windows import Window
from chaos.checkers.rules import health, jobs, web_sessions
from chaos.checkers.rules.fault_effects import check_fault_injection
from chaos.checkers.rules.staleness import check_reads_for_staleness
from chaos.clusters.local.waiting import wait_until
from chaos.errors import ClusterError
from chaos.experiments.catalogue.regions import REGION_NODES
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.availability import longest_outage_s
from chaos.experiments.trial.context import NOTICED_S_MAX, TrialContext
from chaos.experiments.trial.deployments.sentinel import SENTINELS, SERVERS
from chaos.experiments.trial.plan import NODES, ClientPlan, TrialPlan, load_per_mode
from chaos.experiments.trial.run_plan import make_planned_traffic
from chaos.faults.fault import Fault
from chaos.faults.links import preferred_cut
from chaos.workloads.logins import Logins
from chaos.workloads.queue import JobQueue
from chaos.workloads.redis_clients import LOOSE, REDIS, RedisUseCases

CALM_S: Final = 3.0
FAULT_S: Final = 6.0
AFTER_S: Final = 3.0

NEAR: Final = "near"
"""The side of the clients that are next to the primary, and are cut off along with it."""
FAR: Final = "far"

FAULTS: Final = {
    "killed": "killed",
    "cut": "partitioned off with its local clients",
    "paused": "paused",
}
RULED_OUT_COSTS_ARE_ZERO: Final = Rule(
    "the costs were measured, and dynamo's guarantees held",
    "request",
    is_safety=True,
    statement="the costs were measured, and any that the setup rules out are zero",
)


class ReplicationSetup(NamedTuple):
    """A store and its configuration, as one entry of the comparison.

    `zero_costs` names the fields of `FaultCost` that this store guarantees to keep at zero.
    """

    title: str
    setup: str
    store: StoreKind
    nodes: tuple[str, ...]
    mode: ConsistencyMode = REDIS
    settings: Mapping[str, object] = {}
    parameters: Mapping[str, object] = {}
    zero_costs: tuple[str, ...] = ()

    @property
    def has_lists(self) -> bool:
        """Whether the store supports lists. Eventually consistent Redis databases do not."""
        return not self.mode.sloppy and self.store is not StoreKind.REGIONS


SETUPS: Final = {
    "redis": ReplicationSetup(
        "Redis, defaults",
        "a primary, two asynchronous replicas, and three Sentinels for failover",
        StoreKind.REDIS,
        (*SERVERS, *SENTINELS),
        replace(REDIS, r=1, w=1),
    ),
    "redis-safe": ReplicationSetup(
        "Redis, safest",
        "the same, but each write waits for the disk and for one replica (WAIT 1)",
        StoreKind.REDIS,
        (*SERVERS, *SENTINELS),
        replace(REDIS, r=1),
        settings={
            "appendonly": "yes",
            "appendfsync": "always",
            "min-replicas-to-write": 1,
            "min-replicas-max-lag": 2,
        },
        parameters={"wait": 1},
    ),
    "strict": ReplicationSetup(
        "dynamo, ordered",
        "three equal nodes, two of which must respond (the default)",
        StoreKind.CLUSTER,
        NODES[:3],
        zero_costs=("lost", "stale", "locks_shared"),
    ),
    "loose": ReplicationSetup(
        "dynamo, merging",
        "the same, but one node is enough, except for locks",
        StoreKind.CLUSTER,
        NODES[:3],
        LOOSE,
        zero_costs=("lost", "locks_shared"),
    ),
    "regions": ReplicationSetup(
        "dynamo, two regions",
        "two clusters with strict quorums, 40 ms apart; the fault affects one whole cluster",
        StoreKind.REGIONS,
        REGION_NODES,
        parameters={"claims": "eu"},
        zero_costs=("lost", "locks_shared"),
    ),
}


class LeaderComparison(Experiment):
    """Compares Redis with Sentinel, which has a leader, to this store under the same faults."""

    id = "E40"
    name = "leader"
    title = "Redis with Sentinel compared with quorums and regions"
    hypothesis = (
        "A single primary is faster, but when it fails, writes stop until failover, and while it"
        " is partitioned it returns incorrect results. Quorums instead add latency to every"
        " request."
    )
    faults = (
        "For six seconds, the primary is killed, paused, or partitioned off with half of the"
        " clients. In dynamo, the fault targets the node that the clients use, or their whole"
        " region."
    )
    must_hold = (
        "In dynamo, no acknowledged write is lost, no lock is granted twice, and no read from an"
        " ordered database is stale. No job runs twice, and a job is lost only if its pop gets no"
        " reply. Redis is measured but not checked."
    )
    predicted = "Nothing."

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return tuple(
            TrialPlan(
                name=f"{fault}-{name}",
                title=f"{system.title}: the node in use is {text}",
                store=system.store,
                nodes=system.nodes,
                node=system.settings,
                parameters={**system.parameters, "fault": fault},
                cut=preferred_cut(cuts) if fault == "cut" else "",
                redis_only=True,
                clients=_clients(system.nodes),
                load=(
                    *load_per_mode([system.mode], Logins, 24, keys=400),
                    *load_per_mode(
                        [system.mode], RedisUseCases, 60, name="sessions", keys=6, by_sentinel=True
                    ),
                    *load_per_mode(
                        [system.mode], RedisUseCases, 24, name="locks", keys=80, by_sentinel=True
                    ),
                    *load_per_mode([system.mode] if system.has_lists else [], JobQueue, 24),
                ),
                expected_s=CALM_S + FAULT_S + AFTER_S + 10,
            )
            for fault, text in FAULTS.items()
            for name, system in SETUPS.items()
        )

    async def run_trial(self, stage: TrialContext) -> None:
        traffics = make_planned_traffic(stage.plan)
        primary = await _primary(stage)
        async with stage.run_load(*traffics):
            await stage.run_for(CALM_S, "running without faults")
            async with stage.inject(_fault(stage.plan, primary)) as text:
                await stage.run_for(FAULT_S, text)
            await stage.run_for(AFTER_S, "running after the faults were healed")
        if isinstance(queue := traffics[-1].workload, JobQueue):
            stage.say("draining the queue")
            await _primary(stage)
            await queue.drain(stage.clients[f"{FAR}1"])

    def rules(self, trial: Trial) -> Sequence[RuleOutcome]:
        is_ours = trial.head.store is not StoreKind.REDIS
        counts = jobs.count_jobs(trial)
        return (
            *check_fault_injection(trial),
            *([health.check(trial)] if is_ours else []),
            *([jobs.check(trial, counts, is_promised=is_ours)] if counts else []),
            _promised(trial),
        )

    def conclude(self, recording: Recording) -> Findings:
        return collect_findings(
            [make_observation("{costs}"), *map(measure_fault_cost, recording.trials)]
        )


def _clients(nodes: tuple[str, ...]) -> list[ClientPlan]:
    """Plan the near and the far clients. Each asks the Sentinels of its own region first."""
    return [
        ClientPlan(name=f"{side}{number}", side=side, nodes=order)
        for side, order in ((NEAR, nodes), (FAR, nodes[::-1]))
        for number in (1, 2)
    ]


async def _primary(stage: TrialContext) -> str:
    """Wait until the clients of each region agree on a master, and return the near clients' one.

    If they used different masters, the fault would miss some of them.
    """

    async def agree() -> bool:
        used = {await client.redis.master(anew=True) for client in stage.clients.values()}
        return len(used) == len(set(map(region_of, stage.plan.nodes)))

    if not await wait_until(agree, within_s=NOTICED_S_MAX):
        raise ClusterError(f"the Sentinels did not agree on a master within {NOTICED_S_MAX:g} s")
    return await stage.clients[f"{NEAR}1"].redis.master()


def _fault(plan: TrialPlan, primary: str) -> Fault:
    region = region_of(primary)
    hit = tuple(node for node in plan.nodes if region_of(node) == region) if region else (primary,)
    if kind := {"killed": "kill", "paused": "pause"}.get(str(plan.parameters["fault"])):
        return Fault.of(kind, hit)
    site = [node for node in plan.nodes if node in (*hit, SENTINELS[0])]
    rest = [node for node in plan.nodes if node not in site]
    for client in plan.clients:
        (site if client.side == NEAR else rest).append(client.name)
    return Fault.of("split", site, rest, how=plan.cut)


# ---- conclusions


def measure_fault_cost(trial: Trial) -> FaultCost:
    """Measure the outages, lost writes, stale reads and shared locks of one trial."""
    fault, _, contender = trial.name.partition("-")
    sent = [operation for operation in trial.operations if operation.workload != jobs.QUEUE]
    loaded = Window(sent[0].intended_s, max(operation.intended_s for operation in sent))
    done = [operation for operation in sent if operation.outcome is RequestOutcome.OK]
    reads = [operation for operation in done if not operation.is_write]
    sets = [operation for operation in done if operation.is_write and operation.workload != "locks"]
    holders = Counter(
        operation.bucket_and_key for operation in done if operation.workload == "locks"
    )
    broken_s = min(fault.began.from_s for fault in trial.head.faults)
    calm_s = [write.latency_s for write in sets if write.returned_s < broken_s]
    return FaultCost(
        store=SETUPS[contender].title,
        fault=FAULTS[fault],
        near_outage_s=longest_outage_s([write for write in sets if write.side == NEAR], loaded),
        far_outage_s=longest_outage_s([write for write in sets if write.side == FAR], loaded),
        lost=len(web_sessions.find_lost_logins(trial)),
        writes=len(web_sessions.acknowledged_session_changes(trial, Action.PUT)),
        stale=sum(read.is_stale for read in check_reads_for_staleness(sent, trial.head.modes)),
        reads=len(reads),
        locks_shared=sum(count > 1 for count in holders.values()),
        locks=len(holders),
        set_ms=1000 * median(calm_s) if calm_s else None,
        jobs=jobs.count_jobs(trial),
        setup=SETUPS[contender].setup,
    )


def _promised(trial: Trial) -> RuleOutcome:
    if not (trial.head.faults and trial.operations):
        return RULED_OUT_COSTS_ARE_ZERO.judge(trial, unknown="no fault was injected under load")
    cost = measure_fault_cost(trial)
    never = SETUPS[trial.name.partition("-")[2]].zero_costs
    names = ("writes", "lost", "reads", "stale", "locks", "locks_shared")
    numbers = {name: getattr(cost, name) for name in names}
    unknown = [f"no {kind} succeeded" for kind in ("writes", "reads", "locks") if not numbers[kind]]
    unknown += web_sessions.describe_unread_logins(trial)
    holds = not any(numbers[name] for name in never)
    return RULED_OUT_COSTS_ARE_ZERO.judge(
        trial, cost.writes + cost.reads + cost.locks, numbers, holds=holds, unknown=unknown
    )
