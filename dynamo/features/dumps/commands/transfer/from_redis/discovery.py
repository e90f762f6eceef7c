"""Finds out what a URL leads to, and which servers hold its keys.

It may be a master, a replica, any node of a Redis Cluster, or a Sentinel. The comparison after an
import cannot notice keys that these servers lack. So each reason why they may lack data is reported
as a *gap*.
"""

import time
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import msgspec

from dynamo.core.ids import Address
from dynamo.core.reports.wording import pluralize
from dynamo.features.dumps.commands.transfer.from_redis.server import (
    CommandRefused,
    LoginRefused,
    SourceError,
    SourceServer,
)
from dynamo.features.dumps.commands.transfer.from_redis.url import Login, RedisUrl

SLOTS: Final = frozenset(range(16_384))

CATCH_UP_S: Final = 3.0
"""How long a Redis replica may take to reach its master's replication offset."""

_POLL_S: Final = 0.05
_CHAIN_MAX: Final = 8  # the longest chain of replicas that is followed

Info = dict[str, str]


class Shard(NamedTuple):
    """A server to read, and the hash slots whose keys it holds."""

    server: SourceServer
    slots: frozenset[int] = SLOTS


@dataclass
class SourceTopology:
    """The Redis servers that an import reads from, and any problems found with them.

    Attributes:
        name: describes the source in messages.
        gaps: one message for each reason why the shards lack data, such as a lagging replica.
        warnings: each says what could not be checked.
        runs: the `run_id` of each shard, which changes when its server restarts.
    """

    name: str
    shards: list[Shard] = field(default_factory=list)
    gaps: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    runs: list[str | None] = field(default_factory=list)


class _Node(msgspec.Struct, array_like=True):
    """A node in the reply to CLUSTER SLOTS. `host` is empty if the node does not know its own."""

    host: bytes | None
    port: int
    id: bytes = b""


class _SlotRange(msgspec.Struct, array_like=True):
    first: int
    last: int
    master: _Node


class TopologyDiscovery:
    """Examines the source of a URL, and owns the connections to its servers."""

    def __init__(self, url: RedisUrl) -> None:
        self._url = url
        self._servers: dict[tuple[Address | str, Login | None], SourceServer] = {}

    def discover_topology(self) -> SourceTopology:
        """Discover the source's current servers. Raises `SourceError`."""
        first, info = self._enter()
        found = SourceTopology(str(first.address))
        if _mode(info) == "sentinel":
            self._add_master_of_sentinel(found, first)
            return found
        if self._url.master or self._url.sentinel_login:
            found.warnings.append(
                f"{first.address} is not a Sentinel, so the Sentinel options have no effect"
            )
            first = self._server(first.address)
        if _mode(info) == "cluster" or (not info and _has_slots(first)):
            self._add_cluster(found, first)
        else:
            self._add(found, Shard(first), info)
        return found

    def close(self) -> None:
        """Close all connections."""
        for server in self._servers.values():
            server.close()

    def _server(self, address: Address | str, login: Login | None = None) -> SourceServer:
        logins = self._url.logins if login is None else [login]
        return self._servers.setdefault((address, login), SourceServer(self._url, address, logins))

    def _enter(self) -> tuple[SourceServer, Info]:
        """Connect to the server in the URL, and return it with its INFO.

        If the login is refused, try without one: a Sentinel often needs none, though its master
        does.
        """
        server = self._server(self._url.address, self._url.sentinel_login)
        try:
            return server, read_info_fields(server)
        except LoginRefused as refusal:
            server = self._server(self._url.address, Login())
            with suppress(LoginRefused):
                if _mode(info := read_info_fields(server)) == "sentinel":
                    return server, info
                if info:
                    refusal.add_note(
                        "The server responds without authentication; try again without credentials."
                    )
            raise

    def _add(self, found: SourceTopology, shard: Shard, info: Info) -> None:
        found.shards.append(shard)
        found.runs.append(info.get("run_id"))
        if "role" not in info:
            found.warnings.append(
                f"{shard.server.address} does not report its role in INFO or HELLO, so it may be a"
                " lagging replica"
            )
        self._check_replica(found, shard.server, info)

    def _check_replica(self, found: SourceTopology, server: SourceServer, info: Info) -> None:
        """If the server is a replica, check it and each replica between it and the master.

        One that is behind or cut off adds a message to `found.gaps`.
        """
        for _ in range(_CHAIN_MAX):
            if info.get("role", "master") == "master":
                return
            message = f"{server.address} is a replica"
            if info.get("master_link_status", "up") != "up":
                found.gaps.append(
                    f"{message} that is disconnected from its master, so its data is stale or"
                    " incomplete. Import from the master"
                )
                return
            try:
                master = self._server(Address(info["master_host"], int(info["master_port"])))
                theirs = read_info_fields(master)
                if theirs.get("master_replid") != info.get("master_replid"):
                    break  # from this machine, the master's address reaches another server
                behind_bytes = _lag_bytes(server, int(theirs["master_repl_offset"]))
            except (SourceError, KeyError, ValueError):
                break
            if behind_bytes:
                found.gaps.append(
                    f"{message} that is {pluralize(behind_bytes, 'byte')} behind its master. Import"
                    f" from the master, {master.address}"
                )
                return
            server = master
            info = theirs
        found.warnings.append(
            f"{server.address} is a replica with unknown lag, because it or its master does not"
            " reply to INFO. Import from the master if possible"
        )

    def _add_master_of_sentinel(self, found: SourceTopology, sentinel: SourceServer) -> None:
        masters = map(_fields, sentinel.send_command(("SENTINEL", "MASTERS"), list[list[Any]]))
        by_name = {master.get("name", ""): master for master in masters}
        name = self._url.master or (next(iter(by_name)) if len(by_name) == 1 else "")
        if not (master := by_name.get(name, {})).get("port", "").isdecimal():
            raise sentinel.make_error(
                "the server is a Sentinel; append ?master=NAME to the URL. Available masters:"
                f" {', '.join(sorted(by_name)) or 'none'}"
            )
        server = self._server(Address(master.get("ip", ""), int(master["port"])))
        found.name = f"the master {name} at {server.address}"
        if {"s_down", "o_down", "failover_in_progress"} & set(master.get("flags", "").split(",")):
            found.gaps.append(f"the Sentinel reports {found.name} as down. Wait for the failover")
        self._add(found, Shard(server), read_info_fields(server))

    def _add_cluster(self, found: SourceTopology, first: SourceServer) -> None:
        masters = _masters(first)
        first_id = _own_nodes_line(first)[0]
        found.name = f"the Redis Cluster at {first.address} ({pluralize(len(masters), 'master')})"
        if lacking := SLOTS.difference(*(slots for _, slots in masters.values())):
            found.gaps.append(
                f"{first.address} reports no master for {pluralize(len(lacking), 'hash slot')}."
                " Run `redis-cli --cluster check`"
            )
        for node_id, (address, slots) in sorted(masters.items()):
            # For the node in the URL, keep the URL's address: behind a tunnel or NAT, its
            # advertised address may be unreachable.
            server = first if node_id == first_id else self._server(address)
            try:
                info, own, their_view = (
                    read_info_fields(server),
                    _own_nodes_line(server),
                    _masters(server),
                )
            except SourceError as error:
                found.gaps.append(f"the keys of one master are missing: {error}")
                continue
            is_agreed = own[0] == node_id in their_view and their_view[node_id][1] == slots
            # A migrating slot is shown as [SLOT->-NODE]. Its keys are split between two masters.
            if not is_agreed or any(word.startswith("[") for word in own[8:]):
                found.gaps.append(
                    f"hash slots of the master {address} are being migrated, or the cluster"
                    " disagrees about their owner. Wait until `redis-cli --cluster check` reports"
                    " no problems"
                )
            self._add(found, Shard(server, slots), info)


def read_info_fields(server: SourceServer) -> Info:
    """The fields in the server's reply to INFO.

    If it refuses INFO, those in its reply to HELLO, which include `mode` and `role`.
    """
    try:
        lines = _text(server.send_command(("INFO",), bytes)).splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)
    except CommandRefused as refusal:
        if refusal.code == "DENIED":  # protected mode; the server then closes the connection
            raise
    with suppress(CommandRefused):
        return _fields(server.send_command(("HELLO", 2), list[Any]))
    return {}


def _mode(info: Info) -> str | None:
    if info.get("cluster_enabled") == "1":
        return "cluster"
    return info.get("redis_mode") or info.get("server_mode") or info.get("mode")


def _lag_bytes(replica: SourceServer, offset: int) -> int:
    """The bytes by which a replica still trails `offset`, after waiting up to `CATCH_UP_S`."""
    deadline_s = time.monotonic() + CATCH_UP_S
    while (lag := offset - int(read_info_fields(replica)["slave_repl_offset"])) > 0:
        if time.monotonic() > deadline_s:
            return lag
        time.sleep(_POLL_S)
    return 0


def _has_slots(server: SourceServer) -> bool:
    with suppress(CommandRefused):
        return bool(server.send_command(("CLUSTER", "SLOTS"), list[Any]))
    return False


def _masters(node: SourceServer) -> dict[str, tuple[Address, frozenset[int]]]:
    """The address and hash slots of each Redis Cluster master by its id, as `node` sees them."""
    own_host = node.address.host if isinstance(node.address, Address) else "localhost"
    found: dict[str, tuple[Address, set[int]]] = {}
    for part in _ask_cluster(node, "SLOTS", list[_SlotRange]):
        address = Address(_text(part.master.host or b"") or own_host, part.master.port)
        _, slots = found.setdefault(_text(part.master.id), (address, set()))
        slots.update(range(max(part.first, 0), min(part.last + 1, len(SLOTS))))
    return {node_id: (address, frozenset(slots)) for node_id, (address, slots) in found.items()}


def _own_nodes_line(node: SourceServer) -> list[str]:
    """A node's own line of CLUSTER NODES, split into words. Its slots begin at the ninth word."""
    for words in map(str.split, _text(_ask_cluster(node, "NODES", bytes)).splitlines()):
        if len(words) > 2 and "myself" in words[2].split(","):
            return words
    return [""]


def _ask_cluster(node: SourceServer, what: str, shape: object) -> Any:  # noqa: ANN401
    try:
        return node.send_command(("CLUSTER", what), shape)
    except CommandRefused as refusal:
        refusal.add_note("In a Redis Cluster, the user needs +cluster|slots +cluster|nodes.")
        raise


def _fields(reply: list[object]) -> Info:
    """A flat list of names and values as a dict. Values that are not strings are skipped."""
    return {
        _text(name): _text(value)
        for name, value in zip(reply[::2], reply[1::2], strict=False)
        if isinstance(name, bytes) and isinstance(value, bytes)
    }


def _text(reply: bytes) -> str:
    return reply.decode(errors="replace")
