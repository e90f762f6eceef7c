"""Runs clients of a bucket with the default policy through faults, and checks each key's history.

A key gets only a few writes in a round, so that a later write seldom hides a mistake. Some keys are
used again in the next round, when all replicas have their earlier values.
"""

import asyncio
from collections import Counter
from dataclasses import replace

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from tests.simulation.regions.globe import LINK_PORT
from tests.simulation.support.checks import Violation
from tests.simulation.support.scenario import in_world
from tests.simulation.support.upgrades import upgrade
from tests.simulation.swarm.causal.clients import TTL_S, Client, record_reply
from tests.simulation.swarm.causal.faults import Faults
from tests.simulation.swarm.causal.history import KeyHistory, Read
from tests.simulation.swarm.causal.plans import OVERWRITING_MIXES, Round
from tests.simulation.swarm.causal.site import BUCKET_PATH, Site
from tests.simulation.swarm.cluster.trial import Result
from tests.simulation.swarm.ordering.events import ClusterEvents

LEAD_S = 0.3
"""The fault begins this long after the round."""

STARTS_S = ((LEAD_S - 0.02, LEAD_S), (0, 2 * LEAD_S), (0, 4.5), (0, 4.5))
"""When the clients of a key start. The first range makes the fault meet requests in flight."""

PAUSES_S = (0, 0, 0.002, 0.05, 0.5)
REUSED_SHARE = 0.4


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    options = WorldOptions(
        nodes=plan.nodes,
        seeds=plan.nodes,
        prefix="eu" if plan.has_regions else "n",
        partitions=8,
        weather=LatencyProfile(spike_s=0.02),
        keep_all=keep_all,
    )
    if plan.has_regions:
        options = replace(options, settings=replace(options.settings, link_port=LINK_PORT))
    return in_world(seed, options, lambda world: _Trial(world, seed, plan).run())


class _Trial:
    def __init__(self, world, seed, plan):
        self._world = world
        self._plan = plan
        self._site = Site(world, seed, plan)
        self._faults = Faults(self._site)
        self._events = ClusterEvents(world)
        self._rng = world.rng("trial")
        self._keys = []
        self._violations = []
        self._seen = Counter()

    async def run(self):
        world = self._world
        world.trace.note_readable_event(str(self._plan))
        await self._site.start()
        await self._write_first_values()
        for planned in self._plan.rounds:
            await self._run_round(planned)
            if self._violations:
                break
        return Result(
            violations=self._violations + self._site.violations,
            digest=world.trace.digest(),
            trace=str(world.trace),
            seen=self._seen + world.sum_counters(),
            troubles=len(self._plan.rounds),
            callbacks=world.loop.callbacks_run,
            virtual_s=world.loop.time(),
        )

    def _new_key(self):
        key = KeyHistory(f"k{len(self._keys)}", self._rng.choice(self._plan.mixes))
        self._keys.append(key)
        return key

    def _new_client(self, key):
        """Half of the keys are written in both regions, if there are two."""
        regions = list(self._site.worlds)
        if int(key.name[1:]) % 2:
            regions = regions[:1]
        rng = self._world.rng(f"client {self._rng.random()}")
        return Client(self._site, self._plan, key, rng, regions)

    async def _write_first_values(self):
        keys = [self._new_key() for _ in range(int(self._plan.keys * REUSED_SHARE))]
        for key in keys:
            client = self._new_client(key)
            await (client.overwrite() if key.mix in OVERWRITING_MIXES else client.update())
        await self._settle(Round())

    async def _run_round(self, planned):
        self._seen.update(f"causal: {name}" for name in (planned.fault, planned.event) if name)
        keys = self._rng.sample(self._keys, int(self._plan.keys * REUSED_SHARE))
        keys += [self._new_key() for _ in range(self._plan.keys - len(keys))]
        async with asyncio.TaskGroup() as tasks:
            for key in keys:
                start_s = self._rng.uniform(*self._rng.choice(STARTS_S))
                for _ in range(self._rng.randint(1, 3)):
                    tasks.create_task(self._use(key, start_s))
            if planned.event:
                await self._begin_event(tasks, planned.event)
            await asyncio.sleep(LEAD_S)
            await getattr(self._faults, planned.fault)()
        await self._settle(planned)
        await asyncio.sleep(TTL_S)
        for key in self._keys:
            await self._check(key)

    async def _begin_event(self, tasks, event):
        """Start an operator's action while the cluster is healthy. The fault may interrupt it."""
        if event == "join":
            await self._world.start(self._world.add_machine())
        elif event == "move":
            tasks.create_task(self._events.move())
            await asyncio.sleep(LEAD_S)
        else:
            for world in self._site.worlds.values():
                await asyncio.sleep(LEAD_S)
                await upgrade(world, self._rng.choice(world.names))

    async def _use(self, key, start_s):
        client = self._new_client(key)
        await asyncio.sleep(start_s)
        for _ in range(self._rng.randint(1, 3)):
            await asyncio.sleep(self._rng.uniform(0, self._rng.choice(PAUSES_S)))
            await getattr(client, self._rng.choice(key.mix.split()))()

    async def _settle(self, planned):
        await until(lambda: not self._world.describe_unfinished_moves(), within_s=120, every_s=0.1)
        await self._site.settle()
        for key in self._keys:
            for write in key.writes:
                if write.settled_s > self._site.now_s():
                    self._faults.classify(write, planned.fault)
                    self._seen[f"causal: {write.step} {write.outcome.value}"] += 1
                    self._seen["causal: retried writes"] += len(write.nodes) > 1

    async def _check(self, key):
        path = f"{BUCKET_PATH}/keys/{key.name}/versions?r=all&pr=all"
        for world in self._site.worlds.values():
            node = self._rng.choice(world.names)
            final = Read(step="final read", nodes=[node], began_s=self._site.now_s(), is_calm=True)
            reply = await self._site.ask(node, "GET", path)
            final.ended_s = self._site.now_s()
            if record_reply(final, reply, is_json=True):
                self._violations += key.violations(final)
                self._seen["causal: keys with siblings"] += final.has_conflict
            else:
                violation = Violation(rule="final read", key=key.name, text=reply.failure)
                self._violations.append(violation)
