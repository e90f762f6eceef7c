"""Tests the path from the client to the node, by delivering requests late and twice.

`abandoned.py`, `deadlines.py`, `forwarded.py` and `resent.py` list the invariants.
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack

from chaos.simulation.application import CLIENT, application
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.trial import Result
from tests.simulation.swarm.late.abandoned import HttpWrite, PythonWrite, RedisWrite
from tests.simulation.swarm.late.deadlines import run_delayed_writes
from tests.simulation.swarm.late.forwarded import freeze_coordinator
from tests.simulation.swarm.late.keys import BUCKET_TYPES
from tests.simulation.swarm.late.resent import ResentWrite

WRITES_PER_CLIENT = 4
STRAGGLERS_S_MAX = 3.0
"""Short, so that tombstones are collected soon, but longer than the shortest freezes."""


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    options = WorldOptions(
        nodes=plan.nodes,
        seeds=plan.nodes,
        partitions=8,
        weather=LatencyProfile(spike_s=0.02),
        cluster=ClusterConfig(bucket_types=BUCKET_TYPES, stragglers_s_max=STRAGGLERS_S_MAX),
        keep_all=keep_all,
    )
    return in_world(seed, options, lambda world: _run(world, plan))


async def _run(world, plan):
    world.trace.note_readable_event(str(plan))
    serve_clients(world)
    await world.start_all()
    await asyncio.sleep(1)
    abandoned = []
    resent = [
        ResentWrite(world, f"resent{number}", sends_keys=plan.sends_keys)
        for number in range(plan.resent_writes)
    ]
    with application(world):
        for number, outage in enumerate(plan.outages):
            abandoned += await _abandon_writes(world, f"outage{number}", *outage)
        for number, duration_s in enumerate(plan.coordinator_freezes_s):
            abandoned += await freeze_coordinator(world, f"forwarded{number}", duration_s)
        await asyncio.gather(*(write.run() for write in resent))
        await asyncio.gather(*(write.check() for write in abandoned))
        abandoned += await run_delayed_writes(world, plan.clock_skews_ms)
    seen = Counter(f"resent across {write.event}" for write in resent)
    seen += Counter(f"abandoned {write}" for write in abandoned)
    return Result(
        violations=[violation for write in abandoned + resent for violation in write.violations],
        digest=world.trace.digest(),
        trace=str(world.trace),
        seen=seen + world.sum_counters(),
        troubles=len(plan.outages) + len(plan.coordinator_freezes_s),
        callbacks=world.loop.callbacks_run,
        virtual_s=world.loop.time(),
    )


async def _abandon_writes(world, name, outage, duration_s):
    node = world.rng(name).choice(world.names)
    clients = (PythonWrite, HttpWrite, RedisWrite) if outage == "freeze" else (PythonWrite,)
    writes = [
        client(world, f"{name}-{number}")
        for number, client in enumerate(clients * WRITES_PER_CLIENT)
    ]
    async with AsyncExitStack() as stack:
        await asyncio.gather(*(write.prepare(node, stack) for write in writes))
        world.trace.note_readable_event(f"{outage} of {node} for {duration_s} s")
        if outage == "freeze":
            world.pause(node)
            world.loop.call_later(duration_s, world.resume, node)
        else:
            peers = [peer for peer in world.names if peer != node and outage == "node network"]
            for host in (CLIENT, *peers):
                world.network.cut(host, node, Cut.STALL)
                world.network.cut(node, host, Cut.STALL)
            world.loop.call_later(duration_s, world.network.heal_all)
        await asyncio.gather(asyncio.sleep(duration_s + 2), *(write.send() for write in writes))
    await world.wait_until_healthy()
    return writes
