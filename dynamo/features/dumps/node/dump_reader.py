"""Reads the pages of a dump, so that it has every write that was acknowledged before it began.

A read of R primaries would miss sloppy writes that wait in hints, or that a hint has brought to a
former replica. So a dump relies on a counting argument:

1. A write is acknowledged by W distinct nodes, each for another primary.
2. The dump first waits for the delivery of existing hints. A node is *behind* if it does not report
   its hints, or if a hint for it is not delivered in time.
3. Each page is read from all nodes, primaries or not. No move hides a copy then: a node drops one
   only long after others have confirmed it, and a page counts only with the current placement.
4. So each node that is behind or silent hides at most one of the W copies. If they are fewer than
   W, the page has the write or what replaced it. Otherwise it is refused.

   For example, with W = 2 one node may be down, because another has each write. With two nodes
   down, the page is refused: they may hold both copies of a write.

If quorums count machines, the same holds for each machine (`Placement.largest_quorum_among`).

A request can lower its W, so a page names every node that it was read without. Unless the dump is
strict, it also names a bucket with W = 1 instead of being refused (`core/dumps/absences.py`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from dynamo.core.buckets.property_settings import SLOTS_PREFIXES
from dynamo.core.cluster.placement import Placement, QuorumUnit
from dynamo.core.cluster.preference_list import Slot
from dynamo.core.datatypes.locks import has_lock_with_slot, without_locks
from dynamo.core.dumps.absences import AbsenceLimits, absence_limits
from dynamo.core.ids import (
    TAG_START,
    Bucket,
    NodeId,
    bucket_and_type_prefixes,
    decode_bucket,
    generation_prefix,
    type_prefix,
)
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.reports.local_copies import Hints
from dynamo.core.reports.wording import pluralize, subject_and_verb
from dynamo.errors import NotReady, RequestError, StaleEpoch
from dynamo.features.dumps.node.chunk_dumper import ChunkDumper, have_enough_chunks_for_page
from dynamo.features.dumps.rules.bucket_entries import selected_bucket_properties
from dynamo.features.dumps.rules.contents import (
    DumpCursor,
    DumpGaps,
    DumpPage,
    DumpPageRequest,
    KeySelection,
)
from dynamo.features.dumps.rules.tracking import RereadRequest
from dynamo.node.coverage import scans
from dynamo.node.coverage.bulk_replica_client import (
    PAGE_BYTES,
    BulkReplicaClient,
    MergedKeyCopies,
)
from dynamo.node.coverage.replica_scans import ReplicaScan, merge_sort_key
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.work_budget import BYTES_PER_STEP, WorkBudget
from dynamo.rpc.messages.coverage import KeysPage, ListKeys
from dynamo.storage.records import CUT_BYTES, PARTITION_BYTES, prefix_range_end

HINTS_S_MAX: Final = 20.0
HINTS_POLL_S: Final = 0.5

FIND_EMPTY_S_MAX: Final = 60.0
"""The time limit of `find_empty`. It is half of the time that `dynamo restore` waits for a node."""

PAGE_S: Final = 1.0
"""After this time a page is returned even if it is not full."""

_KEY_STEPS: Final = 16  # the `WorkBudget` cost of reading and comparing the copies of one key


class DumpReader:
    """Reads dumps. It keeps nothing between pages, so any node can read the next."""

    def __init__(
        self,
        view: ClusterView,
        time: ClusterTime,
        replica_client: BulkReplicaClient,
        chunks: ChunkDumper,
        hints: Callable[[], Awaitable[Mapping[NodeId, Hints | None]]],
        work_budget: WorkBudget,
        resolve_if_locked: Callable[[bytes, bytes], bool],
    ) -> None:
        """`hints` asks all members which hints they hold."""
        self._resolve_if_locked = resolve_if_locked
        self.chunks = chunks
        self._view = view
        self._replica_client = replica_client
        self._hints = hints
        self._work_budget = work_budget
        self._cluster_ms = time.majority_lower_bound_ms
        self._clock_s = asyncio.get_running_loop().time

    async def wait_for_hints(self) -> list[NodeId]:
        """Wait for the delivery of existing hints. Returns the nodes that may still lack writes.

        These are the nodes that do not report their hints, and those whose hints did not reach them
        in time.
        """
        until_s = self._clock_s() + HINTS_S_MAX
        reports = await self._hints()
        silent = {node for node in possible_holders(self._view) if reports.get(node) is None}
        awaited = {(holder, target) for holder, target in _held(reports) if target not in silent}
        while awaited and self._clock_s() < until_s:
            await asyncio.sleep(HINTS_POLL_S)
            reports = await self._hints()
            held = _held(reports)
            awaited = {pair for pair in awaited if pair in held or reports.get(pair[0]) is None}
        return sorted(silent.union(target for _, target in awaited))

    async def read_page(self, request: DumpPageRequest) -> DumpPage:
        """The live keys after a cursor, from one partition or several.

        Raises:
            BadRequest: the selection is not valid.
            NotReady: too many nodes do not answer or may lack writes, so keys could be missing.
            StaleEpoch: the replicas have changed; ask again.
        """
        until_s = self._clock_s() + PAGE_S
        limits = self._absence_limits(request.selection, strict=request.strict)
        gaps = DumpGaps()
        locked: list[bytes] = []
        page = DumpPage([], [], request.cursor)
        size_bytes = 0
        share = self._work_budget.new_share()
        while page.cursor.partition < self._view.ring.partitions:
            try:
                more = page.cursor.page_of_partly_dumped_key() or await self._read_partition(
                    request, page.cursor, limits
                )
                gaps = gaps.union(more.gaps)
                locked += more.locked or ()
                more = await self.chunks.add_chunks_to_page(more, page.cursor, request)
            except RequestError:
                if page.cursor == request.cursor:
                    raise
                break
            await share.spend(_steps_for(more))
            page = page.concatenate(more)
            size_bytes += sum(map(len, more.states))
            is_full = len(page.keys) >= scans.PAGE_KEYS or size_bytes >= PAGE_BYTES
            if is_full or have_enough_chunks_for_page(page.pieces) or self._clock_s() >= until_s:
                break
        current = list(map(self._view.generations.is_in_current_generation, page.keys))
        page = replace(page, gaps=gaps if gaps.nodes else UNSET).only_keys(current)
        return replace(page, locked=locked) if request.is_tracked else page.without_generations()

    async def reread(self, request: RereadRequest) -> DumpPage:
        """Read the first of some keys again, or the chunks of one. Raises as `read_page` does."""
        view = self._view
        asked = request.page
        if (unfinished := asked.cursor.page_of_partly_dumped_key()) is not None:
            return await self.chunks.add_chunks_to_page(unfinished, asked.cursor, asked)
        placement = view.placement
        nodes = sorted(view.reachable)
        found = await self._replica_client.read(request.keys, lambda _: nodes, view.ring.epoch)
        absent = {*asked.behind, *possible_holders(view).difference(nodes)}
        cursor = DumpCursor(after=found[-1].key)
        limits = self._absence_limits(asked.selection, strict=asked.strict)
        page = self._page_of(found, nodes, absent, placement, asked, limits, cursor)
        await self.chunks.pin(page)
        await self._work_budget.new_share().spend(_steps_for(page))
        return page

    async def find_empty(self, names: Set[Bucket]) -> set[Bucket]:
        """The types and buckets among `names` that provably contain no live key.

        The proof is the same counting argument as for a dump. A name is omitted if too few nodes
        respond, or if time runs out.
        """
        until_s = self._clock_s() + FIND_EMPTY_S_MAX
        empty = set[Bucket]()
        behind = await self.wait_for_hints()
        for bucket_type in sorted({name.bucket_type for name in names}):
            candidates = {name for name in names if name.bucket_type == bucket_type}
            limits = self._absence_limits(KeySelection(bucket_type), strict=True)
            partition = 0
            while candidates and partition < self._view.ring.partitions:
                placement = self._view.placement
                try:
                    unheard = await self._drop_occupied(candidates, bucket_type, partition, until_s)
                except StaleEpoch:
                    await asyncio.sleep(HINTS_POLL_S)
                    continue
                if self._clock_s() >= until_s:
                    candidates.clear()
                if absent := unheard.union(behind):
                    hidden_copies = placement.largest_quorum_among(absent)
                    candidates = {
                        name for name in candidates if hidden_copies < limits.copies_in(name)
                    }
                partition += 1
            empty |= candidates
        return empty

    async def _drop_occupied(
        self, candidates: set[Bucket], bucket_type: bytes, partition: int, until_s: float
    ) -> set[NodeId]:
        """Remove the candidates that have a key in a partition. Returns the nodes that failed."""
        view = self._view
        prefix = type_prefix(bucket_type)
        first = ListKeys(
            partition=partition,
            bucket=prefix,
            after=b"",
            limit=scans.PAGE_KEYS,
            buckets_only=True,
            stands_in_for="",
            policy=Conflicts.SIBLINGS,
            epoch=view.ring.epoch,
        )
        unheard = set(possible_holders(self._view).difference(view.reachable))
        pending = [(node, first) for node in sorted(view.reachable)]
        while pending and candidates and self._clock_s() < until_s:
            requests = pending
            pending = []
            replies = await self._replica_client.ask_all(requests)
            for (node, request), reply in zip(requests, replies, strict=True):
                if not isinstance(reply, KeysPage) or not _is_valid(reply):
                    unheard.add(node)
                    continue
                if reply.last:
                    pending.append((node, replace(request, after=reply.last)))
                for key in reply.keys:
                    if key < (start := self._generation_start(key)):
                        # The bucket's first key was flushed, but newer keys may follow it.
                        pending.append((node, replace(first, bucket=start)))
                    elif not key.startswith(SLOTS_PREFIXES):
                        bucket = decode_bucket(bucket_and_type_prefixes(key)[0])
                        candidates -= {bucket, Bucket(bucket_type, b"")}
        return unheard

    def _absence_limits(self, selection: KeySelection, *, strict: bool) -> AbsenceLimits:
        return absence_limits(
            selected_bucket_properties(self._view.properties, selection),
            strict=strict,
            is_n_val_changing=self._view.replica_count_overrides.is_changing,
        )

    async def _read_partition(
        self, request: DumpPageRequest, cursor: DumpCursor, limits: AbsenceLimits
    ) -> DumpPage:
        """Read the next keys and states of one partition for a dump.

        Each node lists a page of its keys. The result ends where the first of these pages ends,
        because all nodes have listed that far.
        """
        placement = self._view.placement  # a later one says nothing about these listings
        ring = self._view.ring
        generations = self._view.generations
        prefix = generations.add_tag(request.selection.encoded_key_prefix())
        listings = await self._listings(cursor, prefix)
        # This node has learned of a flush while the keys were listed, so list them again.
        if prefix != generations.add_tag(request.selection.encoded_key_prefix()):
            return DumpPage([], [], cursor)
        if cursor.after and cursor.after < self._generation_start(cursor.after):
            # The cursor's bucket was flushed during the dump. Skip its new keys in this partition:
            # some may be in the dump already, and a restore would merge their old and new values.
            tagged_keys = bucket_and_type_prefixes(cursor.after)[0] + TAG_START
            return DumpPage(
                [], [], DumpCursor(cursor.partition, prefix_range_end(tagged_keys) or b"")
            )
        keys, holders, until = self._merge_listings(listings, prefix, request)
        found = await self._replica_client.read(
            keys[: scans.PAGE_KEYS], lambda _: holders, ring.epoch
        )
        if len(found) < len(keys):
            until = found[-1].key
        absent = {*request.behind, *possible_holders(self._view).difference(listings)}
        after = (
            DumpCursor(cursor.partition + 1)
            if until is None
            else DumpCursor(cursor.partition, until)
        )
        return self._page_of(found, holders, absent, placement, request, limits, after)

    def _page_of(
        self,
        found: Sequence[MergedKeyCopies],
        holders: Sequence[NodeId],
        absent: set[NodeId],
        placement: Placement,
        request: DumpPageRequest,
        limits: AbsenceLimits,
        after: DumpCursor,
    ) -> DumpPage:
        """The live keys among those that were read from `holders`, if enough have responded."""
        # Count the missing answers per key: different keys may be damaged on different nodes.
        unread = [
            set(holders) - set(copies.clocks)
            for copies in found
            if len(copies.clocks) < len(holders)
        ]
        hidden_copies = _count_hidden_copies(
            absent, unread, placement, limits, best_effort=request.best_effort
        )
        at_risk = limits.buckets_at_risk(hidden_copies)
        gaps = DumpGaps(tuple(absent.union(*unread)), tuple(at_risk))
        now_ms = self._cluster_ms()
        live = [copies for copies in found if copies.state and not is_dead(copies.state, now_ms)]
        states = [without_locks(copies.state) for copies in live]
        page = DumpPage([copies.key for copies in live], states, after, bool(at_risk), gaps=gaps)
        return replace(page, locked=self._locked_keys(found)) if request.is_tracked else page

    def _locked_keys(self, found: Sequence[MergedKeyCopies]) -> list[bytes]:
        """The keys that an atomic write has locked. Abandoned locks are resolved meanwhile."""
        is_current = self._view.generations.is_in_current_generation
        return [
            copies.key
            for copies in found
            if has_lock_with_slot(copies.state)
            and is_current(copies.key)
            and self._resolve_if_locked(copies.key, copies.state)
        ]

    def _merge_listings(
        self, listings: Mapping[NodeId, ReplicaScan], prefix: bytes, request: DumpPageRequest
    ) -> tuple[list[bytes], list[NodeId], bytes | None]:
        """Take the range of keys that every listing covers.

        Returns:
            The selected keys in order, the nodes that have any key in the range, and the end of the
            range, which is None at the end of the partition.
        """
        ends = [listing.last for listing in listings.values() if listing.last]
        until = min(ends, key=merge_sort_key, default=None)
        taken = {node: listing.pop_keys_until(until) for node, listing in listings.items()}
        # Move the cursor past keys that were flushed earlier. Otherwise the next call would take
        # the bucket for one that was flushed during the dump, and skip its keys.
        until = until and max(until, self._generation_start(until))
        holders = [node for node, (live, dead) in taken.items() if live or dead]
        is_current = self._view.generations.is_in_current_generation
        listed = {key for live, _ in taken.values() for key in live}
        if request.is_tracked:  # a key without a value can be locked too
            listed.update(*(dead for _, dead in taken.values()))
        bucket_types = set(request.bucket_types)
        selected = (
            key
            for key in filter(is_current, listed)
            if key.startswith(prefix)
            and bucket_and_type_prefixes(key)[1][1:] in bucket_types
            and not key.startswith(SLOTS_PREFIXES)
        )
        return sorted(selected, key=merge_sort_key), holders, until

    def _generation_start(self, key: bytes) -> bytes:
        """The prefix of all keys written to an encoded key's bucket since its last flush."""
        return self._view.generations.add_tag(bucket_and_type_prefixes(key)[0])

    async def _listings(self, cursor: DumpCursor, prefix: bytes) -> dict[NodeId, ReplicaScan]:
        """The next keys of each node that answers; some may not have the prefix."""
        view = self._view
        # Shorten the prefix: a listing starts after it, so it would skip a key equal to the prefix,
        # and long storage keys are truncated.
        if prefix and len(prefix) > len(generation_prefix(prefix)):
            prefix = prefix[:-1][: CUT_BYTES - PARTITION_BYTES]
        request = ListKeys(
            partition=cursor.partition,
            bucket=prefix,
            after=cursor.after,
            limit=scans.PAGE_KEYS,
            buckets_only=False,
            stands_in_for="",
            policy=Conflicts.SIBLINGS,
            epoch=view.ring.epoch,
        )
        nodes = sorted(view.reachable)
        replies = await self._replica_client.ask_all([(node, request) for node in nodes])
        listings = {node: ReplicaScan(Slot(node), cursor.after) for node in nodes}
        for node, reply in zip(nodes, replies, strict=True):
            listings[node].add_reply(reply, _is_valid)
        return {node: listing for node, listing in listings.items() if not listing.has_failed}


def possible_holders(view: ClusterView) -> frozenset[NodeId]:
    """The nodes that may hold one of the W copies of an acknowledged write.

    That includes leaving nodes and new gateways, which may hold hints.
    """
    members = view.placement.members
    return view.placement.replica_nodes.union(node for node in members if not view.is_removed(node))


def _steps_for(page: DumpPage) -> int:
    return len(page.keys) * _KEY_STEPS + sum(map(len, page.states)) // BYTES_PER_STEP


def _held(reports: Mapping[NodeId, Hints | None]) -> set[tuple[NodeId, NodeId]]:
    """The pairs of a node that holds hints and the target of those hints."""
    return {
        (holder, kept.target)
        for holder, report in reports.items()
        if report
        for kept in report.hints
        if kept.hints
    }


def _is_valid(page: KeysPage) -> bool:
    return all(page.keys)


def _count_hidden_copies(
    absent: set[NodeId],
    unread: list[set[NodeId]],
    placement: Placement,
    limits: AbsenceLimits,
    *,
    best_effort: bool,
) -> int:
    """The most copies of one write that a page may have missed.

    `absent` nodes count for all keys, and each set in `unread` counts for one key.

    Raises:
        NotReady: an acknowledged write could be missing, and the dump is not `best_effort`.
    """
    absences = (absent | nodes for nodes in unread)
    worst = max(absences, key=placement.largest_quorum_among, default=absent)
    hidden_copies = placement.largest_quorum_among(worst)
    if hidden_copies >= limits.fails_at and not best_effort:
        raise _too_few_nodes_error(worst, min(limits.copies.values(), default=1), placement)
    return hidden_copies


def _too_few_nodes_error(nodes: Set[NodeId], needed: int, placement: Placement) -> NotReady:
    writes = "writes require"
    unit = "node"
    if placement.quorum_machines_max and placement.quorum_unit is QuorumUnit.MACHINE_PENDING:
        writes = "until the switch to machine quorums completes, earlier writes may be on"
    elif placement.quorum_machines_max >= needed:
        unit = "machine"
    return NotReady(
        f"{subject_and_verb(nodes, 'is', 'are')} down, damaged or out of date, and {writes}"
        f" only {pluralize(needed, unit)}, so acknowledged writes could be missing (see `dynamo"
        " status`)"
    )
