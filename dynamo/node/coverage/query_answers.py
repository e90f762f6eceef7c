"""Answers range and index queries from this node's copies, checking each hit against its object."""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import groupby, islice
from operator import attrgetter
from typing import Final, NamedTuple

from dynamo.core.hints.held_keys import group_entry
from dynamo.core.ids import NodeId, is_node_id
from dynamo.core.queries.query import RangeQuery, boundary_between
from dynamo.core.queries.rows import (
    KEYS,
    encoded_term_in_row,
    key_name_in_row,
    stored_term_prefixes,
)
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.quorums.timing import serve_uncommitted_after_s
from dynamo.errors import (
    BadRequest,
    Corrupted,
    DeadlineExceeded,
    DynamoError,
    NotReady,
    Overloaded,
)
from dynamo.node.context import NodeContext
from dynamo.node.coverage.dead_runs import DeadRunRecorder
from dynamo.node.coverage.group_hints import find_hinted_rows
from dynamo.node.coverage.value_rows import NO_ROWS, IndexRowsCache, ObjectIndexRows
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part, immediate_handler
from dynamo.node.repair.awaited_hints import AwaitedHints
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.coverage import (
    PARTITIONS_MAX,
    ROWS_BYTES_MAX,
    ROWS_MAX,
    UNSURE,
    FindGroupRows,
    FindRows,
    FindRowsInReverse,
    GroupRowsPage,
    RowsPage,
)
from dynamo.storage.candidates import Candidate, find_candidates
from dynamo.storage.dead_spans import DeadSpans
from dynamo.storage.engine import KEY_BYTES_MAX
from dynamo.storage.objects import ObjectStore
from dynamo.storage.pages import PAGE_BYTES_MAX
from dynamo.storage.records import PARTITION_BYTES, storage_key_of
from dynamo.storage.secondary_index import field_prefix
from dynamo.storage.tree_index import state_digest

CANDIDATES_MAX: Final = 2 * ROWS_MAX
"""A query's page ends after this many index entries were examined, whether they match or not.

Entries of deleted keys and of other partitions count too, unless they are skipped unread.
"""

_BULK_READS_PER_CANDIDATE: Final = 4
"""This many dead keys that are read in bulk cost as much as one candidate."""

ALIKE_MAX: Final = 2000
ALIKE_BYTES_MAX: Final = 64 * 2**20
"""Limits on the index rows that are equal once truncated to the length of a storage key.

To sort such rows, all their objects are read in one event loop iteration.
"""

_POLICIES: Final = frozenset(Conflicts)

_Request = FindRows | FindGroupRows


class LocalRangeQueryHandler(Part):
    """Answers a range or index query from this node's copies of some partitions."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        stores: Stores,
        awaited_hints: AwaitedHints,
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._hints = stores.hints
        self._awaited_hints = awaited_hints
        self._stalled_s = serve_uncommitted_after_s(ctx.config.hedge_delay_s)
        self._engine = stores.engine
        self._objects = stores.objects
        self._terms = stores.terms
        self._rebuild = stores.rebuild
        self._now_ms = time.synchronised_now_ms
        self._cache = IndexRowsCache(self._now_ms, lambda: asyncio.get_running_loop().time())

    def handlers(self) -> Handlers:
        find = immediate_handler(self._find)
        return {FindRows: find, FindRowsInReverse: find, FindGroupRows: self._on_group_query}

    def _on_group_query(self, request: FindGroupRows, incoming: IncomingCall) -> None:
        if not request.group or len(request.partitions) != 1:
            raise BadRequest("a query within a group must name the group and its partition")
        if request.stands_in_for:
            self._check(request)
            self._ctx.tasks.spawn(self._answer_from_hints(request, incoming), "search hints")
            return
        page = self._find(request)
        entry = group_entry(request.bucket, request.group[:-1])
        holders = self._awaited_hints.find_holders([entry])
        incoming.respond(GroupRowsPage(page.rows, page.digests, page.until, list(holders)))

    async def _answer_from_hints(self, request: FindGroupRows, incoming: IncomingCall) -> None:
        target = NodeId(request.stands_in_for)
        try:
            if not is_node_id(target):
                raise BadRequest("stands_in_for is not a valid node id")
            async with asyncio.timeout_at(incoming.deadline_s):
                page = await find_hinted_rows(
                    self._hints, target, request.partitions[0], _query_of(request), request.limit
                )
        except TimeoutError:
            incoming.respond(DeadlineExceeded(definite=True))
        except DynamoError as error:
            incoming.respond(error)
        else:
            incoming.respond(page)

    def _find(self, request: _Request) -> RowsPage:
        self._check(request)
        if not self._rebuild.has_all_data:
            raise Corrupted("some keys may have been lost with the disk")
        if request.field != KEYS and not self._terms.is_complete:
            raise NotReady("values written before the upgrade are still being indexed")
        self._dead_spans(request).check_time(self._now_ms)
        if self._engine.is_cold:
            first = islice(self._candidates(request), request.limit + 1)
            self._objects.fetcher.require_summaries_cached(
                [candidate.key for candidate in first if candidate.key]
            )
        return self._page(request)

    def _check(self, request: _Request) -> None:
        partitions = request.partitions
        if not 0 < request.limit <= ROWS_MAX or len(partitions) > PARTITIONS_MAX:
            raise BadRequest(
                f"query page must request between 1 and {ROWS_MAX} rows from at most"
                f" {PARTITIONS_MAX} partitions"
            )
        if partitions and not 0 <= min(partitions) <= max(partitions) < self._view.ring.partitions:
            raise BadRequest("partition number is out of range")
        if request.policy not in _POLICIES:
            raise BadRequest(f"{request.policy} is not a valid conflict policy")

    def _dead_spans(self, request: _Request) -> DeadSpans:
        return self._objects.dead_spans if request.field == KEYS else self._terms.dead_spans

    def _candidates(self, request: _Request) -> Iterator[Candidate]:
        dead = self._dead_spans(request)
        query = _query_of(request)
        return find_candidates(self._engine, dead, query, request.partitions, request.limit)

    def _page(self, request: _Request) -> RowsPage:
        self._cache.drop_unused()
        dead_runs = DeadRunRecorder(
            self._engine, self._objects, self._dead_spans(request), _query_of(request), self._now_ms
        )
        page = _QueryPage(request, self._objects, self._cache, dead_runs)
        until = b""
        previous_stem = b""
        for stem, alike in groupby(self._candidates(request), attrgetter("stem")):
            if page.is_full:
                until = boundary_between(previous_stem, stem)
                break
            page.add(alike)
            previous_stem = stem
        stalled = self._objects.stalled_states(request.partitions, request.bucket, self._stalled_s)
        if stalled:
            page.add_stalled(stalled, until)
        if page.surplus:
            with suppress(Overloaded):  # the next query finds these stale entries again
                self._terms.remove_stale_entries(page.surplus)
        return page.reply(until)


class _LocalRows(NamedTuple):
    """The index rows and the digest of this node's copy of a key."""

    rows: ObjectIndexRows
    digest: int

    def digest_of(self, start: bytes) -> int | None:
        """The digest to report for this term's index row; None if the object is deleted or expired.

        It is `UNSURE` if only a quorum read can tell whether the row is visible.
        """
        held, shown = self.rows
        if shown is None:
            return None
        return self.digest if shown is held or start in shown else UNSURE


class _QueryPage:
    """Builds one page of this node's answer to a range or index query.

    Attributes:
        surplus: the storage keys of index entries that their objects do not have.
    """

    def __init__(
        self,
        request: _Request,
        objects: ObjectStore,
        cache: IndexRowsCache,
        dead_runs: DeadRunRecorder,
    ) -> None:
        self.surplus: list[bytes] = []
        self._query = _query_of(request)
        self._limit = request.limit
        self._partitions = set(request.partitions)
        self._conflicts = Conflicts(request.policy)
        self._objects = objects
        self._cache = cache
        self._dead_runs = dead_runs
        self._digests: dict[bytes, int] = {}
        self._candidates = self._read_bytes = 0
        self._prefix = field_prefix(request.bucket, request.field, self._query.group)
        # Cached, so that a value with thousands of index terms is read only once.
        self._rows_by_key: dict[bytes, _LocalRows | None] = {}
        self._starts: dict[tuple[bytes, bytes], dict[bytes, bytes]] = {}

    @property
    def is_full(self) -> bool:
        read_ahead = self._dead_runs.read_keys // _BULK_READS_PER_CANDIDATE
        return (
            len(self._digests) >= self._limit
            or self._candidates + read_ahead >= CANDIDATES_MAX
            or self._read_bytes + self._dead_runs.read_bytes > PAGE_BYTES_MAX
        )

    def add(self, alike: Iterator[Candidate]) -> None:
        """Check index entries against their objects, and add those that match to the page.

        `alike` has the entries that are equal once truncated to the length of a storage key.
        """
        for count, candidate in enumerate(alike):
            if count == ALIKE_MAX or (count and self._read_bytes > ALIKE_BYTES_MAX):
                raise BadRequest(
                    f"cannot sort the results: more than {ALIKE_MAX} results, or"
                    f" {ALIKE_BYTES_MAX >> 20} MiB of values, share the first"
                    f" {len(candidate.stem)} bytes of their term and key; use shorter terms and"
                    " keys"
                )
            self._candidates += 1
            key = candidate.key or self._key_at(candidate.object_storage_key)
            if key and self._objects.partition_of(key) in self._partitions:
                self._take(candidate, key)

    def add_stalled(self, states: Mapping[bytes, bytes], until: bytes) -> None:
        """Report the old and new rows of writes that are waiting for a stalled disk as `UNSURE`.

        Stand-ins may have acknowledged these writes, so only a read can tell which rows exist.
        """
        query = self._query
        for row in self._digests:
            if query.bucket + key_name_in_row(query.field, row) in states:
                self._digests[row] = UNSURE
        for key, state in states.items():
            for start in stored_term_prefixes(query.field, state):
                row = start + key[len(query.bucket) :]
                if query.contains_row(row) and query.is_before(row, until):
                    self._digests[row] = UNSURE

    def _key_at(self, object_storage_key: bytes) -> bytes | None:
        if not object_storage_key:
            raise Corrupted("index entry is damaged")
        if int.from_bytes(object_storage_key[:PARTITION_BYTES]) not in self._partitions:
            return None
        key = self._objects.key_at_storage_key(object_storage_key)
        return key if key and key.startswith(self._query.bucket) else None

    def _take(self, candidate: Candidate, key: bytes) -> None:
        if key not in self._rows_by_key:
            self._rows_by_key[key] = self._read(key)
        query = self._query
        local_rows = self._rows_by_key[key]
        name = key[len(query.bucket) :]
        start: bytes | None = b""
        if query.field != KEYS and candidate.key:
            start = candidate.storage_key[len(self._prefix) :].removesuffix(name)
        elif query.field != KEYS:
            start = self._recover_truncated_term(candidate, key)
        if start is not None and (local_rows is None or start in local_rows.rows.held):
            digest = UNSURE if local_rows is None else local_rows.digest_of(start)
            if digest is not None and query.contains_row(row := start + name):
                self._digests[row] = digest
            elif digest is None and candidate.key:
                self._dead_runs.record_from(candidate.storage_key)
        elif query.field != KEYS and not self._objects.has_pending_change(key):
            self.surplus.append(candidate.storage_key)

    def _recover_truncated_term(self, candidate: Candidate, key: bytes) -> bytes | None:
        """Recover the full term of a truncated index entry; None if its object has no such term."""
        if (local_rows := self._rows_by_key[key]) is None:
            raise Corrupted("cannot recover a long index term because its record is damaged")
        head = encoded_term_in_row(candidate.stem)
        name = key[len(self._query.bucket) :]
        if (key, head) not in self._starts:
            self._starts[key, head] = starts = {
                storage_key_of(self._prefix, start + name): start
                for start in local_rows.rows.held.terms_beginning_with(head)
            }
            self._read_bytes += len(starts) * KEY_BYTES_MAX
        return self._starts[key, head].get(candidate.storage_key)

    def _read(self, key: bytes) -> _LocalRows | None:
        """The index rows and digest of the local copy of a key; None if its record is damaged."""
        if key in self._objects.unverified.keys:
            return None
        if (state := self._objects.summary(key)) is None:
            return None if self._objects.is_lost(key) else _LocalRows(NO_ROWS, UNSURE)
        self._read_bytes += len(state)
        rows = self._cache.rows(key, state, self._query.field, self._conflicts)
        return _LocalRows(rows, state_digest(key, state))

    def reply(self, until: bytes) -> RowsPage:
        """The first rows that were found before `until`."""
        page = RowsPage([], [], until)
        size_bytes = 0
        for row in self._query.in_order(self._digests):
            if len(page.rows) == self._limit or size_bytes > ROWS_BYTES_MAX:
                page.until = boundary_between(page.rows[-1], row)
                break
            page.rows.append(row)
            page.digests.append(self._digests[row])
            size_bytes += len(row)
        return page


def _query_of(request: _Request) -> RangeQuery:
    bounds = request.bucket, request.field, request.start, request.stop
    if isinstance(request, FindGroupRows):
        return RangeQuery(*bounds, request.reverse, request.group)
    return RangeQuery(*bounds, isinstance(request, FindRowsInReverse))
