"""Makes Redis clients switch to other nodes as the cluster changes, as a Sentinel does.

Clients differ in what makes them move. Jedis and go-redis listen for `+switch-master`, and
node-redis for `+sdown` and `-sdown`. redis-py, ioredis and Lettuce ask again only after a lost
connection, never after an error. So a node notifies its subscribers of every change, and closes its
connections when it is cut off.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Final

from dynamo.api.api import Api
from dynamo.core.ids import Address, Bucket, NodeId
from dynamo.features.redis.server.commands import sentinel, subscriptions
from dynamo.features.redis.server.connection import RedisConnection

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 0.5

REPEAT_LOOKS: Final = 6
"""How many periodic checks after a change its Sentinel events are sent a second time.

Jedis follows the latest message of any Sentinel, and a node that is being cut off may announce
itself as master just before it notices the network split. The other nodes' repeated events then
correct that.
"""


class SentinelFailover:
    """Watches which nodes accept clients, and notifies or disconnects this node's clients."""

    def __init__(self, api: Api, connections: Callable[[], Iterable[RedisConnection]]) -> None:
        self._readiness = api.readiness
        self._connections = connections
        self._timer: asyncio.TimerHandle | None = None
        self._nodes: dict[NodeId, Address] = {}
        self._nodes_before: dict[NodeId, Address] = {}
        self._checks_since_change = 0
        self._lacking_quorum: set[Bucket] = set()  # databases without a quorum at the last check
        self._disconnected_databases: set[Bucket] = set()
        api.readiness.on_withdrawal.append(self._announce_master)

    def start(self) -> None:
        """Check now, and then every `CHECK_INTERVAL_S`."""
        self._timer = asyncio.get_running_loop().call_later(CHECK_INTERVAL_S, self.start)
        self._announce_master()
        self._disconnect_clients()

    def stop(self) -> None:
        """Stop the periodic check."""
        if self._timer is not None:
            self._timer.cancel()

    def _announce_master(self) -> None:
        self._checks_since_change += 1
        if (nodes := self._readiness.redis_nodes()) != self._nodes:
            self._nodes_before = self._nodes
            self._nodes = nodes
            self._checks_since_change = 0
        if self._checks_since_change not in (0, REPEAT_LOOKS):
            return
        for connection in self._connections():
            if not (client := connection.client).subscriptions:
                continue
            if nodes:
                sentinel.send_failover_events(client, self._nodes_before or nodes, nodes)
            elif not subscriptions.is_used_for_pubsub(client):
                connection.close_gracefully()

    def _disconnect_clients(self) -> None:
        """Disconnect the clients of each database that this node cannot serve well.

        A database must be in `ReadinessCheck.databases_to_redirect` at two checks in a row.
        """
        lacking = self._readiness.databases_to_redirect()
        given_up = lacking & self._lacking_quorum
        self._lacking_quorum = lacking
        new = given_up - self._disconnected_databases
        self._disconnected_databases = given_up
        if not new:
            return
        log.warning(
            "disconnecting Redis clients because this node is lagging or cannot reach enough"
            " replicas"
        )
        for connection in self._connections():
            client = connection.client
            if client.database in new and not subscriptions.is_used_for_pubsub(client):
                connection.close_gracefully()
