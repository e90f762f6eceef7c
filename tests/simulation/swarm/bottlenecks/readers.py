"""Readers and watches that compete with repair for the slow link."""

import asyncio
from collections import Counter

from dynamo.node.transfers.measured_link import CLIENT_WHOLE_BYTES_MIN
from tests.simulation.swarm.conditions.http_ports import bucket_path_of, path_of
from tests.support.http_client import PLAIN

PAUSE_S = 0.1


class Readers:
    """Clients of the slow node that read or watch keys of which it has no copy.

    Attributes:
        outcomes: how many replies had each HTTP status.
    """

    def __init__(self, world, ports, node, keys, plan):
        self.outcomes = Counter()
        self._world = world
        self._ports = ports
        self._node = node
        self._keys = keys
        self._plan = plan

    @property
    def unqueued_bytes(self):
        """The size of the values read so far, if they are too small to wait for a link."""
        size_bytes = self._plan.read_bytes
        return self.outcomes[200] * size_bytes if size_bytes <= CLIENT_WHOLE_BYTES_MIN else 0

    async def create_keys(self, entry_node):
        for key in self._keys:
            value = self._world.rng("readers").randbytes(self._plan.read_bytes)
            reply = await self._ports.ask(entry_node, "PUT", path_of(key), PLAIN, value)
            assert not reply.failure, reply.failure

    async def run(self, is_done):
        """A watch never completes its reply, so it reconnects whenever the wait for it ends."""
        keys = self._keys
        paths = [path_of(keys[number % len(keys)]) for number in range(self._plan.reader_count)]
        if self._plan.has_watch:
            query = "&".join(f"key={key.key.decode()}" for key in keys)
            paths.append(f"{bucket_path_of(keys[0])}/watch?{query}")
        await asyncio.gather(*(self._repeat(path, is_done) for path in paths))

    async def _repeat(self, path, is_done):
        while not is_done.is_set():
            reply = await self._ports.ask(self._node, "GET", path)
            self.outcomes[reply.status] += 1
            await asyncio.sleep(PAUSE_S)
