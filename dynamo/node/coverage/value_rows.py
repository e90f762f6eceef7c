"""The rows that a stored state has in one secondary index, cached for the pages of a query.

A value with many terms is a candidate on many pages of a range query. To decode all its terms for
each page would cost results times terms. A cache entry is derived from a state's bytes, and each
use checks that those bytes are unchanged, so the cache changes no answer.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.datatypes.join import decoded_siblings_of
from dynamo.core.encoding.codec import decode_siblings, plain_kind_of
from dynamo.core.objects.dead_keys import death_ms
from dynamo.core.queries.rows import KEYS, stored_term_prefixes, visible_term_prefixes
from dynamo.core.quorums.quorum import Conflicts
from dynamo.errors import CodecError, NotReady

CACHE_BYTES_MAX: Final = 32 * 2**20
UNUSED_S_MAX: Final = 30.0

_CACHED_TERMS_MIN: Final = 4
_ENTRY_BYTES: Final = 700  # the memory of a cache entry, not counting its key and its terms

_BETWEEN: Final = b"\0\2"
"""A separator that cannot occur inside an encoded index term.

There a 00 byte is either the last byte, or is followed by 01 (`core/queries/rows.py`).
"""


class EncodedTermSet:
    """A compact set of encoded index terms.

    An index row is a term followed by a key's name, so the code calls a term a row's `start`.
    """

    __slots__ = ("_joined_starts",)

    def __init__(self, starts: Iterable[bytes]) -> None:
        self._joined_starts = _BETWEEN.join([b"", *starts, b""])

    def __contains__(self, start: bytes) -> bool:
        return _BETWEEN + start + _BETWEEN in self._joined_starts

    @property
    def size_bytes(self) -> int:
        """The total size of the encoded terms, with their separators."""
        return len(self._joined_starts)

    def terms_beginning_with(self, head: bytes) -> Iterator[bytes]:
        """The encoded terms that begin with `head`, which must not be empty."""
        joined = self._joined_starts
        end = 0
        while (at := joined.find(_BETWEEN + head, end)) >= 0:
            end = joined.index(_BETWEEN, at + len(_BETWEEN))
            yield joined[at + len(_BETWEEN) : end]


class ObjectIndexRows(NamedTuple):
    """The rows that one stored object has in a secondary index.

    Attributes:
        held: all rows that the index has entries for.
        shown: the rows that a read certainly shows; None if the object is deleted or expired.
    """

    held: EncodedTermSet
    shown: EncodedTermSet | None


NO_ROWS: Final = ObjectIndexRows(EncodedTermSet(()), None)

_ONLY_NAME: Final = EncodedTermSet([b""])
_LIVE_KEY_ROWS: Final = ObjectIndexRows(_ONLY_NAME, _ONLY_NAME)


class _CachedRows(NamedTuple):
    """The cached index rows of one state.

    `expired` says which of the expiry times in `expiries_ms` had passed when the rows were
    computed. The entry is stale once another one passes.
    """

    rows: ObjectIndexRows
    state_hash: int
    expiries_ms: list[int]
    expired: list[bool]
    size_bytes: int
    used_at_s: float


class IndexRowsCache:
    """Decodes the index terms of states, and caches them for states that have several.

    A query visits its values cyclically, so LRU would evict each just before it is needed. Instead,
    a full cache admits nothing until an entry has gone unused for `UNUSED_S_MAX`.
    """

    def __init__(self, now_ms: Callable[[], int], clock_s: Callable[[], float]) -> None:
        """`now_ms` is the cluster's time, and may raise `NotReady`; `clock_s` is monotonic."""
        self._now_ms = now_ms
        self._clock_s = clock_s
        self._entries = OrderedDict[tuple[bytes, bytes, Conflicts], _CachedRows]()
        self._size_bytes = 0

    def rows(self, key: bytes, state: bytes, field: bytes, conflicts: Conflicts) -> ObjectIndexRows:
        """The rows of a key's encoded state in the index of a field."""
        if field == KEYS and plain_kind_of(state):
            return _LIVE_KEY_ROWS
        name = key, field, conflicts
        if (cached := self._entries.pop(name, None)) is not None:
            self._size_bytes -= cached.size_bytes
            is_same = cached.state_hash == hash(state)
            with suppress(NotReady):
                if is_same and cached.expired == self._expired(cached.expiries_ms):
                    self._keep(name, cached._replace(used_at_s=self._clock_s()))
                    return cached.rows
        starts = stored_term_prefixes(field, state)
        held = EncodedTermSet(starts)
        try:
            dies_at_ms = death_ms(state)
            expiries_ms = [dies_at_ms] if dies_at_ms else []
            expired = self._expired(expiries_ms)
            shown: EncodedTermSet | None = held
            if dies_at_ms == 0 or any(expired):
                shown = None
            elif len(siblings := decode_siblings(state)) > 1:
                expiries_ms += filter(
                    None, (sibling.expires_at_ms for sibling in decoded_siblings_of(siblings))
                )
                expired += self._expired(expiries_ms[len(expired) :])
                shown = EncodedTermSet(
                    visible_term_prefixes(field, siblings, conflicts, self._now_ms)
                )
                # A large collection with siblings may be empty, which only its chunks show. So its
                # row is not certain, and a quorum read decides.
                if field == KEYS and root_chunk_ids_in_siblings(siblings):
                    shown = NO_ROWS.held
        except (NotReady, CodecError):  # the coordinator reads the key, and tells the client why
            return ObjectIndexRows(held, NO_ROWS.held)
        rows = ObjectIndexRows(held, shown)
        if len(starts) >= _CACHED_TERMS_MIN:
            size_bytes = _ENTRY_BYTES + len(key) + sum(row.size_bytes for row in set(rows) if row)
            cached = _CachedRows(
                rows, hash(state), expiries_ms, expired, size_bytes, self._clock_s()
            )
            self._keep(name, cached)
        return rows

    def drop_unused(self) -> None:
        """Drop the cache entries that were not used for `UNUSED_S_MAX`."""
        since_s = self._clock_s() - UNUSED_S_MAX
        while self._entries and next(iter(self._entries.values())).used_at_s < since_s:
            self._size_bytes -= self._entries.popitem(last=False)[1].size_bytes

    def _expired(self, instants_ms: list[int]) -> list[bool]:
        return [at_ms <= self._now_ms() for at_ms in instants_ms]

    def _keep(self, name: tuple[bytes, bytes, Conflicts], cached: _CachedRows) -> None:
        if self._size_bytes + cached.size_bytes <= CACHE_BYTES_MAX:
            self._entries[name] = cached
            self._size_bytes += cached.size_bytes
