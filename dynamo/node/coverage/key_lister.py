"""Lists keys and buckets: each partition is scanned by as many replicas as a read asks.

R primaries list the keys of a partition in parallel, and their pages are merged (`scans.py`). So
with R + W > N every acknowledged write is listed, as it would be read. If one replica shows a value
of a key and another only a tombstone, or has lost its record, the key is read through a quorum to
find out. Keys that the replicas agree upon cost no read. `hint_survey.py` accounts for the sloppy
writes that are not on their primaries yet. A listing that cannot be complete fails, unless it is
given a `Completeness`.

The first pages of the next few partitions are requested ahead. Everything else is requested only
when the client has taken what came before.

A range of keys or of terms is found by asking each node once (`queries.py`). Within one group, only
the group's nodes are asked (`group_search.py`).
"""

import logging
from collections import deque
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Generator,
    Iterator,
    Mapping,
    Sequence,
    Set,
)
from contextlib import aclosing, contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from itertools import filterfalse
from typing import Any, Protocol

from dynamo.core.buckets.property_settings import LEVEL_14_SLOTS_BUCKET
from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.datatypes.members.queries import MemberQuery
from dynamo.core.datatypes.operations import ReadResult
from dynamo.core.ids import (
    TAG_START,
    Bucket,
    Key,
    decode_key,
    encode_bucket,
    generation_prefix,
    type_prefix,
)
from dynamo.core.queries.query import Completeness, RangeQuery, prefix_query
from dynamo.core.queries.rows import KEYS, visible_term_prefixes
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import BadRequest, DeadlineExceeded, NotReady, Overloaded, QuorumError
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.coverage.empty_gateways import EmptyGateways
from dynamo.node.coverage.group_search import GroupSearch
from dynamo.node.coverage.hint_survey import (
    TooManySilentNodes,
    complete_pages,
    wait_for_hints,
)
from dynamo.node.coverage.hinted_keys import (
    HintedKeys,
    HintedPartitionScan,
    HintedSearch,
    HintReads,
)
from dynamo.node.coverage.queries import IndexSearch
from dynamo.node.coverage.scans import ListingContext
from dynamo.node.coverage.term_encodings import find_in_both_encodings
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.work_budget import BYTES_PER_STEP
from dynamo.rpc.messages.coverage import ROWS_MAX

log = logging.getLogger(__name__)

LOOK_AHEAD = 4
"""For how many partitions ahead a listing requests the first page, to save round trips."""

BATCH_KEYS = 100
"""Key names are gathered across partitions until there are this many to send to the client."""

LISTINGS_MAX = 64
"""The most concurrent listings.

Each buffers some pages while its client reads: 300 KB with typical keys, 40 MB with the longest.
From a stand-in it buffers all keys of one partition, at most `HINTED_BYTES_MAX` bytes.
"""

_ROW_STEPS = 4  # the `WorkBudget` cost of merging and rendering one key or index row

_Pages = AsyncGenerator[list[bytes], None]


class KeyRead(Protocol):
    """A quorum read that starts when it is awaited.

    If `queries` is set and the key is a large collection, `query_results` afterwards holds what is
    left when its siblings are merged.
    """

    queries: Sequence[MemberQuery] | None
    query_results: ReadResult | None

    def __await__(self) -> Generator[Any, None, Siblings]: ...


class QuorumReader(Protocol):
    """Reads a key through a quorum."""

    def __call__(self, key: Key, quorum: ReadQuorum, *, timeout_s: float) -> KeyRead:
        """The merged state of the replicas that answer."""
        ...


class KeyLister(Part):
    """Lists the keys and buckets of a cluster."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, time: ClusterTime, send: Send, get: QuorumReader
    ) -> None:
        self._view = view
        self._send = send
        self._get = get
        self._clock_s = ctx.clock_s
        self._work_budget = ctx.work_budget
        self._cluster_ms = time.synchronised_now_ms
        self._replica_timeout_s = ctx.config.replica_timeout_s
        self._hedge_delay_s = ctx.config.hedge_delay_s or ctx.config.replica_timeout_s
        self._running_count = 0
        self._empty_gateways = EmptyGateways(view, send)

    def jobs(self) -> Mapping[str, Job]:
        return {"gateway check": self._empty_gateways.check}

    def metrics(self) -> Sequence[Metric]:
        return [Gauge("list_fsm_active", "key listings in progress", lambda: self._running_count)]

    async def list_keys(
        self,
        bucket: Bucket,
        quorum: ReadQuorum,
        conflicts: Conflicts,
        *,
        timeout_s: float,
        partitions: range | None = None,
        prefix: bytes | None = None,
        within: RangeQuery | None = None,
        completeness: Completeness | None = None,
    ) -> AsyncGenerator[list[bytes], None]:
        """Yield the names of all live keys of a bucket, in pages, each name once, in any order.

        `partitions` restricts the listing, and so does either `prefix` or the range `within`. Such
        keys are found by a range query, and come in order. Where that is not possible (with too few
        primaries, too many hints, or among very long keys), the remaining keys are filtered from a
        full scan.

        Raises:
            BadRequest: the bucket name is invalid.
            QuorumError: too few nodes answer, and `completeness` is None.
            NotReady: pending hints cannot be searched, and `completeness` is None.
            DeadlineExceeded: the listing did not finish in time.
            Overloaded: too many listings are under way.
        """
        whole = within or prefix_query(bucket, prefix or b"")
        is_range = prefix is not None or within is not None
        if whole.group:
            with suppress(BadRequest):
                rows = self.find_rows(
                    whole, quorum, conflicts, timeout_s=timeout_s, completeness=completeness
                )
                async with aclosing(rows):
                    async for page in rows:
                        whole = whole.rest_from(whole.boundary_after(page[-1]))
                        yield page
                return

        async def find(query: RangeQuery, coverage: ListingContext) -> _Pages:
            if is_range and not query.group:
                # With too few primaries, a partial scan finds more: it also asks the stand-ins.
                with suppress(QuorumError, BadRequest, NotReady):
                    doubtful = frozenset() if coverage.is_partial else coverage.doubtful
                    strict = replace(coverage, completeness=None, doubtful=doubtful)
                    async with aclosing(self._search(query, strict, partitions)) as pages:
                        async for page in pages:
                            query = query.rest_from(query.boundary_after(page[-1]))
                            yield page
                    return
            async with aclosing(self._scanned_keys(coverage, partitions)) as pages:
                async for page in pages:
                    yield list(filter(query.contains_row, page)) if is_range else page

        coverage = self.new_context(whole.bucket, quorum, conflicts, timeout_s, completeness)
        with self.limit_concurrency():
            find_all = partial(self._in_current_generation, whole, coverage, find)
            async with aclosing(complete_pages(coverage, find_all, partitions)) as pages:
                async for page in pages:
                    yield page

    def scan_keys(self, coverage: ListingContext, partitions: range | None) -> _Pages:
        """Like `list_keys`, for a caller that has already called `wait_for_hints`."""
        return self._in_current_generation(
            RangeQuery(coverage.prefix),
            coverage,
            lambda _, context: self._scanned_keys(context, partitions),
        )

    async def find_rows(
        self,
        query: RangeQuery,
        quorum: ReadQuorum,
        conflicts: Conflicts,
        *,
        timeout_s: float,
        max_rows: int | None = None,
        completeness: Completeness | None = None,
        is_exact: bool = False,
        hint_reads: HintReads | None = None,
    ) -> AsyncGenerator[list[bytes], None]:
        """A query's first `max_rows` rows, or all, in order and in pages.

        A query that `is_exact` asks for one term, and matches it in both UTF-8 and Latin-1.
        The results that needed hints are added to `hint_reads`, since a plain read may miss them.

        Raises:
            BadRequest: too many rows share a long prefix to be sorted.
            QuorumError: too few nodes answer, and `completeness` is None.
            NotReady: pending hints cannot be searched, and `completeness` is None.
            DeadlineExceeded: the listing did not finish in time.
            Overloaded: too many listings are under way.
        """
        coverage = self.new_context(query.bucket, quorum, conflicts, timeout_s, completeness)
        coverage.is_in_group = bool(query.group)

        def find(range_query: RangeQuery, context: ListingContext) -> _Pages:
            def search(part: RangeQuery) -> _Pages:
                if part.group:
                    read = partial(self._read_starts, context, part.field, part.bucket)
                    report = completeness or Completeness()
                    in_group = GroupSearch(part, context, read, report, self._hedge_delay_s)
                    return in_group.pages(max_rows)
                return self._search(part, context, None, max_rows, hint_reads)

            return (
                find_in_both_encodings(range_query, search, max_rows)
                if is_exact
                else search(range_query)
            )

        search_all = partial(self._in_current_generation, query, coverage, find)
        pages = search_all() if query.group else complete_pages(coverage, search_all)
        is_like_a_read = query.group and max_rows is not None and max_rows <= ROWS_MAX
        with nullcontext() if is_like_a_read else self.limit_concurrency(logs=False):
            async with aclosing(pages):
                async for page in pages:
                    yield page

    async def _in_current_generation(
        self,
        query: RangeQuery,
        coverage: ListingContext,
        find: Callable[[RangeQuery, ListingContext], _Pages],
    ) -> _Pages:
        """Yield the pages of `find` for the keys written since the bucket's last flush (FLUSHDB).

        If this node has missed an acknowledged flush, it learns of it with the first page, and the
        search restarts. A later flush ends the search, since no key has existed throughout.
        """
        generations = self._view.generations
        share = self._work_budget.new_share(coverage.remaining_s)
        has_begun = False
        while not has_begun:
            prefix = generations.add_tag(query.bucket)
            pages = find(query._replace(bucket=prefix), coverage.with_prefix(prefix))
            async with aclosing(pages):
                async for page in pages:
                    page_bytes = sum(map(len, page))
                    await share.spend(len(page) * _ROW_STEPS + page_bytes // BYTES_PER_STEP)
                    if not generations.is_in_current_generation(prefix):
                        break
                    # Leave out keys written after a first flush that this node has not heard of:
                    # repair may bring them before gossip announces the flush.
                    is_mixed = query.field == KEYS and prefix == query.bucket
                    if rows := [r for r in page if not (is_mixed and r.startswith(TAG_START))]:
                        has_begun = True
                        yield rows
            has_begun |= generations.is_in_current_generation(prefix)

    def _search(
        self,
        query: RangeQuery,
        coverage: ListingContext,
        partitions: range | None,
        max_rows: int | None = None,
        hint_reads: HintReads | None = None,
    ) -> AsyncGenerator[list[bytes], None]:
        searched_partitions = (
            range(self._view.ring.partitions) if partitions is None else partitions
        )
        read = partial(self._read_starts, coverage, query.field, query.bucket)
        search = IndexSearch(query, coverage, searched_partitions, read)
        if not coverage.hint_slots:
            return search.pages(max_rows)
        with_hints = HintedSearch(query, coverage, searched_partitions, read, hint_reads)
        return with_hints.pages(search.pages(None), max_rows)

    async def _scanned_keys(
        self, coverage: ListingContext, partitions: range | None
    ) -> AsyncGenerator[list[bytes], None]:
        prefix = coverage.prefix
        batch: list[bytes] = []
        enough = 1  # the first names go out at once
        for scan in self._scans(coverage, partitions):
            while not scan.ended:
                if len(batch) >= enough:
                    yield batch
                    batch = []
                    enough = BATCH_KEYS
                found = await scan.read_next_keys()
                coverage.extend_deadline()
                batch += [key[len(prefix) :] for key in found.live]
                for key in found.contested:
                    if await self._is_live(key, scan):
                        batch.append(key[len(prefix) :])
                    coverage.extend_deadline()
        if batch:
            yield batch

    async def list_buckets(
        self,
        bucket_type: bytes,
        quorum: ReadQuorum,
        conflicts: Conflicts,
        *,
        timeout_s: float,
        completeness: Completeness | None = None,
    ) -> AsyncIterator[list[bytes]]:
        """The names of all buckets of a type that hold live keys, each once, in no order.

        The quorum and the conflict policy are those of the bucket type, for all its buckets.

        Raises:
            QuorumError: too few nodes answer, and `completeness` is None.
            NotReady: pending hints cannot be searched, and `completeness` is None.
            DeadlineExceeded: the listing did not finish in time.
            Overloaded: too many listings are under way.
        """
        prefix = type_prefix(bucket_type)
        generations = self._view.generations
        coverage = self.new_context(
            prefix, quorum, conflicts, timeout_s, completeness, buckets_only=True
        )
        hidden_type, hidden = LEVEL_14_SLOTS_BUCKET
        listed = {hidden} if bucket_type == hidden_type else set()
        with self.limit_concurrency():
            await wait_for_hints(coverage)
            for scan in self._scans(coverage):
                # Each replica skips to the next bucket after its first live key. If the replicas
                # disagree on that key, their pages do not show whether the bucket has a live key.
                in_doubt: set[bytes] = set()
                while not scan.ended:
                    found = await scan.read_next_keys()
                    flushed = filterfalse(generations.is_in_current_generation, found.live)
                    in_doubt.update(decode_key(key).bucket for key in (*found.contested, *flushed))
                    names = {decode_key(key).bucket for key in found.live} - in_doubt - listed
                    listed |= names
                    if names:
                        yield sorted(names)
                for name in sorted(in_doubt - listed):
                    bucket = encode_bucket(Bucket(bucket_type, name))
                    whole = coverage.with_prefix(generations.add_tag(bucket))
                    if await self._holds_keys(HintedPartitionScan(scan.partition, whole)):
                        listed.add(name)
                        yield [name]
            unreachable = self._view.peers() - self._view.reachable
            if coverage.doubtful or coverage.hint_slots or coverage.failed or unreachable:
                for name in await self._buckets_with_other_n_val(bucket_type, coverage, listed):
                    yield [name]

    async def _buckets_with_other_n_val(
        self, bucket_type: bytes, coverage: ListingContext, listed: Set[bytes]
    ) -> list[bytes]:
        """The unlisted buckets that have keys, among those whose `n_val` differs from their type's.

        A scan of the type finds them only if it can read the first primaries of each partition.
        """
        found = []
        for bucket, properties in sorted(self._view.properties.properties_in_use().items()):
            is_unlisted = bucket.bucket_type == bucket_type and bucket.bucket not in listed
            if is_unlisted and bucket.bucket and properties.n_val != coverage.quorum.n:
                own = self.new_context(
                    encode_bucket(bucket),
                    properties.read_quorum(),
                    properties.conflicts,
                    coverage.remaining_s,
                    coverage.completeness,
                )
                if await self._has_any_key(own):
                    found.append(bucket.bucket)
        return found

    async def _has_any_key(self, coverage: ListingContext) -> bool:
        """One key is proof, so this fails only if a partial scan finds none."""
        attempt = replace(coverage, completeness=Completeness())
        await wait_for_hints(attempt)
        async with aclosing(self.scan_keys(attempt, None)) as pages:
            if await anext(pages, None):
                return True
        if not attempt.is_partial:
            return False
        await wait_for_hints(coverage)
        async with aclosing(self.scan_keys(coverage, None)) as pages:
            return bool(await anext(pages, None))

    @contextmanager
    def limit_concurrency(self, *, logs: bool = True) -> Iterator[None]:
        """Count a listing as running, or raise `Overloaded` if too many are.

        With `logs`, log the replicas' errors, which the listing's client may not see.
        """
        if self._running_count >= LISTINGS_MAX:
            raise Overloaded(f"too many concurrent listings (limit: {self._running_count})")
        self._running_count += 1
        try:
            yield
        except QuorumError as error:
            if logs and error.reason and not isinstance(error, TooManySilentNodes):
                log.error("key listing failed", extra={"reason": error.reason})
            raise
        finally:
            self._running_count -= 1

    def new_context(
        self,
        prefix: bytes,
        quorum: ReadQuorum,
        conflicts: Conflicts,
        timeout_s: float,
        completeness: Completeness | None,
        *,
        buckets_only: bool = False,
    ) -> ListingContext:
        """The parameters of a listing of the keys in an encoded bucket or bucket type."""
        return ListingContext(
            self._view,
            self._send,
            self._clock_s,
            prefix=prefix,
            quorum=quorum,
            conflicts=conflicts,
            buckets_only=buckets_only,
            deadline_s=self._clock_s() + timeout_s,
            replica_timeout_s=self._replica_timeout_s,
            completeness=completeness if completeness and completeness.allows_partial else None,
            empty_gateways=self._empty_gateways.nodes,
        )

    def _scans(
        self, coverage: ListingContext, partitions: range | None = None
    ) -> Iterator[HintedPartitionScan]:
        """Yield a scan for each partition, with the next `LOOK_AHEAD` scans already started."""
        begun: deque[HintedPartitionScan] = deque()
        for partition in range(self._view.ring.partitions) if partitions is None else partitions:
            scan = HintedPartitionScan(partition, coverage)
            scan.begin()
            begun.append(scan)
            if len(begun) > LOOK_AHEAD:
                yield begun.popleft()
        while begun:
            yield begun.popleft()

    async def _holds_keys(self, scan: HintedPartitionScan) -> bool:
        """Whether a scan finds a live key."""
        while not scan.ended:
            found = await scan.read_next_keys()
            if found.live:
                return True
            for key in found.contested:
                if await self._is_live(key, scan):
                    return True
        return False

    async def _is_live(self, key: bytes, scan: HintedPartitionScan) -> bool:
        """Whether a client that reads the key would be shown a value."""
        coverage = scan.coverage
        bucket = generation_prefix(key)
        name = key[len(bucket) :]
        try:
            return bool(await self._read_starts(coverage, KEYS, bucket, name, scan.hinted))
        except QuorumError as error:
            coverage.mark_partial_or_raise(error)
            return False

    async def _read_starts(
        self,
        coverage: ListingContext,
        field: bytes,
        bucket: bytes,
        name: bytes,
        hinted: HintedKeys | None = None,
    ) -> set[bytes]:
        """Read a key through a quorum, and return its index terms (`visible_term_prefixes`)."""
        key = bucket + name
        hints = EMPTY if hinted is None else await hinted.read(key)
        timeout_s = coverage.remaining_s
        if timeout_s <= 0:
            raise DeadlineExceeded(definite=True)
        read = partial(self._get, decode_key(key), coverage.read_quorum(key), timeout_s=timeout_s)
        try:
            if root_chunk_ids_in_siblings(state := await read()) and len(state) > 1:
                # A large collection with siblings may turn out empty when they are merged. Only its
                # chunks show that, so read it again with them.
                (request := read()).queries = ()
                state = await request
                if request.query_results is not None and request.query_results.found is None:
                    return set()
        except QuorumError:
            # The log names the key, so that an operator need not look for it among a million.
            if coverage.completeness is None:
                log.warning("key listing stopped at an unreadable key", extra={"key": repr(key)})
            raise
        if hints is not EMPTY:
            state = state.merge(hints)
        return visible_term_prefixes(field, state, coverage.conflicts, self._cluster_ms)
