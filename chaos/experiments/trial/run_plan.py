"""Carries out a trial's plan: the load, and each fault at its time."""

import asyncio
from collections.abc import Awaitable, Callable, Container, Sequence
from contextlib import AsyncExitStack
from itertools import groupby
from typing import Final

from chaos.checkers.rules.fault_effects import LOSS_PROBE_STALLS
from chaos.clusters.proxies.toxiproxy.api import first_error_task_group
from chaos.errors import ClusterError
from chaos.experiments.trial.context import ClientTraffic, TrialContext
from chaos.experiments.trial.plan import TrialPlan
from chaos.experiments.trial.self_checks import count_loss_stalls
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.faults.switches import SWITCHES, describe_switches
from chaos.workloads.write_once import WriteOnce
from dynamo.errors import DynamoError

Then = Callable[[Fault], Awaitable[None]]

_COUNT_INTERVAL_S: Final = 0.5
_NEWEST: Final = slice(-8, None)
_OLDEST: Final = slice(24)
"""The write-once keys whose copies are counted during a rebalancing."""


async def _nothing(_: Fault) -> None:
    """The default for the `then` callback of `run_plan`: do nothing."""


def make_planned_traffic(plan: TrialPlan) -> list[ClientTraffic]:
    """The traffic for each part of a plan's load, each with a new instance of its workload."""
    return [
        ClientTraffic(
            workload=flow.make_workload(),
            rate_hz=flow.rate_hz,
            at_random=flow.at_random,
            seed=flow.seed,
        )
        for flow in plan.load
    ]


async def run_plan(stage: TrialContext, *, then: Then = _nothing) -> None:
    """Run the load and faults of the trial's plan. `then` is awaited after each fault has begun."""
    plan = stage.plan
    if any(scheduled.fault.kind == "lose-packets" for scheduled in plan.faults):
        try:
            stage.figures[LOSS_PROBE_STALLS] = await count_loss_stalls(stage.deployment)
        except DynamoError as error:
            raise ClusterError(f"the packet loss self-test could not run: {error}") from error
    traffics = make_planned_traffic(plan)
    once = [traffic.workload for traffic in traffics if isinstance(traffic.workload, WriteOnce)]
    async with stage.run_load(*traffics), first_error_task_group() as beside:
        counting = beside.create_task(_keep_counting(stage, once))
        await stage.run_for(plan.calm_s, "running without faults")
        if plan.change is not None:
            await _count(stage, once, _OLDEST)
            if plan.change.is_first:
                await stage.change_members(plan.change)
        await _run_schedule(stage, then)
        if plan.change is not None:
            await stage.wait_until_moved()
            await _count(stage, once, _OLDEST)
        if plan.faults:
            await stage.run_for(plan.after_s, "running after the faults were healed")
            if plan.loads_until_recovered:
                await stage.wait_until_recovered()
        counting.cancel()
    if plan.switches:
        stage.cluster.switch_repairs(dict.fromkeys(SWITCHES, True))


async def _keep_counting(stage: TrialContext, once: Sequence[WriteOnce]) -> None:
    """Count the copies of keys that were just acknowledged, and of old keys while they move."""
    while once:
        await asyncio.sleep(_COUNT_INTERVAL_S)
        counted = {copies.bucket_and_key for copies in stage.copies}
        await _count(stage, once, _NEWEST, but=counted)
        if len({"ordered", "moved"} & {mark.name for mark in stage.events}) == 1:
            await _count(stage, once, _OLDEST)


async def _count(
    stage: TrialContext,
    once: Sequence[WriteOnce],
    which: slice,
    *,
    but: Container[tuple[str, str]] = (),
) -> None:
    for workload in once:
        keys = [key for key in workload.acknowledged[which] if (workload.bucket, key) not in but]
        await asyncio.gather(
            *(stage.record_key_holders(workload.mode, workload.bucket, key) for key in keys)
        )


async def _run_schedule(stage: TrialContext, then: Then) -> None:
    """Inject each fault at its time, and end it.

    A node may take longer to restart than planned, so a node fault first waits for the earlier node
    faults that were planned to have ended by then.
    """

    def times(scheduled: ScheduledFault) -> tuple[float, float]:
        return scheduled.at_s, scheduled.lasts_s

    of_nodes: dict[asyncio.Task[None], float] = {}
    async with first_error_task_group() as group:
        if stage.plan.switches:
            group.create_task(_run_switches(stage))
        for at_s, lasts_s in stage.plan.load_pauses_s:
            group.create_task(_pause_load(stage, at_s, lasts_s))
        for (at_s, lasts_s), together in groupby(sorted(stage.plan.faults, key=times), times):
            step = list(together)
            is_of_links = all(scheduled.fault.is_link_fault for scheduled in step)
            earlier = [] if is_of_links else [task for task in of_nodes if of_nodes[task] <= at_s]
            task = group.create_task(_run_step(stage, step, earlier, then))
            if not is_of_links:
                of_nodes[task] = at_s + lasts_s


async def _run_switches(stage: TrialContext) -> None:
    began_s = stage.clock_s()
    for at_s, switches in stage.plan.switches:
        await asyncio.sleep(began_s + at_s - stage.clock_s())
        stage.cluster.switch_repairs(switches)
        stage.record_event(description := describe_switches(switches))
        stage.say(description)


async def _pause_load(stage: TrialContext, at_s: float, lasts_s: float) -> None:
    await asyncio.sleep(at_s)
    with stage.pause_load():
        await stage.run_for(lasts_s, "pausing the load")


async def _run_step(
    stage: TrialContext,
    step: Sequence[ScheduledFault],
    earlier: Sequence[asyncio.Task[None]],
    then: Then,
) -> None:
    """Inject faults that begin and end together."""
    first = step[0]
    faults = [scheduled.fault for scheduled in step]
    change = stage.plan.change
    await asyncio.sleep(first.at_s)
    if earlier:
        await asyncio.wait(earlier)
    async with AsyncExitStack() as stack:
        if first.is_permanent:
            await stage.inject_permanently(*faults)
            description = first.fault.sentence
        else:
            description = await stack.enter_async_context(
                stage.inject(*faults, trigger=first.trigger)
            )
        for fault in faults:
            await then(fault)
        if first.after_detection:
            await stage.wait_until_noticed()
        if change is not None and not change.is_first and stage.plan.faults[0] in step:
            await stage.change_members(change)
        await stage.run_for(first.lasts_s, description)
