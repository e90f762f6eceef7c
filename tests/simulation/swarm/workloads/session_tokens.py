"""Clients that send session tokens, and read with `r=1` through any node.

Each client overwrites its own key with increasing numbers, and reads the keys of all clients.

stale     A read is at least as recent as every version that its session has written or read.
replaced  An overwrite replaces the earlier writes of its session, even during a partition.
"""

from collections import defaultdict

from tests.simulation.swarm.engine.guarantees import Needs
from tests.simulation.swarm.engine.workload import Workload


class SessionTokens(Workload):
    name = "session-tokens"
    pause_s = 0.4

    async def set_up(self):
        self._tokens = defaultdict(lambda: "new")
        self._acknowledged = set()
        self._newest_known = defaultdict(int)

    async def step(self, client):
        if self.rng.random() < 0.5:
            await self._write(client, f"k{client}")
        await self._read(client, f"k{self.rng.choice((client, self.rng.randrange(self.clients)))}")

    async def _write(self, client, key):
        number = self.new_number()
        response = await self._send_in_session(client, "PUT", key, body={"value": str(number)})
        if not response.failure:
            self._acknowledged.add(number)
            self._newest_known[client, key] = number

    async def _read(self, client, key):
        # The read fails if the session's version is only on nodes that it cannot reach.
        response = await self._send_in_session(client, "GET", key, "?r=1", needs=Needs.ALL_NODES)
        if response.failure:
            return
        shown = set(map(int, response.values))
        known = self._newest_known[client, key]
        # A write with an unknown outcome can take effect late, or be lost after it was read.
        certain = shown & self._acknowledged
        if shown == certain and max(shown, default=0) < known:
            self.report("stale", key, f"client {client} read {sorted(shown)} after {known}")
        elif len(certain) > 1:
            self.report("replaced", key, f"client {client} read the siblings {sorted(shown)}")
        self._newest_known[client, key] = max([known, *certain])

    async def _send_in_session(self, client, method, key, query="", **request):
        headers = {"X-Dynamo-Session": self._tokens[client]}
        path = f"keys/{key}/versions{query}"
        response = await self.http(method, path, keys=[key], headers=headers, **request)
        self._tokens[client] = response.headers.get("x-dynamo-session", self._tokens[client])
        return response
