"""Carries out a trial's plan: the load, and each fault at its time."""

import asyncio
from collections.abc import Awaitable, Callable, Container, Sequence
from contextlib import nullcontext
from typing import Final

from chaos.clusters.proxies.toxiproxy.api import task_group
from chaos.experiments.trial.context import Traffic, TrialContext
from chaos.experiments.trial.plan import TrialPlan
from chaos.faults.plans import Cut, Disturbed, FaultPlan, Scheduled
from chaos.workloads.write_once import Once

Then = Callable[[FaultPlan], Awaitable[None]]

_COUNT_INTERVAL_S: Final = 0.5
_NEWEST: Final = slice(-8, None)
_OLDEST: Final = slice(24)
"""Of the keys that are written once, these are followed through a move."""


async def _nothing(_: FaultPlan) -> None:
    """Nothing is done."""


def traffics_of(plan: TrialPlan) -> list[Traffic]:
    """A plan's load, with new workloads."""
    return [
        Traffic(
            workload=flow.make(), rate_hz=flow.rate_hz, at_random=flow.at_random, seed=flow.seed
        )
        for flow in plan.load
    ]


async def play(stage: TrialContext, *, then: Then = _nothing) -> None:
    """Carry out a trial that has no script. `then` is awaited after each fault has begun."""
    plan = stage.plan
    traffics = traffics_of(plan)
    once = [each.workload for each in traffics if isinstance(each.workload, Once)]
    async with stage.load(*traffics), task_group() as beside:
        counting = beside.create_task(_keep_counting(stage, once))
        await stage.last(plan.calm_s, "all is well")
        if plan.change is not None:
            await _count(stage, once, _OLDEST)
            if plan.change.is_first:
                await stage.change(plan.change)
        begun_s, in_turn = stage.clock_s(), asyncio.Lock()
        async with task_group() as group:
            for each in plan.faults:
                group.create_task(_break(stage, each, begun_s, in_turn, then))
        if plan.change is not None:
            await stage.moved()
            await _count(stage, once, _OLDEST)
        if plan.faults:
            await stage.last(plan.after_s, "all is mended")
        counting.cancel()


async def _keep_counting(stage: TrialContext, once: Sequence[Once]) -> None:
    """Count the copies of keys that were just acknowledged, and of old keys while they move."""
    while once:
        await asyncio.sleep(_COUNT_INTERVAL_S)
        counted = {copies.place for copies in stage.copies}
        await _count(stage, once, _NEWEST, but=counted)
        if len({"ordered", "moved"} & {mark.name for mark in stage.marks}) == 1:
            await _count(stage, once, _OLDEST)


async def _count(
    stage: TrialContext, once: Sequence[Once], which: slice, *, but: Container[tuple[str, str]] = ()
) -> None:
    for each in once:
        keys = [key for key in each.acknowledged[which] if (each.bucket, key) not in but]
        await asyncio.gather(*(stage.count_copies(each.mode, each.bucket, key) for key in keys))


async def _break(
    stage: TrialContext, each: Scheduled, begun_s: float, in_turn: asyncio.Lock, then: Then
) -> None:
    """Break something at its time, and mend it."""
    await asyncio.sleep(max(0.0, begun_s + each.at_s - stage.clock_s()))
    is_of_links, change = isinstance(each.fault, Cut | Disturbed), stage.plan.change
    # A node may take longer to start than was planned for; the next fault of one waits for it.
    async with nullcontext() if is_of_links else in_turn, stage.broken(each.fault) as said:
        await then(each.fault)
        if each.once_known:
            await stage.noticed()
        if change is not None and not change.is_first and each is stage.plan.faults[0]:
            await stage.change(change)
        await stage.last(each.lasts_s, said)
