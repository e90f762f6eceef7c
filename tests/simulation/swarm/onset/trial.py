"""Runs a healthy cluster into one fault, with requests before, during and after it."""

import asyncio
from collections import Counter
from dataclasses import replace

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.features.redis.api.databases import DATABASES
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.trial import BAD_DISK_ERRORS, Result
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.onset.faults import Fault
from tests.simulation.swarm.onset.forwards import ForwardLog
from tests.simulation.swarm.onset.hint_requests import HintRequestLog
from tests.simulation.swarm.onset.invariants import Invariants
from tests.simulation.swarm.onset.workloads import BUCKET_TYPES, SLOPPY_DATABASE, WORKLOADS, Session

BEFORE_S, AFTER_S = 0.6, 2.0
EARLY_INSTANCES, LATER_INSTANCES = 2, 3
"""How many instances of each workload start before the fault begins, and after."""

REQUESTS_PER_CLIENT, THINK_S_MAX = 4, 0.4
RECOVERY_S_MAX = 300

OPTIONS = WorldOptions(
    partitions=16,
    weather=LatencyProfile(spike_share=0),
    cluster=ClusterConfig(bucket_types=BUCKET_TYPES),
)


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    options = replace(
        OPTIONS, nodes=plan.nodes, seeds=plan.nodes, clocks_ms=plan.skew_ms, keep_all=keep_all
    )
    if not plan.hedges:
        options = replace(options, settings=replace(options.settings, hedge_delay_s=0))
    excused = BAD_DISK_ERRORS if plan.fault == "fill_disk" else ()
    forwards = ForwardLog()
    hint_requests = HintRequestLog()
    with forwards.installed(), hint_requests.installed():
        return in_world(
            seed, options, lambda world: _run(world, plan, forwards, hint_requests), excused=excused
        )


async def _run(world, plan, forwards, hint_requests):
    world.trace.note_readable_event(str(plan))
    await world.start_all()
    database, sloppy = DATABASES[SLOPPY_DATABASE], {"sloppy_quorum": True}
    await world.call("n1", lambda node: node.bucket_properties.change(database, sloppy))
    await asyncio.sleep(2)
    fault = Fault(world, plan)
    workloads = await _run_workloads(world, plan, fault)
    await wait_for_recovery(world)
    invariants = Invariants(plan, fault, forwards, hint_requests)
    for workload in workloads:
        invariants.check_availability(workload)
        await workload.send(fault.entry_nodes[0], "get")
        invariants.check_safety(workload)
    counters = world.sum_counters()
    invariants.check_hints(counters["hints_stored"])
    return Result(
        violations=invariants.violations,
        digest=world.trace.digest(),
        trace=str(world.trace),
        seen=invariants.counts + counters + Counter([f"onset of {plan.fault}"]),
        troubles=1,
        callbacks=world.loop.callbacks_run,
        virtual_s=world.loop.time(),
    )


async def _run_workloads(world, plan, fault):
    rng, ports, workloads = world.rng("workloads"), HttpPorts(world), []

    async def run_client(workload, nodes, start_s, verb):
        await asyncio.sleep(start_s)
        for _ in range(REQUESTS_PER_CLIENT):
            await workload.send(rng.choice(nodes), verb)
            await asyncio.sleep(rng.uniform(0, THINK_S_MAX))
            verb = rng.choice(workload.verbs)

    async with asyncio.TaskGroup() as clients:
        for kind in WORKLOADS:
            for number in range(EARLY_INSTANCES + LATER_INSTANCES):
                workloads.append(workload := kind(world, ports, f"{kind.__name__}{number}"))
                if number < EARLY_INSTANCES:
                    first_s = rng.uniform(0, BEFORE_S)
                    second_s = BEFORE_S + rng.uniform(-0.008, 0.008)  # races with the fault
                else:
                    first_s = second_s = BEFORE_S + rng.uniform(0, plan.duration_s + AFTER_S)
                nodes = fault.entry_nodes
                if kind is Session:  # it could not read its writes from across a partition
                    nodes = sorted(fault.responsive_from(rng.choice(nodes)))
                else:
                    verb = rng.choice(kind.verbs)
                    clients.create_task(run_client(workload, nodes, second_s, verb))
                clients.create_task(run_client(workload, nodes, first_s, "put"))
        await asyncio.sleep(BEFORE_S)
        await fault.run()
    return workloads


async def wait_for_recovery(world):
    await world.restart_exited_nodes()
    await world.wait_until_healthy()
    await until(
        lambda: not any(node.stores.hints.hint_count for node in world.running_nodes()),
        within_s=RECOVERY_S_MAX,
        every_s=0.5,
    )
