"""The cluster of a simulation, as its application and its operator see it."""

import asyncio
from itertools import count

from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.world import until
from dynamo import Client
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.ids import Key
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.copies import primaries
from tests.simulation.support.upgrades import install, levels
from tests.simulation.swarm.onset.trial import wait_for_recovery

BUCKET = "updates"
CONSISTENT = "exact"
CLIENTS_PER_NODE = 2
OLD_LEVEL = 13
EVERY_REPLICA = RequestOptions(r="all", pr="all")


class Site:
    """One cluster, and the clients that its application's processes use.

    Attributes:
        clients: each Python client with the nodes that it knows.
        stopped: the nodes that are down or paused.
    """

    def __init__(self, world, plan):
        self.world = world
        self.worlds = {world.options.prefix: world}
        self.clients = []
        self.stopped = set()
        self.n_val = 3
        self.now_s = world.loop.time
        self.new_number = count(1).__next__
        self._plan = plan

    @property
    def is_at_old_level(self):
        return min(levels(self.world), default=OLD_LEVEL) <= OLD_LEVEL

    async def start(self):
        world = self.world
        serve_clients(world)
        if self._plan.starts_at_level_13:
            for machine in world.machines.values():
                machine.level_max = LEVEL_MIN
            await world.start_all()
            for name in world.names:
                await install(world, name, LEVEL_MAX)
        else:
            await world.start_all()
        rng = world.rng("clocks")
        for name in rng.sample(world.names, (len(world.names) - 1) // 2):
            world.set_clock(name, rng.randint(-self._plan.skew_ms, self._plan.skew_ms))
        await self.settle()

    async def open_clients(self, stack):
        """Most clients know one node, so that their side of a partition is known."""
        names = self.world.names
        for known in [*([name] for name in names * CLIENTS_PER_NODE), names]:
            client = await stack.enter_async_context(Client([*map(url, known)]))
            self.clients.append((client, known))

    async def raise_n_val(self):
        client, _ = self.clients[0]
        self.n_val = 5
        await client.bucket(BUCKET).set_properties({"n_val": self.n_val})

    def primaries(self, key):
        node = next(self.world.running_nodes())
        return primaries(node, _full_key(key), 3 if key.is_consistent else self.n_val)

    async def read_all_replicas(self, node, key):
        """The key's siblings. Unlike a response, they have the exact time of their expiry."""
        options = RequestOptions() if key.is_consistent else EVERY_REPLICA

        async def read(api):
            return await api.objects.get(_full_key(key), options, RequestScope(10.0))

        return [value for _, value in (await self.world.ask(node, read)).values]

    async def settle(self):
        """Wait until every write has reached all its replicas."""
        await until(lambda: not self.world.describe_unfinished_moves(), within_s=120, every_s=0.1)
        for _ in range(2):  # a write may be in progress until the nodes have reconnected
            await asyncio.sleep(1)
            await wait_for_recovery(self.world)


def _full_key(key):
    return Key(key.bucket_type.encode(), BUCKET.encode(), key.name.encode())
