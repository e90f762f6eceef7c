"""One seed of the swarm of regions: troubles in and between them, and what must hold afterwards.

python -m tests.simulation.swarm --regions --seeds 300
"""

import asyncio
import math
import random
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from itertools import permutations

from chaos.simulation.links import Cut
from chaos.simulation.process import ProcessDied
from chaos.simulation.world import until
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import DynamoError, NotReady
from dynamo.storage.tree_index import state_digest
from tests.simulation.regions.globe import on_globe, options_of
from tests.simulation.support.checks import Violation
from tests.simulation.support.chunks import lasting_wrong_chunks
from tests.simulation.support.reshaping import change_membership
from tests.simulation.swarm.cluster.trial import Result
from tests.simulation.swarm.regions.channels import ChannelClients
from tests.simulation.swarm.regions.clients import MARKER, Clients

BETWEEN = ("cut", "cut_some", "pause")
"""Troubles in which no request may fail or wait."""

WITHIN = ("kill", "freeze", "split", "wipe", "grow", "shrink", "add_region", "lose_region")

TROUBLE_S = 40.0
SETTLED_S_MAX = 150.0


class Troubles:
    """Breaks regions and their links, one trouble at a time of each of two processes."""

    def __init__(self, globe, rng, clients, claims):
        self.members = [*globe.worlds]
        self.seen = Counter()
        self._globe, self._rng, self._clients, self._claims = globe, rng, clients, claims
        self._troubled = set()

    async def run(self, kinds, until_s):
        while kinds and self._globe.loop.time() < until_s:
            await asyncio.sleep(self._rng.uniform(0, 4))
            kind, (one, other) = self._rng.choice(kinds), self._rng.sample(self.members * 2, 2)
            with suppress(DynamoError, ProcessDied):
                if await getattr(self, kind)(one, other) is not False:
                    self.seen[f"trouble {kind}"] += 1

    async def _last(self):
        await asyncio.sleep(self._rng.choice((0.5, 3, 12, 25)) * self._rng.uniform(0.5, 1))

    def _machine(self, region):
        return self._rng.choice(self._globe.worlds[region].names)

    async def cut(self, one, other):
        if one == other:
            return False
        self._globe.cut(one, other, self._rng.choice([*Cut]), both_ways=self._rng.random() < 0.7)
        await self._last()
        self._globe.heal(one, other)

    async def cut_some(self, one, other):
        """One machine loses the other region, whose messages to the rest still arrive."""
        if one == other:
            return False
        source, mode = self._machine(one), self._rng.choice([*Cut])
        for target in self._globe.worlds[other].names:
            self._globe.network.cut(source, target, mode)
        await self._last()
        self._globe.heal(one, other)

    async def pause(self, _one, other):
        for region in self._rng.sample(self.members, len(self.members)):
            if region != other:
                await self._globe.turn(region, other, "paused")
                await asyncio.sleep(self._rng.uniform(0, 3))
        await self._last()
        await self._last()
        await self.resume()

    async def resume(self):
        for one, other in permutations(self.members, 2):
            await self._globe.turn(one, other, "linked")

    async def kill(self, one, _other):
        world, name = self._globe.worlds[one], self._machine(one)
        world.crash(name, silent=self._rng.random() < 0.5)
        await self._last()
        await world.start(name)

    async def freeze(self, one, _other):
        world, name = self._globe.worlds[one], self._machine(one)
        world.pause(name)
        await self._last()
        world.resume(name)

    async def split(self, one, _other):
        name, mode, network = self._machine(one), self._rng.choice([*Cut]), self._globe.network
        links = [
            way for peer in self._globe.worlds[one].names for way in ((name, peer), (peer, name))
        ]
        for source, target in links:
            if source != target:
                network.cut(source, target, mode)
        await self._last()
        for link in links:
            network.heal(*link)

    def _is_first(self, *trouble):
        is_first = trouble not in self._troubled
        self._troubled.add(trouble)
        return is_first

    async def wipe(self, one, _other):
        if not self._is_first("loss"):  # two losses may take all copies of a write
            return False
        world, name = self._globe.worlds[one], self._machine(one)
        world.crash(name)
        world.wipe(name)
        await world.start(name)

    async def grow(self, one, _other):
        if not self._is_first("grow", one):
            return False
        world = self._globe.worlds[one]
        name = world.add_machine()
        self._globe.spread()
        await world.start(name)

    async def shrink(self, one, _other):
        world = self._globe.worlds[one]
        if len(world.names) < 4 or not self._is_first("shrink", one):
            return False
        await change_membership(world, MembershipChanges(leave=[world.names[1]]), at=world.names[0])

    async def add_region(self, _one, _other):
        if len(self._globe.worlds) > 2 or len(self.members) < 2:
            return False
        await self._globe.found("asia")
        self.members.append("asia")
        await self.share()

    async def share(self):
        """Run the commands that link all members and share among them. They can be repeated."""
        globe, members, claims = self._globe, self.members, self._claims
        await globe.link(*members)
        await globe.share(*members, at=members)
        await globe.share(*members, at=members, bucket_type="redis", bucket="0", claims=claims)

    async def lose_region(self, _one, _other):
        """The others remove it. It runs on, and may be reached again."""
        globe, asked_s = self._globe, self._globe.loop.time()
        if "us" not in self.members or not self._is_first("loss"):
            return False
        lags_ms = [one.lag_ms for one in (await globe.status("us")).regions]
        # A region that is still being filled is no place for the writes of the lost one.
        is_known = None not in lags_ms and lags_ms
        self._clients.sure_until_s["us"] = asked_s - max(lags_ms) / 1000 if is_known else -math.inf
        self.members.remove("us")
        for region in self.members:
            globe.cut(region, "us")
        await self._last()
        await self.remove_lost()
        for region in self.members:
            globe.heal(region, "us")

    async def remove_lost(self):
        for region in self.members if "us" not in self.members else ():
            states = {one.name: one.state for one in (await self._globe.status(region)).regions}
            if states.get("us", "removed") != "removed":
                await self._globe.turn(region, "us", "removed")
                await asyncio.sleep(self._rng.uniform(0, 5))


def shared_states(world):
    """What each primary holds of shared keys: by key, the set of its states."""
    states = {}
    for node in world.running_nodes():
        for partition in range(node.ring.partitions):
            for prefix in node.view.regions.region_config.prefixes:
                for key, state in node.stores.objects.keys(partition, prefix, b"", 10_000)[0]:
                    states.setdefault(key, set()).add(state_digest(key, state))
                    if is_dead(state, node.cluster_ms() + 10_000):
                        states[key].add("dead")
    return states


def unsettled(worlds):
    """Why the regions are not yet equal, and free of dead keys."""
    first, *others = map(shared_states, worlds)
    if differing := [
        key for one in others for key in {*first, *one} if first.get(key) != one.get(key)
    ]:
        return f"the regions differ in {sorted(differing)[0]}"
    return next(
        (
            f"{key} stays dead or unequal"
            for key in first
            if first[key] & {"dead"} or len(first[key]) > 1
        ),
        "",
    )


async def _trial(globe, rng):
    claims, names = rng.choice(("eu", "each")), ["eu", "us", "asia"][: rng.choice((2, 2, 3))]
    between = [kind for kind in BETWEEN if rng.random() < 0.6]
    within = [kind for kind in WITHIN if rng.random() < 0.3] if rng.random() < 0.75 else []
    await asyncio.gather(globe.found("eu"), globe.found("us", nodes=rng.choice((3, 4))))
    await globe.link(*names)
    clients = Clients(globe, rng, claims=claims, must_succeed=not within)
    troubles = Troubles(globe, rng, clients, claims)
    for world in globe.worlds.values():
        skew_ms = rng.choice((0, 0, -4000, 4000))
        for name in world.names:
            world.set_clock(name, skew_ms)
    await troubles.share()
    await globe.serving(*names)
    await (channels := ChannelClients(globe, clients.broken)).prepare()
    until_s = globe.loop.time() + TROUBLE_S
    await asyncio.gather(
        troubles.run(between, until_s),
        troubles.run(within, until_s),
        channels.run(until_s),
        *(clients.run(name, until_s) for name in names),
    )
    worlds = await _calm(globe, troubles)
    try:
        await until(lambda: not unsettled(worlds), within_s=SETTLED_S_MAX, every_s=1)
    except TimeoutError:
        clients.broken.append(f"{unsettled(worlds)}; {await globe.status('eu')}")
    for region in troubles.members:
        await clients.judge(region)
    await channels.judge(troubles.members)
    if any(MARKER.encode() in stream for stream in globe.streams):
        clients.broken.append("resident data has crossed the link")
    for world in worlds:
        clients.broken += map(str, world.service.broken_rules() + world.stalls.broken_rules())
        clients.seen += world.service.counts
    clients.broken += map(str, await lasting_wrong_chunks(*worlds))
    counted = sum((world.sum_counters() for world in worlds), Counter())
    collected = {name: counted[name] for name in ("tombstones_collected", "expired_keys_collected")}
    return clients.broken, clients.seen + troubles.seen + Counter(collected), troubles.seen.total()


async def _calm(globe, troubles):
    """End all faults, and finish what operators have begun. Returns the worlds that are left."""
    globe.network.heal_all()
    worlds = [globe.worlds[name] for name in troubles.members]
    for world in worlds:
        await world.end_faults()
        for _ in range(120):  # a node that leaves is switched off meanwhile
            await asyncio.sleep(0.5)
            await world.restart_exited_nodes()
            if not world.describe_disagreements():
                break
        await world.wait_until_healthy()
    await troubles.remove_lost()
    if len(worlds) > 1:
        await globe.link(*troubles.members)
        await troubles.resume()
        try:
            await troubles.share()
        except NotReady:  # its request may have used a connection that the last fault broke
            await troubles.share()
        await globe.serving(*troubles.members)
    return worlds


def run_seed(seed, *, keep_all=False, read_s=None):
    """As `cluster.trial.run_plan`, but the plan is drawn on the way."""
    rng = random.Random(f"{seed}/regions")
    options = options_of(rng.choice((1.0, 2.0)), link_queue_keys_max=rng.choice((4, 100_000)))

    async def story(globe):
        broken, seen, troubles = await _trial(globe, rng)
        return Result(
            violations=[Violation(rule="regions", key="*", text=text) for text in broken],
            digest=globe.trace.digest(),
            trace=str(globe.trace),
            seen=seen,
            troubles=troubles,
            callbacks=0,
            virtual_s=globe.loop.time(),
        )

    return on_globe(story, replace(options, keep_all=keep_all, read_s=read_s), seed=seed)
