"""Does what a trial's plan says: the load, and the faults in their time."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext

from chaos.model.faults import Cut, Disturbed, FaultPlan, Scheduled
from chaos.toxiproxy.api import together
from chaos.trial.plan import Flow
from chaos.trial.stage import Stage, Traffic

Then = Callable[[FaultPlan], Awaitable[None]]


async def _nothing(_: FaultPlan) -> None:
    """Nothing is done."""


async def play(stage: Stage, *, then: Then = _nothing) -> None:
    """Do a trial that has no script.

    Args:
        stage: where.
        then: done after each fault has begun, before its time counts.
    """
    plan = stage.plan
    async with stage.load(*map(_traffic, plan.load)):
        await stage.last(plan.calm_s, "all is well")
        begun_s, in_turn = stage.clock_s(), asyncio.Lock()
        async with together() as group:
            for each in plan.faults:
                group.create_task(_break(stage, each, begun_s, in_turn, then))
        if plan.change is not None:
            await stage.moved()
        if plan.faults:
            await stage.last(plan.after_s, "all is mended")


def _traffic(flow: Flow) -> Traffic:
    return Traffic(
        workload=flow.make(),
        rate_hz=flow.rate_hz,
        at_random=flow.at_random,
    )


async def _break(
    stage: Stage, each: Scheduled, begun_s: float, in_turn: asyncio.Lock, then: Then
) -> None:
    """Break something at its time, and mend it."""
    await asyncio.sleep(max(0.0, begun_s + each.at_s - stage.clock_s()))
    is_of_links = isinstance(each.fault, Cut | Disturbed)
    # A node may take longer to start than was planned for; the next fault of one waits for it.
    async with nullcontext() if is_of_links else in_turn, stage.broken(each.fault) as said:
        await then(each.fault)
        if each.once_known:
            await stage.noticed()
        if stage.plan.change is not None and each is stage.plan.faults[0]:
            await stage.change(stage.plan.change)
        await stage.last(each.lasts_s, said)
