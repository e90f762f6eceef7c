"""Creates a redis-py connection pool for one database of one server."""

from collections.abc import Mapping
from ssl import SSLContext
from typing import Any

from redis.asyncio.connection import Connection, ConnectionPool

from dynamo.core.ids import Address


def create_redis_pool(
    address: Address, database: int, tls: SSLContext | None, login: tuple[str, str]
) -> ConnectionPool:
    """Create a pool whose connections have no socket timeout, and decode replies to `str`."""
    return ConnectionPool(
        host=address.host,
        port=address.port,
        db=database,
        protocol=2,
        decode_responses=True,
        driver_info=None,
        socket_timeout=None,
        max_connections=1000,
        connection_class=_Connection,
        tls=tls,
        username=login[0],
        password=login[1],
    )


class _Connection(Connection):
    """Uses a given TLS context. redis-py makes one for each connection, which takes 30 ms."""

    def __init__(self, *, tls: SSLContext | None, **options: Any) -> None:  # noqa: ANN401
        super().__init__(**options)
        self._tls = tls

    def _connection_arguments(self) -> Mapping[str, object]:
        return {"host": self.host, "port": self.port, "ssl": self._tls}
