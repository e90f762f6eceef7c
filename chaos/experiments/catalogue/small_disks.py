"""E43: ten times a disk's size is written while a node is down, or a link is cut."""

import asyncio
from collections.abc import Iterator, Sequence
from itertools import count
from typing import Final

from chaos.checkers.findings import Finding, Measurement, make_observation
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.modes import STRICT
from chaos.checkers.recordings.recording import StoreKind, Trial
from chaos.checkers.recordings.values import make_incompressible_text
from chaos.checkers.rules import convergence, health, lost_writes, resurrection
from chaos.checkers.rules.fault_effects import check_fault_injection
from chaos.checkers.support.blind_spots import interpret_wait, why_unknown
from chaos.clusters.local.waiting import wait_until
from chaos.experiments.catalogue.regions import REGION_NODES, SIDES
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.node_counters import sum_gauge
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.experiments.trial.run_plan import make_planned_traffic
from chaos.faults.fault import Fault
from chaos.faults.links import preferred_cut
from chaos.faults.schedule import ScheduledFault
from chaos.workloads.clients.redis import CommandError
from chaos.workloads.redis_clients import REDIS
from chaos.workloads.registers import Registers

DISK_BYTES: Final = 8 * 2**20
LARGE_BYTES: Final = 30_000
LARGE_KEYS: Final = 10 * DISK_BYTES // LARGE_BYTES
SMALL_BYTES: Final = 1000

TTL_MS: Final = 500
LIVE_BYTES_PER_S: Final = DISK_BYTES / 5
"""The write rate. Values keep their space for the TTL and a second, so they never fill half of
the disk."""

WRITERS: Final = 8
FILLERS: Final = 32
DATABASE: Final = 9
RECOVERY_S_MAX: Final = 300.0

REFUSED: Final = "writes refused for space while ten times the disk was written"
ATTEMPTED: Final = "large writes"
FAILED: Final = "writes that failed for another reason"
FITTED: Final = "keys written before the first refusal"
RECOVERED_S: Final = "from the heal until the space was free"
EVICTED: Final = "keys evicted"

LARGE_WRITES_FIT: Final = Rule(
    "no write is rejected for lack of space",
    "large write",
    statement="no large write is rejected for lack of space",
)
DISK_SPACE_IS_RECLAIMED: Final = Rule("disk space is reclaimed automatically", "trial")


@conclude_each_trial
def check_free_space(trial: Trial) -> Iterator[Finding]:
    """Check that no large write ran out of space, and that the space was freed afterwards."""
    figures = trial.head.figures
    refused = figures.get(REFUSED)
    recovered_s = figures.get(RECOVERED_S)
    unknown = "nothing was written" if refused is None else ""
    attempted = int(figures.get(ATTEMPTED, LARGE_KEYS))
    answered = max(attempted - int(figures.get(FAILED, 0)), 0)
    yield LARGE_WRITES_FIT.judge(
        trial, answered, {"refused": refused}, holds=not refused, unknown=unknown
    )
    names = {FAILED: "writes_that_failed_for_another_reason", FITTED: "keys_that_fitted"}
    names |= {EVICTED: "keys_evicted", RECOVERED_S: "from_the_heal_until_the_space_was_free_s"}
    yield from (Measurement(name, figures[key]) for key, name in names.items() if key in figures)
    template = "When {title}, {refused} of {writes} large writes were rejected for lack of space."
    yield make_observation(template, title=trial.head.title, refused=refused, writes=attempted)
    if FITTED in figures:
        numbers = {"free_after_s": recovered_s}
        free = interpret_wait(trial, recovered_s, trial.head.event_time_s("healed"), RECOVERY_S_MAX)
        yield DISK_SPACE_IS_RECLAIMED.judge(
            trial, 1, numbers, holds=free is not None, unknown=why_unknown(free)
        )
        yield make_observation(
            "With the small keys that followed, {keys_that_fitted:key} were written before the"
            " disks were full."
        )


class SmallDisks(Experiment):
    """Small disks survive a long outage."""

    id = "E43"
    name = "small-disks"
    hypothesis = (
        "Reclaiming space does not require free space, and works while a node is down or, with"
        " eviction, while a region is unreachable. Only the tombstones of expired and evicted"
        " keys are kept until the outage ends."
    )
    faults = (
        f"Each store is limited to {DISK_BYTES // 2**20} MiB. While a node is down or a link is"
        " cut, clients write ten times that amount with a short TTL, and then small keys until a"
        " write is rejected. Eviction is enabled for a replicated database. In the last trial,"
        " the TTL is long and eviction is also enabled."
    )
    must_hold = (
        "No large write is rejected for lack of space, and other buckets do not lose data. After"
        " the fault is healed, the space is reclaimed automatically."
    )
    expect = (check_free_space,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        down = Fault.of("kill", NODES[2])
        cut = Fault.of("split", *SIDES.values(), how=preferred_cut(cuts))
        return tuple(
            TrialPlan(
                name=name,
                title=title,
                store=StoreKind.REGIONS if fault is cut else StoreKind.CLUSTER,
                nodes=REGION_NODES if fault is cut else NODES[:3],
                sides=SIDES if fault is cut else {},
                modes=(STRICT, REDIS),
                node={"map_bytes_max": DISK_BYTES, "replica_timeout_s": 2.0},
                parameters={"claims": "each"},
                load=load_per_mode([STRICT], Registers, 10, keys=10),
                faults=[ScheduledFault(fault, lasts_s=0)],
                expected_s=expected_s,
            )
            for name, title, fault, expected_s in (
                ("node", "a node is down", down, 150.0),
                ("link", "the link is cut", cut, 300.0),
                ("eviction", "a node is down and eviction is enabled", down, 40.0),
            )
        )

    async def run_trial(self, stage: TrialContext) -> None:
        evicts = stage.plan.name == "eviction"
        stage.expected_errors.add("no room on the disk")
        writers = [_Writer(stage, side[:2]) for side in stage.plan.sides.values() or [NODES]]
        if evicts or stage.plan.sides:
            await stage.set_database_properties(str(DATABASE), {"eviction": "volatile-ttl"})
        async with stage.run_load(*make_planned_traffic(stage.plan)):
            await stage.run_for(stage.plan.calm_s, "running without faults")
            async with stage.inject(stage.plan.faults[0].fault):
                await stage.wait_until_noticed()
                stage.say("writing ten times the disk capacity")
                await asyncio.gather(*(writer.write_large(evicts=evicts) for writer in writers))
                stage.figures[ATTEMPTED] = sum(writer.stored + writer.failed for writer in writers)
                stage.figures[REFUSED] = sum(writer.refused for writer in writers)
                stage.figures[FAILED] = sum(writer.failed - writer.refused for writer in writers)
                if evicts:
                    if (evicted := await sum_gauge(stage, "evicted_keys_total")) is not None:
                        stage.figures[EVICTED] = evicted
                else:
                    stage.say("writing small keys until a write is rejected")
                    await asyncio.gather(*(writer.fill() for writer in writers))
                    stage.figures[FITTED] = min(writer.stored for writer in writers)
        await (_repair(stage) if evicts else _recover(stage, writers))

    def rules(self, trial: Trial) -> Sequence[RuleOutcome]:
        """Fewer rules than usual: hints are dropped for space, and regions read stale values."""
        checks = (lost_writes.check, resurrection.check, convergence.check, health.check)
        return (*check_fault_injection(trial), *(check(trial) for check in checks))


class _Writer:
    """Writes new keys through some of a cluster's nodes. The writes are counted but not recorded.

    Attributes:
        stored: the writes that were acknowledged.
        failed: the writes that failed.
        refused: the failed writes that were rejected for lack of space.
    """

    def __init__(self, stage: TrialContext, nodes: Sequence[str]) -> None:
        self.stored = self.failed = self.refused = 0
        self._nodes = nodes
        self._redis = next(
            client.redis for client in stage.clients.values() if nodes[0] in client.nodes
        )
        self._numbers = count()
        self._clock_s = stage.clock_s

    async def write(self, size_bytes: int, ttl_ms: int = TTL_MS) -> bool:
        """Write the next key. Returns whether that was acknowledged."""
        number = next(self._numbers)
        words = (
            "SET",
            f"{self._nodes[0]}:{number}",
            make_incompressible_text(size_bytes),
            "PX",
            ttl_ms,
        )
        try:
            await self._redis.ask(self._nodes[number % len(self._nodes)], DATABASE, *words)
        except CommandError as error:
            self.failed += 1
            if "no free space" in str(error):
                self.refused += 1
            return False
        self.stored += 1
        return True

    async def write_large(self, *, evicts: bool) -> None:
        """Write ten times a disk's size; as fast as possible if the database evicts."""
        each_s = 0.0 if evicts else WRITERS * LARGE_BYTES / LIVE_BYTES_PER_S

        async def in_turn() -> None:
            for _ in range(-(-LARGE_KEYS // WRITERS)):
                until_s = self._clock_s() + each_s
                await self.write(LARGE_BYTES, 3_600_000 if evicts else TTL_MS)
                await asyncio.sleep(max(until_s - self._clock_s(), 0))

        await asyncio.gather(*(in_turn() for _ in range(WRITERS)))

    async def fill(self) -> None:
        """Write small keys until one is rejected for lack of space."""

        async def in_turn(refused_max: int) -> None:
            for _ in range(DISK_BYTES // 100 // FILLERS):  # more keys cannot fit
                if self.refused > refused_max:
                    return
                await self.write(SMALL_BYTES)

        await asyncio.gather(*(in_turn(self.refused) for _ in range(FILLERS)))


async def _repair(stage: TrialContext) -> None:
    """Wait until the replicas are equal on disk.

    Equal hash trees are not enough: a tree also includes a repair that is about to fail for lack of
    space.
    """

    async def is_stored() -> bool:
        return not await stage.count_divergent_keys()

    stage.say("waiting for every replica to make room for its missing data")
    await wait_until(is_stored, within_s=stage.plan.convergence_s_max)


async def _recover(stage: TrialContext, writers: Sequence[_Writer]) -> None:
    async def is_free() -> bool:
        figures = await stage.observer.read_stats(stage.members)
        free = [metrics["store_free_bytes"] > DISK_BYTES * 3 / 4 for metrics in figures.values()]
        if len(free) < len(stage.members) or not all(free):
            return False
        return all([await writer.write(LARGE_BYTES, 3_600_000) for writer in writers])

    stage.say("waiting for disk space to be reclaimed")
    healed_s = stage.clock_s()
    if await wait_until(is_free, within_s=RECOVERY_S_MAX):
        stage.figures[RECOVERED_S] = stage.clock_s() - healed_s
