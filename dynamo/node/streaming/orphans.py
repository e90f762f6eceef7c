"""Drops orphans: keys that a node holds without being their replica, usually after a rebalance.

An orphan is dropped only after every primary has confirmed it. The primaries almost always have it
already, and one message confirms a page of keys. However, a hint or a repair may arrive after its
key has moved, and may be the only copy of a write.

Both sides read only the index of their hash trees, in which a page is one range. An entry is
committed in the same batch as its object, so a value is read only if it has to be sent.

Usually a whole partition has moved. A primary with the same root hash then confirms all its keys at
once. The partition is dropped as one range of storage keys (`storage/ranges.py`), for as long as no
other write changes its root hash. The remaining keys are confirmed and dropped key by key.

Keys that have just moved are kept for a while, because their new replicas may have been backed up
just before they received these keys (`core/cluster/backups.py`).
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Mapping, Sequence
from functools import partial, reduce
from operator import xor

from dynamo.core.ids import NodeId
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.errors import DynamoError, NotReady, Overloaded, PeerError, ProtocolError, StorageError
from dynamo.node.calls import (
    Send,
    await_commit,
    await_commit_after_reads,
    call,
    in_background,
    send_state,
)
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Job, Part, immediate_handler
from dynamo.node.stores.stores import Stores
from dynamo.node.streaming.partition_inventory import durable_digests, partition_root_digest
from dynamo.node.streaming.primaries import primaries_of
from dynamo.rpc.messages.anti_entropy import DigestsReply, ReadDigests, ReadPartitionDigest
from dynamo.storage.engine import OnCommit
from dynamo.storage.ranges import (
    DROP_KEYS_MAX,
    DroppedPage,
    StorageKeyRange,
    drop_page_of_objects,
    range_with_prefix,
)
from dynamo.storage.records import partition_prefix

log = logging.getLogger(__name__)

CHECK_S = 2.0

PAGE_KEYS_MAX = 1024
"""Maximum keys per page. Reading their digests takes the event loop 2 ms."""

UNIT_KEYS = 64
"""Dropping this many keys counts as one unit of background work for the pacer."""


class OrphanCleaner(Part):
    """Drops *orphans*: keys that this node holds although it is not their replica.

    Attributes:
        obstacle: why orphans that were due were kept in the last round; "" if none were.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        stores: Stores,
        send: Send,
        *,
        keep_s: float,
        page_bytes_max: int,
    ) -> None:
        self.obstacle = ""
        self._view = view
        self._trees = stores.trees
        self._objects = stores.objects
        self._send = in_background(send)
        self._pacer = ctx.pacer
        self._counters = ctx.counters
        self._call_timeout_s = ctx.config.replica_timeout_s
        self._bytes_max = page_bytes_max // 2
        self._clock_s = ctx.clock_s
        self._pending_drops: set[int] = set()  # partitions whose drop is not committed yet
        self._refusal = ""
        self._aged_epoch = 1
        # For each recent placement: until when the keys that it moved away are kept, and its epoch.
        self._recent_epochs: deque[tuple[float, int]] = deque()
        view.on_placement.append(
            lambda: self._recent_epochs.append((ctx.clock_s() + keep_s, view.ring.epoch))
        )

    def handlers(self) -> Handlers:
        return {ReadDigests: immediate_handler(self._digests), ReadPartitionDigest: self._on_root}

    def _on_root(self, request: ReadPartitionDigest, incoming: IncomingCall) -> None:
        """Reply with a partition's root hash, once all writes in it are durable.

        The root hash includes uncommitted writes. If their commit fails, the reply has no hash.
        """
        trees = self._trees
        partition = request.partition
        loaded = trees.trees_of(partition)
        roots = [] if loaded is None else [partition_root_digest(trees, partition)]

        def respond(error: StorageError | None) -> None:
            is_durable = error is None and trees.trees_of(partition) is loaded
            incoming.respond(DigestsReply(roots if is_durable else []))

        trees.call_when_durable(respond)

    def _digests(self, request: ReadDigests) -> DigestsReply:
        return DigestsReply(
            durable_digests(self._trees, self._objects, request.keys[:PAGE_KEYS_MAX])
        )

    def jobs(self) -> Mapping[str, Job]:
        return {"orphans": self.drop_due_orphans}

    def metrics(self) -> Sequence[Metric]:
        return [
            Gauge(
                "orphan_partitions",
                "partitions that still contain keys belonging to other nodes",
                lambda: len(
                    {partition for partition, _ in self.partitions_with_orphans()}
                    | self._pending_drops
                ),
            )
        ]

    async def drop_due_orphans(self) -> None:
        """Drop the keys that this node does not replicate, once all primaries confirm them."""
        await asyncio.sleep(CHECK_S)
        while self._recent_epochs and self._recent_epochs[0][0] <= self._clock_s():
            _, self._aged_epoch = self._recent_epochs.popleft()
        obstacle = self._refusal = ""
        for partition, n in self.partitions_with_orphans():
            try:
                if self._n_vals_in(partition) == [n] and self._is_due(partition, n):
                    await self._drop_range(partition, self._reachable_primaries(partition, n))
                await self._drop_by_key(partition, n)
            except DynamoError as error:
                obstacle = f"cannot hand over partition {partition}: {error}"
                log.debug("orphaned keys retained", extra={"reason": obstacle})
        if not obstacle and (
            left := [p for p, n in self.partitions_with_orphans() if self._is_due(p, n)]
        ):
            obstacle = self._refusal or f"holds damaged keys in partition {left[0]}"
        self.obstacle = obstacle
        with contextlib.suppress(DynamoError):  # the next round tries again
            await self._drop_lost()

    async def _drop_lost(self) -> None:
        """Drop lost records in partitions that have moved away.

        They cannot be sent to their primaries, and are never repaired on a former replica.
        """

        def drop_if_due(partition: int, on_commit: OnCommit) -> None:
            ring = self._view.ring  # it may have changed while the step waited for the disk
            is_placed = ring.placement is not None and partition < ring.partitions
            if is_placed and self._is_due(partition, self._view.placement.n_max):
                start, stop = range_with_prefix(partition_prefix(partition))
                self._objects.drop_lost_records(start, stop, on_commit)
            else:
                on_commit(None)

        for partition in self._objects.partitions_with_lost_records():
            await await_commit_after_reads(self._objects.steps, partial(drop_if_due, partition))

    def partitions_with_orphans(self) -> list[tuple[int, int]]:
        """The (partition, `n_val`) pairs in which this node may hold keys that belong elsewhere."""
        ring = self._view.ring
        if ring.placement is None:
            return []
        served = ring.partitions_of(
            self._view.me, min([*self._trees.n_vals(), ring.placement.n_max])
        )
        return [
            (partition, n)
            for partition in range(ring.partitions)
            if partition not in served and self._trees.trees_of(partition)
            for n in self._n_vals_in(partition)
            if self._others(partition, n)
        ]

    def _n_vals_in(self, partition: int) -> list[int]:
        """The `n_val`s of the keys that this node holds in a partition.

        If there are any, the placement's highest `n_val` is added, for unknown bucket types.
        """
        ns = {n for n, tree in (self._trees.trees_of(partition) or {}).items() if tree.root}
        placement = self._view.ring.placement
        return sorted({*ns, placement.n_max}) if ns and placement else []

    def _is_due(self, partition: int, n: int) -> bool:
        is_aged = self._view.ring.last_change_epoch(partition) <= self._aged_epoch
        return is_aged and bool(self._others(partition, n))

    def _others(self, partition: int, n: int) -> tuple[NodeId, ...]:
        """A partition's primaries for `n_val` n; none if this node is one, or they are changing."""
        view = self._view
        if view.ring.is_moving(partition) or view.replica_count_overrides.is_changing:
            return ()
        primaries = view.ring.preference_list(partition, n).primaries
        return () if view.me in primaries else primaries

    def _reachable_primaries(self, partition: int, n: int) -> tuple[NodeId, ...]:
        """The primaries that must confirm a partition's keys before this node drops them.

        Raises `NotReady` if one of them cannot be reached.
        """
        primaries = self._others(partition, n)
        if silent := [node for node in primaries if node not in self._view.reachable]:
            raise NotReady(f"no reply from {', '.join(silent)}")
        return primaries

    async def _drop_range(self, partition: int, primaries: tuple[NodeId, ...]) -> None:
        """Drop a whole partition as a range of the disk, if `primaries` confirm all its keys.

        Stops as soon as another write changes the partition.
        """
        # On a full disk, drop by key instead: those commits are small, and share disk flushes.
        if not self._objects.has_free_space:
            return
        trees = self._trees
        stage = self._view.ring.last_change_epoch(partition)
        root = partition_root_digest(trees, partition)
        if not await self._is_confirmed(partition, root, primaries):
            return

        def drop(storage_keys: StorageKeyRange, root: int) -> DroppedPage | None:
            is_same = self._view.ring.last_change_epoch(partition) == stage
            if (
                not is_same
                or trees.trees_of(partition) is None
                or partition_root_digest(trees, partition) != root
            ):
                return None
            return drop_page_of_objects(self._objects, trees, storage_keys, lambda _error: None)

        rest: StorageKeyRange | None = range_with_prefix(partition_prefix(partition))
        while rest and root and (page := await self._objects.steps.run(drop, rest, root)):
            keys, kept, rest = page
            root = 0 if kept else partition_root_digest(trees, partition)
            await self._dropped(partition, keys)
            await self._pacer.admit(keys / UNIT_KEYS)

    async def _is_confirmed(self, partition: int, root: int, primaries: tuple[NodeId, ...]) -> bool:
        """Whether each primary has all keys of this node's partition, whose root hash is `root`.

        A primary with a different root hash is asked key by key, and is sent the keys that differ.
        """
        differing = [node for node in primaries if not await self._has_root(node, partition, root)]
        after = b""
        unconfirmed = root
        while differing:
            confirmed, after = await self._page(partition, after, primaries)
            for node in differing:
                confirmed = await self._confirmed_by(node, confirmed)
            unconfirmed = reduce(xor, confirmed.values(), unconfirmed)
            if not after:
                return not unconfirmed
        return True

    async def _has_root(self, node: NodeId, partition: int, root: int) -> bool:
        held = await call(self._send, node, ReadPartitionDigest(partition), self._call_timeout_s)
        return held.digests == [root]

    async def _drop_by_key(self, partition: int, n: int) -> None:
        after = b""
        more = True
        while more and self._is_due(partition, n):
            primaries = self._reachable_primaries(partition, n)
            stage = self._view.ring.last_change_epoch(partition)
            confirmed, after = await self._page(partition, after, primaries)
            more = bool(after)
            for node in primaries:
                confirmed = await self._confirmed_by(node, confirmed)
            keys = list(confirmed)
            for start in range(0, len(keys), DROP_KEYS_MAX):
                some = keys[start : start + DROP_KEYS_MAX]
                await self._pacer.admit(len(some) / UNIT_KEYS)
                # A removal needs free space too. So on a full disk, drop one key per commit.
                dropped = 0
                for page in [some] if self._objects.has_free_space else [[key] for key in some]:
                    dropped += await self._objects.steps.run(
                        self._drop, partition, stage, page, confirmed
                    )
                await self._dropped(partition, dropped)
                if self._view.ring.last_change_epoch(partition) != stage:
                    return

    def _drop(
        self, partition: int, stage: int, keys: list[bytes], confirmed: dict[bytes, int]
    ) -> int:
        """Drop the keys that have not changed since their primaries confirmed them.

        Returns their number. If the commit fails, a later round drops them.
        """
        if self._view.ring.last_change_epoch(partition) != stage:
            return 0
        rows = zip(keys, self._trees.index.digests(keys), strict=True)
        same = {key: digest for key, digest in rows if digest == confirmed[key]}
        return self._objects.drop_unread_objects(same, lambda _error: None)

    async def _dropped(self, partition: int, keys: int) -> None:
        """Wait for the commit of a drop."""
        self._counters.orphans_handed_over += keys
        self._pending_drops.add(partition)
        try:
            await await_commit(self._trees.call_when_durable)
        finally:
            self._pending_drops.clear()

    async def _page(
        self, partition: int, after: bytes, primaries: tuple[NodeId, ...]
    ) -> tuple[dict[bytes, int], bytes]:
        """Read a page of the keys that belong to `primaries`.

        Returns their digests by key, and the cursor for the next page (b"" at the end).
        """
        entries, more = await self._objects.steps.run(
            self._trees.index.page, partition, after, PAGE_KEYS_MAX, self._bytes_max
        )
        readable = {key: digest for _, key, digest in entries if key and digest}
        if len(readable) < len(entries):
            self._trees.recheck_partitions([partition])
        replicas = self._view.placement.replicas[partition]
        rows = zip(readable.items(), primaries_of(self._view, readable), strict=True)
        digests = dict(row for row, theirs in rows if (theirs or replicas) == primaries)
        await self._pacer.admit(len(entries) / DROP_KEYS_MAX)
        return digests, entries[-1].storage_key if more else b""

    async def _confirmed_by(self, node: NodeId, digests: dict[bytes, int]) -> dict[bytes, int]:
        """Send a primary the keys whose digests differ there. Returns the keys that it now has."""
        if not digests:
            return {}
        reply = await call(self._send, node, ReadDigests(list(digests)), self._call_timeout_s)
        if len(reply.digests) != len(digests):
            raise ProtocolError("invalid reply to a digest request")
        return {
            key: ours
            for (key, ours), theirs in zip(digests.items(), reply.digests, strict=True)
            if ours == theirs or await self._given(node, key)
        }

    async def _given(self, node: NodeId, key: bytes) -> bool:
        await self._pacer.admit(1 / 4)
        state = await self._objects.steps.run(self._objects.get, key)
        try:
            if state is not None:
                await send_state(self._send, node, key, state, self._call_timeout_s)
        except (PeerError, Overloaded):
            raise
        except DynamoError as error:  # this key must not block the others
            self._refusal = f"cannot hand over a key to {node}: {error}"
            log.debug(
                "orphaned key rejected by its primary", extra={"peer": node, "reason": str(error)}
            )
            return False
        return state is not None
