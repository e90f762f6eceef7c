"""Runs clients of a bucket with the default policy through faults, and checks each key's history.

A key gets only a few writes in a round, so that a later write seldom hides a mistake. Some keys are
used again in the next round, when all replicas have their earlier values.
"""

import asyncio

from tests.simulation.swarm.causal import faults
from tests.simulation.swarm.causal.clients import (
    BUCKET,
    BUCKET_PATH,
    MIXES,
    OVERWRITING_MIXES,
    TTL_S,
    Client,
    record_reply,
)
from tests.simulation.swarm.causal.history import KeyHistory, Read
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.engine.workload import Workload
from tests.simulation.swarm.parts import operations, regions

QUORUMS = ("", "", "r=1&w=1&dw=1", "w=1&dw=1", "r=1", "w=all")
ROUTES = ("plain", "versions", "bulk")
EXPECTED_STATUSES = (0, 200, 204, 300, 404, 412, 503)

LEAD_S = 0.3
STARTS_S = ((LEAD_S - 0.02, LEAD_S), (0, 2 * LEAD_S), (0, 4.5), (0, 4.5))
"""When the clients of a key start. The first range makes the fault meet requests in flight."""

PAUSES_S = (0, 0, 0.002, 0.05, 0.5)
REUSED_SHARE = 0.4
COMMON_SKEW_MS_MAX = 1500


class DefaultPolicy(Workload):
    """Each client draws one of the `quorums`, and each request one of the `routes`.

    Attributes:
        keys: how many are in use in each round.
        mixes, quorums, routes: if empty, the seed draws a few.
        skew_ms: each node's clock is ahead by up to this much.
        session_share: the fraction of clients that send session tokens.
        retry_share: the fraction of clients that send idempotency keys, and lose some responses.
        long_type_share: the fraction of values whose content type has over 255 bytes.
    """

    name = BUCKET
    lead_s = LEAD_S
    keys = 60
    mixes = quorums = routes = ()
    n_val = OneOf(3, 3, 3, 4, 5)
    skew_ms = OneOf(0, 50, 1500, 1500, 60_000)
    session_share = retry_share = long_type_share = OneOf(0, 0, 0.5)

    async def set_up(self):
        site = self.site
        rng = self.rng
        self.mixes = self.mixes or (rng.choice(OVERWRITING_MIXES), *rng.sample(MIXES, 5))
        self.quorums = self.quorums or rng.sample(QUORUMS, 2)
        self.routes = self.routes or rng.choices(ROUTES, k=3)
        self._worlds = [self.world, *site.regions]
        self._ports = {world: HttpPorts(world) for world in self._worlds}
        self._keys = []
        await site.set_properties(self.bucket, {"n_val": min(self.n_val, len(self.world.names))})
        self._skew_clocks()
        await site.wait_until_repaired()
        for key in [self._new_key() for _ in range(int(self.keys * REUSED_SHARE))]:
            client = self._new_client(key)
            await (client.overwrite() if key.mix in OVERWRITING_MIXES else client.update())
        await self._settle()

    def _skew_clocks(self):
        """The first round begins before the nodes have corrected their cluster time."""
        for world in self._worlds:  # TTLs require most clocks to agree
            outliers = self.rng.sample(world.names, (len(world.names) - 1) // 2)
            for name in world.names:
                limit_ms = (
                    self.skew_ms if name in outliers else min(self.skew_ms, COMMON_SKEW_MS_MAX)
                )
                world.set_clock(name, self.rng.randint(0, limit_ms))

    async def run(self):
        keys = self.rng.sample(self._keys, int(self.keys * REUSED_SHARE))
        keys += [self._new_key() for _ in range(self.keys - len(keys))]
        async with asyncio.TaskGroup() as tasks:
            for key in keys:
                start_s = self.rng.uniform(*self.rng.choice(STARTS_S))
                for _ in range(self.rng.randint(1, 3)):
                    tasks.create_task(self._use(key, start_s))

    async def finish_round(self):
        await self._settle()
        await asyncio.sleep(TTL_S)
        for key in [] if self.site.violations else self._keys:
            for world in self._worlds:
                await self._check(key, self.rng.choice(world.names))

    def choose_node(self, rng, worlds):
        world = rng.choice(worlds)
        return rng.choice(self.site.entry_nodes if world is self.world else world.names)

    async def ask(self, node, method, path, headers=None, body=b""):
        [ports] = (ports for world, ports in self._ports.items() if node in world.machines)
        reply = await ports.ask(node, method, path, headers, body)
        self.site.note(f"{method} {path} at {node}: {reply.status}")
        # A retry is rejected if an earlier attempt may be the reason why its condition fails.
        is_rejected_retry = reply.status == 409 and (headers or {}).get("X-Dynamo-Attempt", 1) > 1
        if reply.status not in EXPECTED_STATUSES and not is_rejected_retry:
            self.report("rejected", path, f"{method} at {node}: {reply.status} {reply.body!r:.300}")
        return reply

    def _new_key(self):
        self._keys.append(key := KeyHistory(f"k{len(self._keys)}", self.rng.choice(self.mixes)))
        return key

    def _new_client(self, key):
        """Half of the keys are written in both regions, if there are two."""
        worlds = self._worlds[:1] if int(key.name[1:]) % 2 else self._worlds
        return Client(self, key, self.site.new_rng("client"), worlds)

    async def _use(self, key, start_s):
        client = self._new_client(key)
        await asyncio.sleep(start_s)
        for _ in range(self.rng.randint(1, 3)):
            await asyncio.sleep(self.rng.uniform(0, self.rng.choice(PAUSES_S)))
            await getattr(client, self.rng.choice(key.mix.split()))()

    async def _settle(self):
        await self.site.wait_until_repaired()
        for key in self._keys:
            for write in key.writes:
                if write.settled_s > self.site.now_s():
                    faults.classify(write, self.site)
                    self.count(f"{write.step} {write.outcome.value}")
                    self.count("retried writes", len(write.nodes) > 1)

    async def _check(self, key, node):
        final = Read(step="final read", nodes=[node], began_s=self.site.now_s(), is_calm=True)
        reply = await self.ask(node, "GET", f"{BUCKET_PATH}/keys/{key.name}/versions?r=all&pr=all")
        final.ended_s = self.site.now_s()
        if record_reply(final, reply, is_json=True):
            self.site.violations += key.violations(final)
            self.count("keys with siblings", final.has_conflict)
        else:
            self.report("final read", key.name, reply.failure)


PROFILE = Profile(
    nodes=(3, 3, 4, 5, 5, 6),
    configurations=Choice((regions.Regions,), counts=(0, 0, 0, 0, 0, 0, 1)),
    workloads=Choice((DefaultPolicy,)),
    faults=Choice(tuple(faults.FAULTS.values()), counts=(0, *[1] * 12)),
    operations=Choice(
        (operations.Join, operations.ChangeWeights, operations.Upgrade.using(weight=2)), (0, 1)
    ),
    rounds=(2,),
)
