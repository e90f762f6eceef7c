"""Runs one simulation of long outages, with or without regions, from startup to the final checks.

Applications use the Redis port while `Outages` injects faults. Afterwards, the regions catch up
with each other, or the replicas of a single cluster converge, and each application checks its
invariants. The checks rely only on the replies to clients and the guarantees in the manual, not on
the store's implementation.
"""

import asyncio
from collections import Counter
from dataclasses import replace
from itertools import permutations

from chaos.simulation.world import until
from dynamo.errors import DynamoError
from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.regions.globe import Globe, options_of, redis
from tests.simulation.support.chunks import lasting_wrong_chunks
from tests.simulation.support.copies import convergence_problems
from tests.simulation.support.scenario import in_world
from tests.simulation.support.service import SETTLED_S
from tests.simulation.swarm.cluster.trial import BAD_DISK_ERRORS, Result
from tests.simulation.swarm.outages.caches import Cache
from tests.simulation.swarm.outages.counters import Counters
from tests.simulation.swarm.outages.deliveries import Deliveries
from tests.simulation.swarm.outages.flushes import DATABASE as FLUSHED
from tests.simulation.swarm.outages.flushes import Flushes
from tests.simulation.swarm.outages.history import History
from tests.simulation.swarm.outages.limiters import Claims, Limiter
from tests.simulation.swarm.outages.outages import Outages
from tests.simulation.swarm.outages.sessions import Renewals, Sessions

APPLICATIONS = {
    "limiter": Limiter,
    "claims": Claims,
    "sessions": Sessions,
    "renewals": Renewals,
    "counters": Counters,
    "deliveries": Deliveries,
    "flushes": Flushes,
}

LOOSE = {"sloppy_quorum": True, "r": 1, "w": 1, "dw": 1}
"""As the manual has it for a cache."""

RECOVERED_S_MAX = 120.0


def run_plan(seed, plan, *, keep_all=False, read_s=None):
    """Run the world of a plan, as `cluster.trial.run_plan`."""
    options = options_of(plan.stragglers_s_max, nodes=plan.nodes["eu"])
    options = replace(options, keep_all=keep_all, read_s=read_s)
    excused = BAD_DISK_ERRORS if plan.disk_bytes else ()
    return in_world(seed, options, lambda world: _run(world, seed, plan), excused=excused)


async def _run(world, seed, plan):
    globe = Globe(world, seed)
    world.trace.note_readable_event(str(plan))
    await _build(globe, world, plan)
    history = History(globe, plan)
    outages = asyncio.create_task(Outages(history).run())
    kinds = [APPLICATIONS[name] for name in plan.applications] + [Cache] * bool(plan.disk_bytes)
    applications = [kind(history, outages.done) for kind in kinds]
    await asyncio.gather(outages, *(one.run() for one in applications))
    await _recover(history, [redis(key) for one in applications for key in one.keys])
    for application in applications:
        await application.judge()
    services = [one.service for one in globe.worlds.values()]
    broken = [each for one in services for each in one.broken_rules(has_spikes=False)]
    broken += await lasting_wrong_chunks(*globe.worlds.values())
    broken += [each for one in globe.worlds.values() for each in one.stalls.broken_rules()]
    return Result(
        violations=history.violations + broken,
        digest=world.trace.digest(),
        trace=str(world.trace),
        seen=sum((one.counts for one in services), Counter(history.counts)),
        troubles=len(plan.outages),
        callbacks=world.loop.callbacks_run,
        virtual_s=world.loop.time(),
    )


async def _build(globe, first, plan):
    if plan.has_regions:
        await asyncio.gather(*(globe.found(name, nodes=n) for name, n in plan.nodes.items()))
        await globe.link(*plan.nodes)
    else:
        globe.worlds["eu"] = first
        await first.start_all()
    for name, world in globe.worlds.items():
        for machine in world.machines.values():
            world.set_clock(machine.name, plan.skews_ms[name])
            machine.disk.bytes_max = plan.disk_bytes or machine.disk.bytes_max
        await _change(world, DATABASES[0], LOOSE if plan.is_loose else {})
        await _change(world, DATABASES[1], {"eviction": plan.eviction} if plan.disk_bytes else {})
    shared = (
        ["0"] + ["1"] * bool(plan.disk_bytes) + [f"{FLUSHED}"] * ("flushes" in plan.applications)
    )
    for bucket in shared if plan.has_regions else ():
        options = {"deletes": "win"} if (plan.deletes, bucket) == ("win", "0") else {}
        await globe.share(
            *plan.nodes, bucket_type="redis", bucket=bucket, claims=plan.claims, **options
        )
    if plan.link_bytes_per_s:
        for one, other in permutations(plan.nodes, 2):
            globe.narrow(one, other, plan.link_bytes_per_s)
    await asyncio.sleep(SETTLED_S)


async def _change(world, bucket, properties):
    if properties:
        await world.call(world.names[0], lambda it: it.bucket_properties.change(bucket, properties))


async def _recover(history, keys):
    """Wait until each site must show everything. No operator helps."""
    globe = history.globe
    try:
        if not history.plan.has_regions:
            world = globe.worlds["eu"]
            await until(
                lambda: not convergence_problems(world, keys, 3),
                within_s=RECOVERED_S_MAX,
                every_s=1,
            )
        for one, other in permutations(globe.worlds, 2):
            await globe.wait(one, other, timeout_s=RECOVERED_S_MAX)
    except (TimeoutError, DynamoError) as error:
        history.broken("recovers", repr(error))
