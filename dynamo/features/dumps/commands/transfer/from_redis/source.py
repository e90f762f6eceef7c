"""Reads the keys of a source's shards, a few at a time. It only reads, and takes no snapshot.

Sizes are fetched before values, so a key that is too large to import is never loaded. A collection
of many members or bytes is scanned into a temporary file.
"""

import itertools
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from redis.crc import key_slot

from dynamo.core.bulk.transfers import BucketLimits, ListElements, RedisValue
from dynamo.core.datatypes.members.forms import CHUNKED_MEMBERS_MAX
from dynamo.core.datatypes.updates import MEMBERS_MAX
from dynamo.features.dumps.commands.transfer.collection_spool import SpooledCollection
from dynamo.features.dumps.commands.transfer.from_redis.discovery import (
    SLOTS,
    Shard,
    read_info_fields,
)
from dynamo.features.dumps.commands.transfer.from_redis.server import (
    Command,
    CommandRefused,
    SourceServer,
)

TOO_LARGE: Final = "larger than object_bytes_max"

DATABASES_MAX: Final = 1024
"""How many databases are probed with SELECT. Higher ones are found through INFO."""

EMPTY_PAGES_MAX: Final = 100_000
"""A SCAN is aborted after this many empty pages in a row (500 million hash buckets of Redis)."""

_NO_DATABASE: Final = 2**31 - 1
"""A database number that no server has. A server that accepts it ignores SELECT, like Kvrocks."""

_PAGE: Final = tuple[bytes, list[bytes]]
_SCANS: Final = {b"hash": "HSCAN", b"set": "SSCAN", b"zset": "ZSCAN"}
_SCAN_KEYS: Final = 500
_READ_BYTES: Final = 2**20
_MEMBER_BYTES: Final = 256
"""An upper bound on the memory overhead that Redis has for each member of a collection.

Besides that, Redis may allocate up to twice a string's length for it.
"""


class _Type(NamedTuple):
    """The Redis commands that read the length and the value of one type of key."""

    length: str
    read: str
    options: tuple[str, ...] = ()


_TYPES: Final = {
    b"string": _Type("STRLEN", "GET"),
    b"hash": _Type("HLEN", "HGETALL"),
    b"set": _Type("SCARD", "SMEMBERS"),
    b"list": _Type("LLEN", "LRANGE", ("0", "-1")),
    b"zset": _Type("ZCARD", "ZRANGE", ("0", "-1", "WITHSCORES")),
}


class SourceKey(NamedTuple):
    """A key with its value. `expires_at_s` is by this machine's clock, whatever the server's is.

    For a large collection, `large` holds all members, and `value` only the first page.
    """

    key: bytes
    value: RedisValue
    expires_at_s: float | None
    has_expiring_fields: bool = False
    large: SpooledCollection | None = None


class UnimportableKey(NamedTuple):
    """A key that cannot be imported, and why."""

    key: bytes
    why: str


class _Paged(NamedTuple):
    """Marks a large collection, which is read in pages. `members` is the size of a page."""

    members: int


class SourceReader:
    """Reads the keys of all shards of the source Redis. Its methods raise `SourceError`."""

    def __init__(self, shards: Sequence[Shard], warn: Callable[[str], None]) -> None:
        self._shards = shards
        self._warn = warn
        self._without_hpttl: set[SourceServer] = set()

    def estimate_key_counts(self, named: int | None) -> dict[int, int]:
        """The approximate number of keys by database: of `named`, or if that is None, of all.

        Without `named`, empty databases are left out. SCAN decides whether a database is empty,
        since some servers answer DBSIZE with 0 until they have counted their keys.
        """
        sizes = {} if named is None else {named: 0}
        for server, _ in self._shards:
            for database in self._databases(server) if named is None else [named]:
                if server.send_command(("SCAN", 0, "COUNT", _SCAN_KEYS), _PAGE, database) != (
                    b"0",
                    [],
                ):
                    size = 0
                    with suppress(CommandRefused):
                        size = server.send_command(("DBSIZE",), int, database)
                    sizes[database] = sizes.get(database, 0) + max(size, 1)
        return dict(sorted(sizes.items()))

    def scan_keys(
        self, database: int, limits: BucketLimits
    ) -> Iterator[SourceKey | UnimportableKey]:
        """All keys that exist throughout the scan. As with SCAN, a key may appear twice."""
        for shard in self._shards:
            for keys in _scan(shard.server, database):
                some: list[tuple[bytes, bytes]] = []
                some_bytes = 0
                own = _keys_of_shard(shard, keys)
                for key, kind, size in _measured(shard.server, database, own, limits):
                    if isinstance(size, str):
                        yield UnimportableKey(key, size)
                        continue
                    if isinstance(size, _Paged):
                        yield from self._read_large(shard.server, database, key, kind, size.members)
                        continue
                    some.append((key, kind))
                    if (some_bytes := some_bytes + size) >= _READ_BYTES:
                        yield from self._read(shard.server, database, some)
                        some = []
                        some_bytes = 0
                yield from self._read(shard.server, database, some)

    def find_missing_keys(self, database: int, keys: Sequence[bytes]) -> Iterator[bytes]:
        """The given keys that a database lacks. Each shard is asked only for the keys it owns."""
        for shard in self._shards:
            own = _keys_of_shard(shard, keys)
            exist = shard.server.send_pipeline([("EXISTS", key) for key in own], int, database)
            yield from (key for key, exists in zip(own, exist, strict=True) if not exists)

    def _databases(self, server: SourceServer) -> list[int]:
        """A server's database numbers. A server that refuses or ignores SELECT has only 0."""
        with suppress(CommandRefused):
            server.send_pipeline([], None, _NO_DATABASE)
            return [0]
        listed = {
            int(name[2:]) for name in read_info_fields(server) if re.fullmatch("db[0-9]{1,9}", name)
        }
        found = {0, *listed}
        try:
            for database in range(1, DATABASES_MAX):
                server.send_pipeline([], None, database)
                found.add(database)
            why = f"has more than {DATABASES_MAX} databases"
        except CommandRefused as refusal:
            why = "" if refusal.is_unsupported else f"rejects SELECT ({refusal.code})"
        if why and not listed:
            raise server.make_error(
                f"the server {why}, and INFO does not list any databases. Append a database to the"
                " URL, such as /0"
            )
        return sorted(found)

    def _read(
        self, server: SourceServer, database: int, keys: list[tuple[bytes, bytes]]
    ) -> Iterator[SourceKey]:
        """Read values and TTLs. Keys that were deleted or changed type meanwhile are skipped."""
        asked: list[Command] = []
        for key, kind in keys:
            asked += (_TYPES[kind].read, key, *_TYPES[kind].options), ("PTTL", key)
        now_s = time.time()
        replies = server.send_pipeline(asked, bytes | list[bytes] | int | None, database)
        try:
            found = [
                SourceKey(
                    key, _value_of(kind, reply), None if left_ms == -1 else now_s + left_ms / 1000
                )
                for (key, kind), reply, left_ms in zip(
                    keys, replies[::2], replies[1::2], strict=True
                )
                if reply not in (None, []) and left_ms != -2
            ]
        except (ValueError, TypeError):
            raise server.make_error("unexpected reply when reading a value") from None
        kinds = dict(keys)
        hashes = [held for held in found if kinds[held.key] == b"hash"]
        expiring = self._with_expiring_fields(server, database, hashes)
        for held in found:
            yield held._replace(has_expiring_fields=True) if held.key in expiring else held

    def _read_large(
        self, server: SourceServer, database: int, key: bytes, kind: bytes, members: int
    ) -> Iterator[SourceKey]:
        """Scan a large collection into a temporary file. Yields nothing if it was deleted."""
        held = None
        expires = False
        for reply in filter(None, _pages(server, database, key, kind, members)):
            try:
                page = SourceKey(key, _value_of(kind, reply), None)
            except ValueError:
                raise server.make_error("unexpected reply when reading a value") from None
            expires |= kind == b"hash" and bool(
                self._with_expiring_fields(server, database, [page])
            )
            if held is None or held.large is None:
                held = page._replace(large=SpooledCollection(page.value))
            else:
                held.large.add(page.value)
        now_s = time.time()
        left_ms = server.send_command(("PTTL", key), int, database)
        if held is not None and left_ms != -2:
            at_s = None if left_ms == -1 else now_s + left_ms / 1000
            yield held._replace(expires_at_s=at_s, has_expiring_fields=expires)

    def _with_expiring_fields(
        self, server: SourceServer, database: int, hashes: list[SourceKey]
    ) -> set[bytes]:
        """The keys of the hashes that have an expiring field (Redis 7.4, Valkey 9)."""
        if server in self._without_hpttl:
            return set()
        asked: list[Command] = [
            ("HPTTL", held.key, "FIELDS", len(held.value), *held.value) for held in hashes
        ]
        try:
            replies = server.send_pipeline(asked, list[int] | None, database)
        except CommandRefused as refusal:
            if refusal.code == "NOPERM":
                self._warn(
                    f"{server.address} rejected HPTTL, so hash field TTLs cannot be detected"
                )
            elif not refusal.is_unsupported:
                raise
            self._without_hpttl.add(server)
            return set()
        pairs = zip(hashes, replies, strict=True)
        return {held.key for held, left_ms in pairs if max(left_ms or [-1]) >= 0}


def _keys_of_shard(shard: Shard, keys: Sequence[bytes]) -> Sequence[bytes]:
    if len(shard.slots) == len(SLOTS):
        return keys
    return [key for key in keys if key_slot(key) in shard.slots]


def _pages(
    server: SourceServer, database: int, key: bytes, kind: bytes, members: int
) -> Iterator[list[bytes]]:
    """The members of a large collection."""
    if kind != b"list":
        return _scan(server, database, (_SCANS[kind], key), members)
    spans = ((at, at + members - 1) for at in range(0, CHUNKED_MEMBERS_MAX + 1, members))
    pages = (server.send_command(("LRANGE", key, *span), list[bytes], database) for span in spans)
    return itertools.takewhile(bool, pages)


def _scan(
    server: SourceServer, database: int, command: Command = ("SCAN",), page_size: int = _SCAN_KEYS
) -> Iterator[list[bytes]]:
    """Yield the pages of SCAN, or of HSCAN and the like, and raise if the scan never ends.

    Cursors that repeat are detected by Brent's cycle-finding algorithm, in constant memory.
    """
    cursor = b"0"
    remembered = b"0"
    empty = 0
    for count in itertools.count(1):
        cursor, keys = server.send_command((*command, cursor, "COUNT", page_size), _PAGE, database)
        yield keys
        if cursor == b"0":
            return
        empty = 0 if keys else empty + 1
        if cursor == remembered or empty > EMPTY_PAGES_MAX:
            raise server.make_error(
                "SCAN does not terminate. If this is a proxy, connect directly to the server"
                " behind it"
            )
        if count.bit_count() == 1:
            remembered = cursor


def _measured(
    server: SourceServer, database: int, keys: Sequence[bytes], limits: BucketLimits
) -> Iterator[tuple[bytes, bytes, int | str | _Paged]]:
    """Each key with its type and approximate size in bytes.

    In place of the size there is a reason (`str`) if the key cannot be imported, or `_Paged` if it
    must be read in pages.
    """
    bytes_max = limits.object_bytes_max
    types = server.send_pipeline([("TYPE", key) for key in keys], bytes, database)
    kinds = dict(zip(keys, types, strict=True))
    known = [key for key, kind in kinds.items() if kind in _TYPES]
    asked: list[Command] = [(_TYPES[kinds[key]].length, key) for key in known]
    lengths = dict(zip(known, server.send_pipeline(asked, int | None, database), strict=True))
    several = [k for k in known if kinds[k] != b"string" and (lengths[k] or 0) <= MEMBERS_MAX]
    used: dict[bytes, int | None] = {}
    with suppress(CommandRefused):  # some providers refuse MEMORY USAGE
        asked = [("MEMORY", "USAGE", key, "SAMPLES", 0) for key in several]
        used = dict(zip(several, server.send_pipeline(asked, int | None, database), strict=True))
    for key, kind in kinds.items():
        length = lengths.get(key) or 0
        size_bytes = used.get(key) or length * _MEMBER_BYTES
        if kind == b"string":
            yield key, kind, TOO_LARGE if length > bytes_max else length
        elif length > MEMBERS_MAX:
            yield (
                key,
                kind,
                limits.why_too_many_members if length > limits.members_max else _Paged(_SCAN_KEYS),
            )
        elif size_bytes > 2 * bytes_max + (length + 1) * _MEMBER_BYTES:
            member_bytes = size_bytes // max(length, 1)
            may_fit = limits.allows_large_collections and member_bytes <= 2 * (
                bytes_max + _MEMBER_BYTES
            )
            yield key, kind, _Paged(max(_READ_BYTES // member_bytes, 1)) if may_fit else TOO_LARGE
        elif kind in _TYPES:
            yield key, kind, size_bytes
        elif kind != b"none":
            yield key, kind, f"type {kind.decode(errors='replace'):.40}"


def _value_of(kind: bytes, reply: object) -> RedisValue:
    """A reply as a value, sorted as a node returns it. Raises `ValueError` if it is malformed."""
    if kind == b"string" and isinstance(reply, bytes):
        return reply
    if kind == b"string" or not isinstance(reply, list):
        raise ValueError
    if kind == b"list":
        return ListElements(reply)
    if kind == b"set":
        return sorted(reply)
    pairs = zip(reply[::2], reply[1::2], strict=True)
    if kind == b"hash":
        return dict(sorted(pairs))
    ranking = sorted((float(score), name) for name, score in pairs)
    return {name: score for score, name in ranking}
