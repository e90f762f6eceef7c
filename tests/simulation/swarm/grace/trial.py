"""Stalls links and nodes for less than the grace period, which may cost only latency."""

import asyncio
from collections import Counter, defaultdict
from dataclasses import replace
from itertools import permutations

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.features.redis.api.databases import DATABASES
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.trial import Result
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.grace.clients import WORKLOADS, LargeValues, SequentialClient
from tests.simulation.swarm.onset.trial import wait_for_recovery
from tests.simulation.swarm.onset.workloads import SLOPPY_DATABASE

BUCKET_TYPES = {
    "plain": {"allow_mult": False},
    "siblings": {"allow_mult": True},
    "sets": {"datatype": "set"},
}
STALL_S = (0.15, 0.9)
RECOVERY_S = 0.7
LEAD_S = 0.05
"""Clients start up to this long before a stall, so that it also meets requests in flight."""

CLIENTS_PER_WORKLOAD = 3


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    bucket_types = {name: given | _quorums(plan) for name, given in BUCKET_TYPES.items()}
    options = WorldOptions(
        nodes=plan.nodes,
        seeds=plan.nodes,
        shared=plan.machines,
        partitions=16,
        weather=LatencyProfile(spike_s=0.02),
        cluster=ClusterConfig(bucket_types=bucket_types, quorum_unit="node"),
        keep_all=keep_all,
    )
    if not plan.has_grace:
        options = replace(options, settings=replace(options.settings, primary_grace_s=0))
    return in_world(seed, options, lambda world: _run(world, plan))


def _quorums(plan):
    return {"n_val": plan.n, "r": plan.r, "w": plan.w, "sloppy_quorum": True}


async def _run(world, plan):
    world.trace.note_readable_event(str(plan))
    await world.start_all()
    database = DATABASES[SLOPPY_DATABASE]
    await world.call("n1", lambda node: node.bucket_properties.change(database, _quorums(plan)))
    await asyncio.sleep(2)
    await world.wait_until_healthy()
    ports, clients = HttpPorts(world), []
    for number, stall in enumerate(plan.stalls):
        new_clients = [*_create_clients(world, ports, plan, number)]
        await _run_round(world, world.rng(f"round/{number}"), stall, new_clients)
        clients += new_clients
    await wait_for_recovery(world)
    await asyncio.gather(*(client.send("get") for client in clients))
    seen = Counter(f"brief stall: {stall}" for stall in plan.stalls)
    seen.update(f"sequential {type(client.workload).__name__}" for client in clients)
    return Result(
        violations=[violation for client in clients for violation in client.violations()],
        digest=world.trace.digest(),
        trace=str(world.trace),
        seen=seen + world.sum_counters(),
        troubles=len(plan.stalls),
        callbacks=world.loop.callbacks_run,
        virtual_s=world.loop.time(),
    )


def _create_clients(world, ports, plan, round_number):
    for kind in WORKLOADS:
        for number in range(CLIENTS_PER_WORKLOAD):
            workload = kind(world, ports, f"{kind.__name__}{round_number}-{number}", plan.n)
            if kind is LargeValues:
                workload.value_bytes = plan.value_bytes
            yield SequentialClient(world, workload)


async def _run_round(world, rng, stall, clients):
    await asyncio.gather(*(client.prepare() for client in clients))
    await asyncio.sleep(RECOVERY_S)
    duration_s = rng.uniform(*STALL_S)
    async with asyncio.TaskGroup() as tasks:
        for client in clients:
            tasks.create_task(client.run(rng.uniform(0, LEAD_S + rng.choice((0, duration_s)))))
        await asyncio.sleep(LEAD_S)
        await _stall(world, rng, stall, duration_s)


def _choose_victims(world, rng):
    """Choose the nodes of up to half of the machines, rounded up."""
    machines = defaultdict(list)
    for name in world.names:
        machines[world.node(name).config.machine or name].append(name)
    count = rng.randint(1, (len(machines) + 1) // 2)
    return [name for names in rng.sample([*machines.values()], count) for name in names]


async def _stall(world, rng, stall, duration_s):
    victims = _choose_victims(world, rng)
    is_stalled = {
        "pause": lambda _source, _target: False,
        "partition": lambda source, target: (source in victims) != (target in victims),
        "isolate": lambda source, target: source in victims or target in victims,
        "inbound": lambda source, target: source not in victims and target in victims,
        "outbound": lambda source, target: source in victims and target not in victims,
        "random_links": lambda _source, _target: rng.random() < 0.3,
    }[stall]
    paused = victims if stall == "pause" else ()
    world.trace.note_readable_event(f"stall of {duration_s:.3f} s: {stall} {victims}")
    for link in permutations(world.names, 2):
        if is_stalled(*link):
            world.network.cut(*link, Cut.STALL)
    for name in paused:
        world.pause(name)
    await asyncio.sleep(duration_s)
    for name in paused:
        world.resume(name)
    world.network.heal_all()
