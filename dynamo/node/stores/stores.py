"""Opens the stores on a node's disk: copies, hints, hash trees, deleted keys.

They share one engine. Each write commits related changes in one batch: a copy, its leaf in the
trees, and its entry in the list of deleted keys (`storage/objects.py`).
"""

import hashlib
from collections.abc import Sequence

import msgspec

from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, NodeId
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import StorageError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.rebuild import RebuildTracker
from dynamo.node.part import Part
from dynamo.node.stores.catch_up import BulkTransferTracker
from dynamo.node.stores.removal_tracker import RemovalTracker
from dynamo.storage.engine import Engine
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.objects import ObjectStore
from dynamo.storage.promises import PaxosPromiseStore
from dynamo.storage.secondary_index import SecondaryIndex
from dynamo.storage.tombstones import TombstoneStore
from dynamo.storage.trees import MerkleTrees

_DEFAULT_BUCKET = Bucket(DEFAULT_BUCKET_TYPE, b"")
_REDIS_KEY_PREFIX = b"%c%b" % (len(REDIS_TYPE), REDIS_TYPE)


class Stores(Part):
    """The stores of one node.

    Attributes:
        engine: the disk.
        objects: its copies of keys.
        hints: the hints that it keeps for others.
        trees: the hash trees over its copies.
        terms: the secondary indexes of its copies.
        deleted: the list of its copies that are tombstones.
        promises: its Paxos promises to the coordinators of ordered (linearizable) updates.
        watch: records when values were removed.
        rebuild: tracks whether the data has been rebuilt after a disk loss.
        catch_up_tracker: tracks whether missing data is arriving in bulk.
    """

    def __init__(self, ctx: NodeContext, view: ClusterView, engine: Engine) -> None:
        """Open the stores.

        Raises:
            StorageError: the disk cannot be read.
        """
        self._view = view
        self.engine = engine
        partition_of = view.ring.partition_of  # the same in every ring of a cluster
        self.watch = RemovalTracker(
            ctx.clock_s,
            partition_of,
            partitions=view.ring.partitions,
            process=ctx.rng.getrandbits(63),
        )
        self.deleted = TombstoneStore(
            engine, partition_of, ctx.wall_ms, on_gone=self.watch.record_removal
        )
        self.trees = MerkleTrees(
            engine, view.ring.partitions, partition_of, self._n_of, self._n_vals_hash
        )
        self.terms = SecondaryIndex(engine)
        self.promises = PaxosPromiseStore(engine, view.ring.partitions, _REDIS_KEY_PREFIX)
        derived_tables = self.deleted, self.trees, self.terms, self.promises
        owner = f"{ctx.cluster.name}/{view.me}"
        self.objects = ObjectStore(
            engine, partition_of, ctx.rng, derived_tables, owner, self.trees.index
        )
        self.objects.is_flushed = view.generations.is_flushed
        self.objects.shortened = (_REDIS_KEY_PREFIX,)
        self.hints = HintStore(
            engine,
            partition_of,
            bytes_max=ctx.config.hints_bytes_max,
            siblings_max=ctx.config.siblings_max,
            siblings_bytes_max=ctx.config.siblings_bytes_max,
            queued_bytes_max=ctx.config.queued_bytes_max // 2,  # leave half for ordinary writes
            on_change=self.watch.record_hint_change,
        )
        self.objects.fetcher.hint_rows = self.hints.possible_hint_storage_keys
        self.catch_up_tracker = BulkTransferTracker(ctx.clock_s)
        self.rebuild = RebuildTracker(
            engine,
            view,
            has_anti_entropy=ctx.config.anti_entropy,
            on_begin=self.catch_up_tracker.note_bulk_page,
        )

    def metrics(self) -> Sequence[Metric]:
        hints = self.hints
        objects = self.objects
        engine = self.engine
        quota = hints.quota
        return [
            CounterMetric("hints_stored", "hints stored", lambda: hints.counts.stored),
            CounterMetric(
                "hints_delivered",
                "hints acknowledged by their target",
                lambda: hints.counts.delivered,
            ),
            CounterMetric(
                "hints_superseded",
                "hints merged with a later hint for the same key",
                lambda: hints.counts.superseded,
            ),
            CounterMetric(
                "hints_expired",
                "undelivered hints dropped because they were damaged or no longer needed",
                lambda: hints.counts.expired,
            ),
            Gauge("hints_held", "hints currently stored", lambda: hints.hint_count),
            Gauge(
                "hints_bytes", "total size of the hints currently stored", lambda: hints.total_bytes
            ),
            Gauge("hints_bytes_max", "maximum total size of stored hints", lambda: quota.bytes_max),
            CounterMetric(
                "hints_refused", "hints rejected for lack of free space", lambda: quota.refused
            ),
            Gauge(
                "tombstones_held",
                "tombstones awaiting garbage collection",
                lambda: self.deleted.entry_count,
            ),
            Gauge(
                "refill_nodes_left",
                "nodes that remain to be compared during a rebuild (refill) after disk loss",
                lambda: self.rebuild.source_count_left,
            ),
            Gauge("store_bytes", "size of the data in the store", lambda: engine.size.held_bytes),
            Gauge(
                "store_free_bytes",
                "space available for new data, limited by the disk and map_bytes_max",
                lambda: max(engine.size.room_bytes, 0),
            ),
            Gauge(
                "store_unused_bytes",
                "space in the store's file that `dynamo compact` would reclaim",
                lambda: engine.size.unused_bytes,
            ),
            CounterMetric(
                "corrupted_records",
                "records that failed an integrity check",
                lambda: objects.corrupted,
            ),
            CounterMetric(
                "records_mended", "damaged records that were replaced", lambda: objects.repaired
            ),
            CounterMetric(
                "commits", "disk syncs (fsync calls)", lambda: engine.commit_counts.groups
            ),
            CounterMetric(
                "commit_writes",
                "individual writes and write batches committed to disk",
                lambda: engine.commit_counts.batches,
            ),
            CounterMetric(
                "commit_bytes",
                "bytes of keys and values committed to disk",
                lambda: engine.commit_counts.bytes_written,
            ),
            Gauge(
                "commit_delay_seconds",
                "duration of the latest fsync, or its elapsed time if it is still running",
                lambda: engine.commit_delay_s,
            ),
            Gauge(
                "commit_queued_bytes",
                "bytes of writes queued for the disk",
                lambda: engine.queued_bytes,
            ),
        ]

    def copy_and_hints_of(self, key: bytes) -> tuple[bytes | None, dict[NodeId, bytes]]:
        """This node's own copy of an encoded key, and its hints for that key by target node.

        Raises:
            StorageError: the disk cannot be read.
        """
        hints = {
            target: state
            for target in sorted(self.hints.counts_by_target())
            if (state := self.hints.get(target, key)) is not None
        }
        return self.objects.get(key), hints

    def may_have_lost(self, key: bytes) -> bool:
        """Whether this node may have lost a write of a key, so its copy cannot count towards R."""
        return key in self.objects.unverified.keys or self.rebuild.may_have_lost(key)

    def merged_copy_and_hints(self, key: bytes) -> Siblings:
        """The merge of this node's copy of a key and its hints for it; empty on a disk error."""
        try:
            copy, hints = self.copy_and_hints_of(key)
        except StorageError:
            return EMPTY
        known = decode_siblings(copy or b"")
        for state in hints.values():
            if state != copy:  # a coordinator's hint usually equals its copy
                known = known.merge(decode_siblings(state))
        return known

    def _n_vals_hash(self) -> bytes:
        registry = self._view.properties
        n_vals = sorted(registry.n_vals().now.items()), sorted(registry.active_flag_by_type())
        return hashlib.blake2b(msgspec.msgpack.encode(n_vals), digest_size=16).digest()

    def _n_of(self, bucket: Bucket) -> int:
        """The number of replicas of a bucket's keys."""
        registry = self._view.properties
        properties = registry.properties_even_if_inactive(bucket) or registry.properties_of(
            _DEFAULT_BUCKET
        )
        return properties.n_val if properties is not None else 1
