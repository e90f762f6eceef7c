"""Watches of a key in a default bucket, while clients compete for it with strict conditions.

refused     no watch shows a write that was definitely refused
one winner  at most one write succeeds for each version
converged   every watch ends on the result of a read, which is the last winner until it expires
"""

import asyncio
import json
from collections import Counter

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from tests.simulation.support.checks import Outcome
from tests.simulation.support.one_object import split
from tests.simulation.support.scenario import in_world
from tests.simulation.support.watching import WatchConnection, values_in
from tests.simulation.swarm.conditions.http_ports import HttpPorts

pytestmark = pytest.mark.simulation

BUCKET = "/buckets/b"
KEY = f"{BUCKET}/keys/k"
LAST_TTL_S = 6


class Race:
    def __init__(self, world):
        self.world = world
        self.rng = world.rng("race")
        self.ports = HttpPorts(world)
        self.attempts = 0
        self.refused = set()
        self.winners = {}

    async def compete(self, node, ttl_s=0, found=None):
        """Replace the version that some node shows. Returns the body if that succeeded."""
        found = found or await self.ports.ask(self.rng.choice(self.world.names), "GET", KEY)
        if found.status not in (200, 300, 404):
            return None
        tag = found.headers.get("etag")
        condition = {"If-Match": tag} if tag else {"If-None-Match": "*"}
        self.attempts += 1
        body = f"v{self.attempts}"
        await asyncio.sleep(self.rng.expovariate(100))
        headers = {"Content-Type": "text/plain", **condition}
        reply = await self.ports.ask(node, "PUT", f"{KEY}?ttl_s={ttl_s}", headers, body.encode())
        if reply.status == 204:
            self.winners[body] = tag
            return body
        if reply.outcome is not Outcome.UNKNOWN:
            self.refused.add(body)
        return None

    async def client(self, node, until_s):
        while self.world.loop.time() < until_s:
            await self.compete(node, self.rng.choice([0, 1, 1]))
            await asyncio.sleep(self.rng.choice([0, 0.05, 0.3, 2.5]))

    async def faults(self, until_s):
        while self.world.loop.time() < until_s:
            side = self.rng.sample(self.world.names, self.rng.randint(1, 2))
            split(self.world, side, self.rng.choice(list(Cut)))
            await asyncio.sleep(self.rng.uniform(0.1, 4))
            self.world.network.heal_all()
            await asyncio.sleep(self.rng.uniform(0, 2))

    async def run(self):
        names = self.world.names
        watches = [await WatchConnection.open(name, f"{BUCKET}/watch?key=k") for name in names]

        def last_shown():
            return [watch.history_of("k")[-1] for watch in watches]

        until_s = self.world.loop.time() + 12
        await asyncio.gather(self.faults(until_s), *(self.client(name, until_s) for name in names))
        await asyncio.sleep(15)
        found = await self.ports.ask("n1", "GET", f"{KEY}/versions?r=all")
        assert last_shown() == [values_in(json.loads(found.body))] * len(names), "converged"

        found = await self.ports.ask("n1", "GET", KEY)
        results = await asyncio.gather(*(self.compete(name, LAST_TTL_S, found) for name in names))
        [winner] = filter(None, results)
        await asyncio.sleep(2)
        assert last_shown() == [[winner]] * len(names), "converged"
        await asyncio.sleep(LAST_TTL_S)
        assert last_shown() == [[]] * len(names), "converged"

        events = [event for watch in watches for event in watch.events_of("k")]
        shown = {value for event in events for value in values_in(event)}
        assert self.refused
        assert not shown & self.refused, "refused"
        assert max(Counter(filter(None, self.winners.values())).values(), default=0) <= 1


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(1, 20))]
)
def test_watches_show_no_refused_write_and_end_on_the_winner(seed):
    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        await asyncio.sleep(1)
        with application(world):
            await Race(world).run()

    in_world(seed, WorldOptions(nodes=3 + 2 * (seed % 2), partitions=8), scenario)
