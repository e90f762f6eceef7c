"""Lists and reads hints on the nodes that hold them, for a listing that cannot wait for handoff.

A primary and the hints for it together have every copy that is meant for that primary. Handoff only
moves a copy from the holder to the primary, so nothing is missed if the hints are read first:

1. The hinted keys are listed before the primaries are scanned.
2. A hinted key is decided by reading its hints, then reading it through a quorum, and merging the
   states. The primaries alone may lack the key, or agree on a value that a hint has replaced.

`hint_survey.py` decides which hints a listing needs. The messages are those of a sloppy read.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from itertools import islice, product
from typing import Final

from msgspec.structs import replace

from dynamo.core.cluster.preference_list import Slot
from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.ids import TAG_START, NodeId
from dynamo.core.queries.query import RangeQuery
from dynamo.core.queries.rows import KEYS, key_name_in_row, stored_term_prefixes
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import (
    CodecError,
    DeadlineExceeded,
    DynamoError,
    NotReady,
    QuorumError,
    StorageError,
)
from dynamo.node.calls import call
from dynamo.node.coverage.hint_survey import TooManySilentNodes
from dynamo.node.coverage.scans import (
    PAGE_KEYS,
    ListingContext,
    MergedKeys,
    PartitionScan,
)
from dynamo.rpc.messages.base import R, Request
from dynamo.rpc.messages.coverage import ROWS_MAX, ListKeys
from dynamo.rpc.messages.replicas import MISSING, ReplicaGet
from dynamo.storage.hints.hint_format import hint_storage_key

MEMORY_BYTES_MAX: Final = 32 * 2**20
"""Bounds the hinted keys and rows of one query, or of one partition of a key listing."""

_ENTRY_BYTES: Final = 200  # the memory of a hinted key or row, not counting its own bytes
_CALLS_AT_ONCE: Final = 16

_Pages = AsyncGenerator[list[bytes], None]

ReadHints = Callable[[], Awaitable[Siblings]]
"""Reads the merged hints of one key."""

HintReads = dict[bytes, ReadHints]
"""How to read the hints of a query's results, by key name. Keys without hints have no entry."""


@dataclass(slots=True)
class HintedKeys:
    """The hints that one scan or query has listed. Keys are encoded.

    Attributes:
        slots: for each key, the holders and targets of its hints.
        live: the keys for which a hint has a value.
        dead: the keys for which a hint has no value.
    """

    coverage: ListingContext
    slots: dict[bytes, list[Slot]] = field(default_factory=dict)
    live: set[bytes] = field(default_factory=set)
    dead: set[bytes] = field(default_factory=set)
    _size_bytes: int = 0

    async def load(
        self, partitions: Iterable[int], is_wanted: Callable[[bytes], bool] = lambda _key: True
    ) -> None:
        """List the hints in some partitions.

        Raises:
            QuorumError: a holder does not answer.
            NotReady: there are too many hints.
            DeadlineExceeded: no time is left.
        """
        await _run_all(
            partial(self._list, partition, slot, is_wanted)
            for partition, slot in product(partitions, self.coverage.hint_slots)
        )

    async def _list(self, partition: int, slot: Slot, is_wanted: Callable[[bytes], bool]) -> None:
        coverage = self.coverage
        target = NodeId(slot.stands_in_for or "")
        position = partial(hint_storage_key, target, partition)
        request = ListKeys(
            partition=partition,
            bucket=coverage.prefix,
            after=b"",
            limit=PAGE_KEYS,
            buckets_only=False,
            stands_in_for=target,
            policy=coverage.conflicts,
        )
        while True:
            page = await self._ask(slot.node, request)
            is_stuck = page.last and position(page.last) <= position(request.after)
            if is_stuck or not coverage.is_page_valid(page):
                raise self._holder_error(slot.node, CodecError("malformed reply"))
            self.live.update(filter(is_wanted, page.keys))
            self.dead.update(filter(is_wanted, page.dead))
            for key in filter(is_wanted, dict.fromkeys([*page.keys, *page.dead])):
                self.reserve_memory(key)
                self.slots.setdefault(key, []).append(slot)
            if not page.last:
                return
            request = replace(request, after=page.last)
            await asyncio.sleep(0)  # local calls return at once, so yield

    def reserve_memory(self, entry: bytes) -> None:
        """Account for a key or row. Raises `NotReady` if there are too many."""
        self._size_bytes += _ENTRY_BYTES + len(entry)
        if self._size_bytes > MEMORY_BYTES_MAX:
            raise NotReady(
                "the result could be incomplete, because too many hints are pending to search them"
                " all; retry when `dynamo hints` shows fewer, or accept a partial result with"
                " allow_partial"
            )

    async def read(self, key: bytes) -> Siblings:
        """The merged hints of a key; empty if it has none, or they have been delivered."""
        state = EMPTY
        for holder, target in self.slots.get(key, ()):
            reply = await self._ask(holder, ReplicaGet(key, target or "", version_only=False))
            try:
                if reply.data != MISSING:
                    state = state.merge(decode_siblings(reply.data))
            except CodecError as error:
                raise self._holder_error(holder, error) from None
        return state

    async def _ask(self, holder: NodeId, request: Request[R]) -> R:
        coverage = self.coverage
        timeout_s = min(coverage.remaining_s, coverage.replica_timeout_s)
        if timeout_s <= 0:
            raise DeadlineExceeded(definite=True)
        try:
            return await call(coverage.send, holder, request, timeout_s)
        except DynamoError as error:
            if coverage.remaining_s <= 0:
                raise DeadlineExceeded(definite=True) from None
            raise self._holder_error(holder, error) from None

    def _holder_error(self, holder: NodeId, cause: DynamoError) -> QuorumError:
        needed = self.coverage.required_replica_count
        kind = QuorumError if isinstance(cause, StorageError | CodecError) else TooManySilentNodes
        error = kind("R", needed=needed, got=needed - 1, definite=True)
        error.reason = f"cannot read the hints that {holder} holds: {cause}"
        return error


class HintedPartitionScan(PartitionScan):
    """The scan of one partition, including the hints that its listing needs, if any.

    Attributes:
        hinted: the partition's hinted keys, once the first keys have been read.
    """

    def __init__(self, partition: int, coverage: ListingContext) -> None:
        super().__init__(partition, coverage)
        self.hinted = HintedKeys(coverage)
        self._must_list_hints = bool(coverage.hint_slots)

    def begin(self) -> None:
        if not self._must_list_hints:
            super().begin()

    async def read_next_keys(self) -> MergedKeys:
        """Like the base method. A key that only hints have is contested, and comes last."""
        hinted = self.hinted
        if self._must_list_hints:
            await hinted.load([self.partition])
            self._must_list_hints = False
        found = await super().read_next_keys()
        if not hinted.slots:
            return found
        hinted.live.difference_update(found.live, found.contested)
        contested = [*found.contested, *(key for key in found.live if key in hinted.dead)]
        if self.ended:
            contested += sorted(hinted.live)
        return MergedKeys([key for key in found.live if key not in hinted.dead], contested)


class HintedSearch:
    """Merges the hints that a query needs into the rows that the primaries have."""

    def __init__(
        self,
        query: RangeQuery,
        coverage: ListingContext,
        partitions: range,
        read_terms: Callable[[bytes, HintedKeys], Awaitable[set[bytes]]],
        hint_reads: HintReads | None,
    ) -> None:
        """`read_terms` reads the named key with its hints, and returns its visible index terms."""
        self._query = query
        self._partitions = partitions
        self._read_terms = read_terms
        self._hint_reads = hint_reads
        self._hinted = HintedKeys(coverage)
        self._rows: set[bytes] = set()  # the candidates that the search has not passed yet
        self._rows_of_read_keys: dict[bytes, set[bytes]] = {}

    async def pages(self, primary_pages: _Pages, max_rows: int | None) -> _Pages:
        """Yield the first `max_rows` rows, or all. `primary_pages` must not have been started."""
        limit = min(max_rows or ROWS_MAX, ROWS_MAX)
        async with aclosing(primary_pages):
            await self._find_hinted_rows()
            unpassed: list[bytes] = []
            while True:
                # With more than `limit` rows of the primaries, none is missing from this page.
                while len(unpassed) <= limit and (page := await anext(primary_pages, None)):
                    unpassed += page
                    self._rows.update(page)
                candidates = self._query.in_order(self._rows)
                is_last = len(candidates) <= limit
                until = b"" if is_last else self._query.boundary_after(candidates[limit - 1])
                if rows := (await self._decide(candidates[:limit], until))[:max_rows]:
                    yield rows
                max_rows = max_rows and max_rows - len(rows)
                if is_last or max_rows == 0:
                    return
                self._query = self._query.rest_from(until)
                unpassed = list(filter(self._query.contains_row, unpassed))

    async def _find_hinted_rows(self) -> None:
        query = self._query
        name_at = len(query.bucket)

        def is_wanted(key: bytes) -> bool:
            name = key[name_at:]
            is_in_range = query.field != KEYS or query.contains_row(name)
            return is_in_range and not name.startswith(TAG_START)

        async def add_index_rows(key: bytes) -> None:
            state = await self._hinted.read(key)
            # The primaries have not been asked yet, so they will show a hint that has gone.
            terms = stored_term_prefixes(query.field, encode_siblings(state)) if state else ()
            for row in filter(query.contains_row, (term + key[name_at:] for term in terms)):
                self._hinted.reserve_memory(row)
                self._rows.add(row)

        await self._hinted.load(self._partitions, is_wanted)
        if query.field == KEYS:
            self._rows.update(key[name_at:] for key in self._hinted.live)
        else:
            await _run_all(partial(add_index_rows, key) for key in sorted(self._hinted.live))

    async def _decide(self, candidates: Sequence[bytes], until: bytes) -> list[bytes]:
        """Read the hinted keys among the candidates, and return the matching rows up to `until`."""
        query = self._query
        read = self._rows_of_read_keys
        name_in = partial(key_name_in_row, query.field)
        await _run_all(
            partial(self._read_rows, name)
            for name in dict.fromkeys(map(name_in, candidates))
            if name not in read and query.bucket + name in self._hinted.slots
        )
        passed = {row for row in self._rows if query.is_before(row, until)}
        self._rows -= passed
        return query.in_order(row for row in passed if row in read.get(name_in(row), (row,)))

    async def _read_rows(self, name: bytes) -> None:
        query = self._query
        terms = await self._read_terms(name, self._hinted)
        rows = set(filter(query.contains_row, (term + name for term in terms)))
        self._rows_of_read_keys[name] = rows
        self._rows |= rows
        if rows and self._hint_reads is not None:
            self._hint_reads[name] = partial(self._hinted.read, query.bucket + name)


async def _run_all(calls: Iterable[Callable[[], Awaitable[None]]]) -> None:
    """Run calls a few at a time, and raise the first error once the running ones have ended."""
    remaining = iter(calls)
    while some := list(islice(remaining, _CALLS_AT_ONCE)):
        for error in await asyncio.gather(*(run() for run in some), return_exceptions=True):
            if error is not None:
                raise error
