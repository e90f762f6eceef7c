"""Runs retrying clients through a series of faults, and checks both retry guarantees.

In a consistent bucket, all attempts of a write are recorded as one call, which ends with the last
response. That history must be linearizable (`conditions/register.py`). It is not if a write visibly
takes effect twice, takes effect after its response, or reports the wrong result.
"""

import asyncio
from collections import Counter

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.trial import Result
from tests.simulation.swarm.conditions.consistent_keys import CONSISTENT, ConsistentKey
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.onset.trial import wait_for_recovery
from tests.simulation.swarm.retries.faults import Faults
from tests.simulation.swarm.retries.ordinary_keys import SCENARIOS, SIBLINGS, TTL_S, OrdinaryKey
from tests.simulation.swarm.retries.ports import RetryingPorts

MIXES = (
    "swap",
    "create create delete get",
    "swap stale remove create",
    "create overwrite overwrite delete get",
    "lease lease touch get remove",
    "create swap overwrite bulk_put bulk_delete",
)
"""Bulk writes have no idempotency key, but must preserve the record of other writes."""

TTLS_S = (0.05, 0.4)
CLOCK_ERROR_S = 0.01
CLIENTS_PER_KEY, STEPS_PER_CLIENT = 3, 4
LEAD_S = 0.05
"""Clients start up to this long before a fault, so that it meets requests in flight."""


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    options = WorldOptions(
        nodes=plan.nodes,
        seeds=plan.nodes,
        partitions=16,
        weather=LatencyProfile(spike_s=0.02),
        cluster=ClusterConfig(bucket_types={**SIBLINGS, CONSISTENT: {"consistent": True}}),
        keep_all=keep_all,
    )
    return in_world(seed, options, lambda world: _Trial(world, plan).run())


class _Trial:
    def __init__(self, world, plan):
        self._world, self._plan, self._rng = world, plan, world.rng("rounds")
        self._consistent, self._ordinary = [], []

    async def run(self):
        world, plan, faults = self._world, self._plan, Faults(self._world)
        world.trace.note_readable_event(str(plan))
        await world.start_all()
        async with asyncio.TaskGroup() as attempts:
            ports = RetryingPorts(world, plan, attempts)
            for number, fault in enumerate(plan.faults):
                await self._run_round(ports, number, getattr(faults, fault))
                await world.wait_until_healthy()
        await asyncio.sleep(2 * TTL_S)
        await wait_for_recovery(world)
        seen = ports.counts + Counter(f"retries during {fault}" for fault in plan.faults)
        await asyncio.gather(*(key.check() for key in self._ordinary))
        for key in self._consistent:
            await key.read_at_last()
            key.judge(CLOCK_ERROR_S)
            seen += key.counts
        checkers = (ports, *self._consistent, *self._ordinary)
        return Result(
            violations=[violation for checker in checkers for violation in checker.violations],
            digest=world.trace.digest(),
            trace=str(world.trace),
            seen=seen + world.sum_counters(),
            troubles=len(plan.faults),
            callbacks=world.loop.callbacks_run,
            virtual_s=world.loop.time(),
        )

    async def _run_round(self, ports, number, fault):
        world, reliable_ports = self._world, HttpPorts(self._world)
        ordinary = [OrdinaryKey(world, ports, *scenario, number) for scenario in SCENARIOS]
        self._ordinary += ordinary
        await asyncio.gather(*(key.prepare(reliable_ports) for key in ordinary))
        async with asyncio.TaskGroup() as clients:
            for key in ordinary:
                clients.create_task(self._use_ordinary_key(key))
            for mix in self._rng.sample(MIXES, 4):
                name = Key(CONSISTENT.encode(), b"b", b"c%d_" % len(self._consistent))
                key = ConsistentKey(world, ports, name, mix, TTLS_S, [], lambda *_: None)
                self._consistent.append(key)
                for _ in range(CLIENTS_PER_KEY):
                    clients.create_task(self._use_consistent_key(key))
            await asyncio.sleep(LEAD_S)
            await fault()

    async def _use_ordinary_key(self, key):
        await self._think()
        await key.run()

    async def _use_consistent_key(self, key):
        for _ in range(STEPS_PER_CLIENT):
            await self._think()
            await key.ask(self._rng.choice(self._world.names))

    async def _think(self):
        await asyncio.sleep(self._rng.uniform(0, self._rng.choice((LEAD_S, LEAD_S, 1.5))))
