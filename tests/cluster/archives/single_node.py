"""The one-node cluster that writes or opens an archive. It has no peers to connect to."""

from contextlib import asynccontextmanager

import aiohttp

from tests.cluster.archives.sample import Connection, open_session
from tests.support.processes import START_S_MAX, eventually
from tests.support.releases import Node

CLUSTER_SETTINGS = """
[cluster]
partitions = 16
bucket_defaults = { n_val = 1 }
type_defaults = { n_val = 1 }
"""


class SingleNode(Node):
    """A node with its data in `home / "n1"`. It uses three ports, starting at `base_port`."""

    def __init__(self, home, base_port, *, has_redis=True, **settings):
        super().__init__(home, base_port, 0, count=1)
        self._redis_port = base_port + 2
        if has_redis:
            settings["redis_port"] = self._redis_port
        lines = "".join(f"{name} = {str(value).lower()}\n" for name, value in settings.items())
        self.settings.write_text(self.settings.read_text() + lines + CLUSTER_SETTINGS)

    @asynccontextmanager
    async def running(self, program):
        """Start the node, and yield a `Connection` once it serves requests."""

        async def is_serving():
            assert self.process.returncode is None, self.log.read_text()
            try:
                async with session.get("/buckets/probe/keys/missing") as response:
                    return response.status == 404
            except aiohttp.ClientConnectionError:
                return False

        await self.start(program)
        try:
            async with open_session(self.url) as session:
                await eventually(is_serving, within_s=START_S_MAX, what="the node serves requests")
                yield Connection(session, self._redis_port)
        finally:
            await self.stop()
