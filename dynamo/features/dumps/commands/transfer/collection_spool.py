"""Spools a large collection to a temporary SQLite file, and builds its chunks for an import.

A large collection is stored in tries (prefix trees) of chunks, which the import builds itself. In
sorted order that takes a few microseconds for each member. As in a restore, the whole key appears
at once, when the record that points to the trie roots is stored.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import islice, zip_longest
from typing import Final
from weakref import finalize

from dynamo.core.bulk.transfers import ListElements, RedisValue, is_sorted_set
from dynamo.core.chunks.chunk import ChunkId, TrieChunk, child_chunk_ids, decode_chunk
from dynamo.core.chunks.edits import edit_trie
from dynamo.core.chunks.heads import TrieRoots
from dynamo.core.chunks.trie import Trie
from dynamo.core.chunks.workspace import ChunkWorkspace
from dynamo.core.datatypes.content import POSITION_BYTES, ContentNode, Kind, Presence, Score, Text
from dynamo.core.datatypes.lists import FIRST_POSITION
from dynamo.core.datatypes.members.chunked import (
    HASH_BYTES,
    ChunkedMembers,
    decode_index_score,
    encode_sortable_score,
)
from dynamo.core.datatypes.versions import pack
from dynamo.core.ids import Dot
from dynamo.errors import BadRequest, StorageError

_BATCH_BYTES: Final = 2**18
_BATCH_ITEMS: Final = 4096

_TABLES: Final = """
    PRAGMA journal_mode = OFF;
    CREATE TABLE unsorted (key BLOB, value BLOB);
    CREATE TABLE members (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID;
    CREATE TABLE chunks (id BLOB PRIMARY KEY, data BLOB);
"""

# Members are appended to `unsorted`, and then sorted into `members` all at once. That is much
# quicker than inserting each one at a random position of the B-tree.
_SORT: Final = """
    REPLACE INTO members SELECT key, value FROM unsorted ORDER BY key, rowid;
    DELETE FROM unsorted;
"""


@contextmanager
def _as_storage_error() -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        raise StorageError(
            f"cannot write the temporary file for a large collection ({error}); set TMPDIR to a"
            " directory with more free space"
        ) from error


class SpooledCollection:
    """A collection in a temporary SQLite database, for use by one thread at a time.

    Methods raise `StorageError` if the temporary disk is full.

    Attributes:
        kind: the data type, taken from the first page.
        member_bytes_max: the size of its largest member.
    """

    def __init__(self, first: RedisValue) -> None:
        self.kind = _kind_of(first)
        self.member_bytes_max = self._added = 0
        self._key_of = ChunkedMembers(self.kind, TrieRoots()).trie_key_of
        with _as_storage_error():
            self._database = sqlite3.connect("", check_same_thread=False)
            self._database.executescript(_TABLES)
        finalize(self, self._database.close)
        self.add(first)

    @_as_storage_error()
    def add(self, page: RedisValue) -> None:
        """Add members, replacing earlier members of the same name. Raises `BadRequest`."""
        if isinstance(page, bytes) or _kind_of(page) is not self.kind:
            raise BadRequest(
                "all parts of a key must have the same type: hash, set, sorted set or list"
            )
        if isinstance(page, ListElements):
            numbered = enumerate(page, FIRST_POSITION + self._added)
            rows = [(position.to_bytes(POSITION_BYTES), text) for position, text in numbered]
        else:
            pairs = (page if isinstance(page, dict) else dict.fromkeys(page, b"")).items()
            rows = [
                (self._key_of(n), v if isinstance(v, bytes) else encode_sortable_score(v))
                for n, v in pairs
            ]
        self._added += len(rows)
        self.member_bytes_max = max([self.member_bytes_max, *(len(k) + len(v) for k, v in rows)])
        self._database.executemany("INSERT INTO unsorted VALUES (?, ?)", rows)

    @property
    @_as_storage_error()
    def count(self) -> int:
        """The number of members."""
        self._database.executescript(_SORT)
        return int(self._database.execute("SELECT count(*) FROM members").fetchone()[0])

    @_as_storage_error()
    def equals(self, other: "SpooledCollection") -> bool:
        """Whether `other` has the same kind and members."""
        pairs = zip_longest(self._members(), other._members())
        return self.kind is other.kind and all(ours == theirs for ours, theirs in pairs)

    @_as_storage_error()
    def build_tries(self, dot: Dot, now_ms: int) -> TrieRoots:
        """Build the collection's prefix trees (tries) of chunks, and return their roots.

        All members count as added by a single write, whose id is `dot`.
        """

        def node(value: bytes) -> ContentNode:
            if self.kind is Kind.ZSET:
                return ContentNode((Score(*dot, decode_index_score(value)),))
            return ContentNode(
                (Presence(*dot) if self.kind is Kind.SET else Text(*dot, now_ms, value),)
            )

        members = self._trie((key, pack(node(value))) for key, value in self._members())
        index = None
        if self.kind is Kind.ZSET:
            ranked = "SELECT value, substr(key, ?) FROM members ORDER BY 1, 2"
            rows = self._database.execute(ranked, [HASH_BYTES + 1])
            index = self._trie((score + name, b"") for score, name in rows)
        return TrieRoots(members, index, dot)

    def chunks(self, roots: Iterable[ChunkId]) -> Iterator[bytes]:
        """The encoded chunks below these trie roots from `build_tries`, parents first."""
        waiting = list(roots)
        with _as_storage_error():
            while waiting:
                yield (data := self._encoded(waiting.pop()))
                waiting += child_chunk_ids(data)

    @_as_storage_error()
    def count_chunks(self, roots: Iterable[ChunkId]) -> int:
        """The number of chunks that `chunks` yields for these roots."""
        count = 0
        level = list(roots)
        while level:
            count += len(level)
            level = [child for parent in level for child in child_chunk_ids(self._encoded(parent))]
        return count

    def load(self, chunk_id: ChunkId) -> TrieChunk:
        """A chunk that `build_tries` has made, by its id."""
        return decode_chunk(self._encoded(chunk_id))

    def _encoded(self, chunk_id: ChunkId) -> bytes:
        found = self._database.execute("SELECT data FROM chunks WHERE id = ?", [chunk_id])
        return bytes(found.fetchone()[0])

    def _members(self) -> Iterator[tuple[bytes, bytes]]:
        self._database.executescript(_SORT)
        return self._database.execute("SELECT key, value FROM members ORDER BY key")

    def _trie(self, items: Iterator[tuple[bytes, bytes]]) -> Trie:
        trie = None
        while batch := _next_batch(items):
            trie = edit_trie(workspace := ChunkWorkspace(self), trie, batch)
            made = [(chunk_id, data) for chunk_id, (data, _) in workspace.made.items()]
            self._database.executemany("REPLACE INTO chunks VALUES (?, ?)", made)
        return trie


def spool_collection(pages: Iterable[RedisValue]) -> SpooledCollection | None:
    """Spool the members of these pages into one collection; None if all pages are empty."""
    rest = filter(None, pages)
    if (first := next(rest, None)) is None:
        return None
    collection = SpooledCollection(first)
    for page in rest:
        collection.add(page)
    return collection


def _next_batch(items: Iterator[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
    batch = {}
    size_bytes = 0
    for key, value in islice(items, _BATCH_ITEMS):
        batch[key] = value
        if (size_bytes := size_bytes + len(key) + len(value)) >= _BATCH_BYTES:
            break
    return batch


def _kind_of(page: RedisValue) -> Kind:
    if isinstance(page, dict):
        return Kind.ZSET if is_sorted_set(page) else Kind.HASH
    return Kind.LIST if isinstance(page, ListElements) else Kind.SET
