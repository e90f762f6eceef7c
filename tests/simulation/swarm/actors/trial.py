"""Draws and runs a sequence of restarts, with writes after each one.

This is not a profile of the runner, whose supervisor would restart the nodes that must refuse to
run on a cloned or rolled-back disk.
"""

import asyncio
import random
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from unittest.mock import patch

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.cluster.lineage import Lineage
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.actors.dots import DotChecker
from tests.simulation.swarm.actors.events import EVENTS, Operator
from tests.simulation.swarm.engine.result import Result


@dataclass(frozen=True, slots=True, kw_only=True)
class ActorPlan:
    """One simulation.

    Attributes:
        detects_rollbacks: false disables the lineage check, which would otherwise reject most old
            disks before they can present a ticket.
    """

    events: tuple[str, ...]
    nodes: int = 4
    detects_rollbacks: bool = False


def draw(seed):
    """The plan for a seed."""
    rng = random.Random(f"{seed}/actors")
    return ActorPlan(
        events=tuple(rng.choices(("restart", *rng.sample(EVENTS, 4)), k=5)),
        nodes=rng.choice((4, 4, 5)),
        detects_rollbacks=rng.random() < 0.3,
    )


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    options = WorldOptions(
        nodes=plan.nodes,
        seeds=plan.nodes,
        partitions=8,
        weather=LatencyProfile(spike_s=0.02),
        keep_all=keep_all,
    )
    with ExitStack() as stack:
        checker = stack.enter_context(DotChecker(has_deletes=False).watching())
        if not plan.detects_rollbacks:
            for method in ("is_behind", "lacks_process_start"):
                stack.enter_context(patch.object(Lineage, method, lambda *_: False))
        result = in_world(seed, options, lambda world: _run(world, plan))
    return checker.add_to(result)


async def _run(world, plan):
    world.trace.note_readable_event(str(plan))
    await world.start_all()
    await asyncio.sleep(1)
    operator, rng = Operator(world), world.rng("victims")
    await operator.write()
    for event in plan.events:
        name = rng.choice(world.names)
        world.trace.note_readable_event(f"{event} of {name}")
        await getattr(operator, event)(name)
        await operator.write()
    return Result.of(
        world,
        violations=operator.violations,
        seen=Counter(f"actor event: {event}" for event in plan.events) + world.sum_counters(),
        troubles=len(plan.events),
    )
