"""Clients that retry their writes, during faults that end within the retry window.

In a consistent bucket, all attempts of a write are recorded as one call, which ends with the last
response. That history must be linearizable (`conditions/register.py`). It is not if a write visibly
takes effect twice, takes effect after its response, or reports the wrong result.
"""

import asyncio

from dynamo.core.ids import Key
from tests.simulation.swarm.conditions.consistent_keys import ConsistentKey
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.engine.workload import Workload
from tests.simulation.swarm.parts import configurations, faults, operations
from tests.simulation.swarm.retries.ordinary_keys import SCENARIOS, TTL_S, OrdinaryKey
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
CLIENTS_PER_KEY = 3
STEPS_PER_CLIENT = 4


class RetriedWrites(Workload):
    """Uses new keys in each round.

    Attributes:
        mishap_share: the fraction of attempts that are delayed, abandoned or lose their response.
        reuses_lanes: idempotency keys share their second half, as in the Python client.
        sends_keys: false makes the clients resend writes without the retry headers.
    """

    name = "retried-writes"
    bucket_type = "consistent"
    lead_s = 0.05
    mishap_share = OneOf(0.1, 0.4, 0.6)
    reuses_lanes = OneOf(False, True)
    sends_keys = True

    async def set_up(self):
        self._ports = RetryingPorts(self.world, self, self)
        self._attempts = []
        self._consistent = []
        self._ordinary = []

    def create_task(self, attempt):
        """Start an attempt, which may outlive its write."""
        self._attempts.append(task := self.site.in_background(attempt))
        return task

    async def prepare_round(self):
        number = self.new_number()
        self._new = [OrdinaryKey(self.world, self._ports, *each, number) for each in SCENARIOS]
        self._ordinary += self._new
        await asyncio.gather(*(key.prepare(HttpPorts(self.world)) for key in self._new))

    async def run(self):
        clients = list(map(self._use_ordinary_key, self._new))
        for mix in self.rng.sample(MIXES, 4):
            name = Key(*self.bucket, b"c%d_" % len(self._consistent))
            key = ConsistentKey(self.world, self._ports, name, mix, TTLS_S, [], lambda *_: None)
            self._consistent.append(key)
            clients += [self._use_consistent_key(key) for _ in range(CLIENTS_PER_KEY)]
        await asyncio.gather(*clients)

    async def finish_round(self):
        await asyncio.gather(*self._attempts)

    async def check(self):
        await asyncio.sleep(2 * TTL_S)
        await asyncio.gather(*(key.check() for key in self._ordinary))
        for key in self._consistent:
            await key.read_at_last()
            key.judge(CLOCK_ERROR_S)
            self.site.seen += key.counts
        self.site.seen += self._ports.counts
        for checker in (self._ports, *self._consistent, *self._ordinary):
            self.site.violations += checker.violations

    async def _use_ordinary_key(self, key):
        await self._think()
        await key.run()

    async def _use_consistent_key(self, key):
        for _ in range(STEPS_PER_CLIENT):
            await self._think()
            await key.ask(self.rng.choice(self.world.names))

    async def _think(self):
        await asyncio.sleep(self.rng.uniform(0, self.rng.choice((self.lead_s, self.lead_s, 1.5))))


FAULTS = (
    *(
        fault.using(scopes=("node",), duration_s=OneOf(0.05, 0.3, 1.5, 2.5, 5.0))
        for fault in (faults.Kill, faults.PowerOff, faults.Pause, faults.BrokenLink)
    ),
    faults.OneWayLink.using(duration_s=OneOf(0.05, 0.5, 2.5)),
    faults.Partition.using(scopes=("minority",), duration_s=OneOf(0.3, 1.5, 5.0), weight=1),
    faults.Kill.using(name="restart", scopes=("node", "two nodes"), duration_s=0),
    faults.Blackout.using(duration_s=0),
)

PROFILE = Profile(
    nodes=(3, 4, 5, 5),
    configurations=Choice((configurations.ColdCaches,), counts=(0, 0, 0, 1)),
    workloads=Choice((RetriedWrites,)),
    faults=Choice(FAULTS, counts=(0, 1, 1, 1, 1)),
    operations=Choice((operations.Join, operations.ChangeWeights), counts=(0, 0, 0, 1)),
    rounds=(3,),
)
