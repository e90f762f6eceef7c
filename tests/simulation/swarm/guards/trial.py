"""One world of guards: what happens if a rule by which a node protects itself fires on many nodes.

Its clients use the ports of the nodes, and know only what the manual promises (`clients.py`).
"""

import asyncio
from collections import Counter
from dataclasses import replace

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.cluster.lag import PROBATION_S_MAX
from dynamo.features.redis.api.databases import DATABASES
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.full_disks import BAD_DISK_ERRORS
from tests.simulation.support.scenario import in_world
from tests.simulation.support.service import SETTLED_S
from tests.simulation.swarm.engine.result import Result
from tests.simulation.swarm.guards.clients import CLIENTS, SLOPPY_DATABASE, TYPES
from tests.simulation.swarm.guards.triggers import Triggers

QUEUED_BYTES_MAX = 2**18
"""The queue of a disk that hangs is full within seconds."""

OPTIONS = WorldOptions(
    partitions=16,
    weather=LatencyProfile(spike_share=0),
    cluster=ClusterConfig(bucket_types=TYPES),
    settings=replace(
        WorldOptions().settings,
        queued_bytes_max=QUEUED_BYTES_MAX,
        object_bytes_max=QUEUED_BYTES_MAX,
        siblings_bytes_max=QUEUED_BYTES_MAX,
    ),
)


def run_plan(seed, plan, *, keep_all=False, read_s=None):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    options = replace(OPTIONS, nodes=plan.nodes, seeds=plan.nodes, keep_all=keep_all, read_s=read_s)
    return in_world(seed, options, lambda world: _run(world, plan), excused=BAD_DISK_ERRORS)


async def _run(world, plan):
    world.trace.note_readable_event(str(plan))
    await _build(world, plan)
    triggers = Triggers(world, plan)
    clients = [kind(world, plan, triggers) for kind in CLIENTS]
    with application(world):
        for client in clients:
            await client.prepare()
        faults = asyncio.create_task(triggers.run())
        await asyncio.gather(faults, *(client.run(faults.done) for client in clients))
        await world.heal_all()
        await until(lambda: _is_repaired(world), within_s=PROBATION_S_MAX + 60, every_s=1)
        await asyncio.sleep(SETTLED_S)
        for client in clients:
            await client.judge()
    violations = [violation for client in clients for violation in client.violations]
    return Result.of(
        world,
        violations=violations or world.stalls.broken_rules(),
        seen=sum((client.counts for client in clients), Counter([f"trigger {plan.trigger}"])),
        troubles=len(plan.victims),
    )


async def _build(world, plan):
    serve_clients(world)
    await world.start_all()
    for _ in range(plan.gateways):
        await world.start(world.add_machine(weight=0))
    await world.wait_until_healthy()
    database, sloppy = DATABASES[SLOPPY_DATABASE], {"sloppy_quorum": True}
    await world.call("n1", lambda node: node.bucket_properties.change(database, sloppy))
    await asyncio.sleep(SETTLED_S)


def _is_repaired(world):
    """Whether no hint waits, no rebuild goes on, and no probation either."""
    return not any(
        node.stores.hints.hint_count or node.stores.rebuild.source_count_left or node.view.lagging
        for node in world.running_nodes()
    )
