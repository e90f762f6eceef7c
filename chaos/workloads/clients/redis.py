"""A Redis client built on redis-py's connections. The same client is used for every store.

Each command goes to one specific node and is never resent, so the reply always comes from that
node.
"""

import asyncio
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, cast

from chaos.clusters.local.packages import has_redis
from dynamo.core.ids import Address
from dynamo.credentials import NO_LOGIN, CredentialOptions, find_credentials, read_login_file

if has_redis():  # without redis-py, a simulated run can still have HTTP clients
    from redis.asyncio.connection import ConnectionPool
    from redis.exceptions import RedisError, ResponseError

    from chaos.workloads.clients.redis_pool import create_redis_pool

MASTER_NAME: Final = "chaos"

SENTINEL_S_MAX: Final = 0.3
"""How long a client waits for one Sentinel before it asks the next."""

_WAIT_MS: Final = 500
_UNKNOWN: Final = re.compile("ERR outcome unknown|OOM .*may still take effect")
_DEPOSED: Final = ("READONLY", "NOREPLICAS")

Word = str | int


class CommandError(Exception):
    """An error reply, or no reply. If `definite`, the command certainly had no effect."""

    def __init__(self, text: str, *, definite: bool) -> None:
        super().__init__(text)
        self.definite = definite


@dataclass(frozen=True, slots=True, kw_only=True)
class RedisServers:
    """A client's configuration for reaching the servers.

    Attributes:
        addresses: the address of each node.
        sentinels: the nodes that it asks for the master, in this order.
        announced: the nodes, by the port that Sentinels announce for them.
        replicas_min: the client follows each write with a WAIT for this many replicas; 0 for none.
        login: the credentials for a secured cluster.
    """

    addresses: Mapping[str, Address] = field(default_factory=dict)
    sentinels: Sequence[str] = ()
    announced: Mapping[int, str] = field(default_factory=dict)
    replicas_min: int = 0
    login: CredentialOptions = field(default_factory=lambda: NO_LOGIN)


class LabRedisClient:
    """A Redis client with connections to all nodes. It caches the master until that node fails."""

    def __init__(self, servers: RedisServers, timeout_s: float) -> None:
        self._servers = servers
        self._timeout_s = timeout_s
        self._pools: dict[tuple[str, int], ConnectionPool] = {}
        self._sentinels = list(servers.sentinels)
        self._master = ""
        self._tls = find_credentials(**servers.login).tls if "ca_file" in servers.login else None
        file = servers.login.get("login_file")
        self._login = read_login_file(file) if file else ("", "")
        self._search: asyncio.Task[None] | None = None

    async def aclose(self) -> None:
        """Close all connections."""
        if self._search is not None:
            self._search.cancel()
            await asyncio.wait([self._search])
        for pool in self._pools.values():
            with suppress(RedisError):
                await pool.disconnect()

    async def master(self, *, anew: bool = False) -> str:
        """The master according to the Sentinels, or the last known master if none replies."""
        if anew:
            self._doubt(self._master)
        if self._search is None:
            self._search = asyncio.create_task(self._ask_sentinels())
        await asyncio.shield(self._search)
        return self._master or self._sentinels[0]

    async def _ask_sentinels(self) -> None:
        for sentinel in tuple(self._sentinels):
            with suppress(CommandError):
                words = ("SENTINEL", "get-master-addr-by-name", MASTER_NAME)
                (named,) = await self._exchange(sentinel, 0, [words], SENTINEL_S_MAX)
                self._master = self._servers.announced[int(cast("list[str]", named)[1])]
                return
            self._sentinels.append(self._sentinels.pop(0))

    async def ask(self, node: str, database: int, *words: Word, is_write: bool = False) -> object:
        """Send a command. Returns a string, number, None or list, or raises `CommandError`."""
        needed = self._servers.replicas_min if is_write else 0
        commands = [words, ("WAIT", needed, _WAIT_MS)] if needed else [words]
        try:
            reply, *replicas = await self._exchange(node, database, commands, self._timeout_s)
        except CommandError as error:
            if not isinstance(error.__cause__, ResponseError) or str(error).startswith(_DEPOSED):
                self._doubt(node)
            raise
        if reply is not None and needed and cast("int", replicas[0]) < needed:
            self._doubt(node)
            raise CommandError(f"write reached only {replicas[0]} replicas", definite=False)
        return reply

    async def transact(self, node: str, database: int, commands: Sequence[Sequence[Word]]) -> None:
        """Send the commands in a MULTI. Raises `CommandError` unless all of them succeed."""
        lines = [("MULTI",), *commands, ("EXEC",)]
        *_, replies = await self._exchange(node, database, lines, self._timeout_s)
        results = cast("list[object]", replies)
        if errors := [_error_text(result) for result in results if isinstance(result, RedisError)]:
            is_refused = len(errors) == len(results) and not any(map(_UNKNOWN.match, errors))
            raise CommandError(errors[0], definite=is_refused)

    def _doubt(self, node: str) -> None:
        """Make the next command query the Sentinels again."""
        if self._search is not None and self._search.done() and self._master in (node, ""):
            self._search = None

    async def _exchange(
        self, node: str, database: int, commands: Sequence[Sequence[Word]], timeout_s: float
    ) -> list[object]:
        pool = self._pool(node, database)
        connection = None
        replies: list[object] = []
        try:
            async with asyncio.timeout(timeout_s):
                connection = await pool.get_connection()  # type: ignore[no-untyped-call]
                await connection.send_packed_command(connection.pack_commands(commands))
                while len(replies) < len(commands):
                    replies.append(await connection.read_response())
                return replies
        except (RedisError, OSError) as error:
            text = _error_text(error)
            is_refused = isinstance(error, ResponseError) and not _UNKNOWN.match(text)
            is_refused &= commands[len(replies)][0] != "WAIT"  # that does not undo its write
            if connection is not None and len(commands) > 1:  # a reply may still be in flight
                await connection.disconnect(nowait=True)
            raise CommandError(text, definite=connection is None or is_refused) from error
        finally:
            if connection is not None:
                await pool.release(connection)

    def _pool(self, node: str, database: int) -> "ConnectionPool":
        if (node, database) not in self._pools:
            address = self._servers.addresses[node]
            self._pools[node, database] = create_redis_pool(
                address, database, self._tls, self._login
            )
        return self._pools[node, database]


def _error_text(error: Exception) -> str:
    """The message, with the error code that redis-py removes from some messages."""
    text = str(error) or "timed out waiting for a reply"
    code = getattr(error, "status_code", None)
    return f"{code} {text}" if code and not text.startswith(code) else text
