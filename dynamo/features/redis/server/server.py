"""The Redis port of a node: listens, and gives each client a `RedisConnection`."""

import asyncio
from typing import Final

from dynamo.api.api import Api
from dynamo.core.support.metrics import CounterMetric, Gauge
from dynamo.core.users.permissions import Permission
from dynamo.features.redis.server.commands.command import ConnectionTotals
from dynamo.features.redis.server.commands.table import COMMANDS
from dynamo.features.redis.server.connection import ConnectionRegistry, RedisConnection
from dynamo.features.redis.server.failover import SentinelFailover
from dynamo.net.listener import Listener, MakeListener
from dynamo.net.ports import redis_port

_DATA_PERMISSIONS: Final = {Permission.GET, Permission.PUT, Permission.DELETE, Permission.SCRIPT}
_DATA_COMMANDS: Final = {
    command.name
    for command in COMMANDS
    if _DATA_PERMISSIONS.intersection(command.needs or ())
    and not command.name.startswith("script|")
}


class RespServer:
    """Serves one node to Redis clients.

    Attributes:
        totals: counters over all its connections.
    """

    def __init__(
        self, api: Api, clients: ConnectionRegistry, backlog: int, listener: MakeListener = Listener
    ) -> None:
        """Create the server on the running event loop; `start` begins to listen.

        Args:
            api: what is served.
            clients: the connections of all front ends. Their owner closes them, not this server.
            backlog: the most connections that wait to be accepted.
            listener: creates the listening socket; the simulation replaces it.
        """
        self.totals = totals = ConnectionTotals(started_s=asyncio.get_running_loop().time())
        self._failover = SentinelFailover(
            api,
            lambda: [
                connection for connection in clients.open if isinstance(connection, RedisConnection)
            ],
        )
        self._freezes = api.freezes
        self._port = redis_port(api.config)
        self._listener = listener(lambda: RedisConnection(api, clients, totals), backlog, api.tls)
        api.admin.statistics.add(
            [
                Gauge(
                    "redis_connections", "open Redis client connections", lambda: totals.open_count
                ),
                CounterMetric(
                    "redis_commands",
                    "commands received from Redis clients",
                    lambda: totals.commands,
                ),
                CounterMetric(
                    "redis_data_commands",
                    "Redis commands that read, write or delete keys",
                    self._count_data_commands,
                ),
                *totals.errors.metrics(),
                Gauge(
                    "subscriber_backlog_bytes",
                    "size of the messages that subscribers have not read yet",
                    lambda: totals.mailboxes.size_bytes,
                ),
                CounterMetric(
                    "slow_subscribers_closed",
                    "subscribers disconnected because their message backlog was too large",
                    lambda: totals.mailboxes.closed,
                ),
            ]
        )

    def _count_data_commands(self) -> int:
        usages = self.totals.activity.usage
        return sum(usage.calls for name, usage in usages.items() if name in _DATA_COMMANDS)

    @property
    def port(self) -> int:
        """The port that is listened on."""
        port: int = self._listener.sockets[0].getsockname()[1]
        return port

    async def start(self) -> None:
        """Listen on the Redis port, and start the periodic failover check.

        Raises:
            StartupError: the address cannot be listened on.
        """
        try:
            await self._listener.open(self._port.address)
        except OSError as error:
            raise self._port.explain_listen_error(error) from error
        self._freezes.add_port(self._listener)
        self._failover.start()

    async def stop(self) -> None:
        """Take no more connections."""
        self._failover.stop()
        await self._listener.close()
        self._freezes.remove_port(self._listener)
