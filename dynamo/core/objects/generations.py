"""The generations of buckets. A flush (FLUSHDB) begins a new one, which has no keys.

    SET k a    stores k in generation 0
    FLUSHDB    begins the next generation; no key is touched
    GET k      reads k in the new generation: nil, even where the old k is still on disk

The generation is part of the encoded key (`core/ids.py`). So a key from before a flush and the key
of the same name after it are two keys. Nothing merges, ranks or compares them, and states, hints,
repair, session tokens and links need no rule for flushes. Generation 0 takes no bytes.

Why it is correct
=================
A bucket's current generation is a gossip record, and the highest wins. No step reads a
clock.

1. A flush is answered when a *flush quorum* has its generation on disk: enough nodes to overlap
   every read quorum and write quorum, and to be a majority of each key's replicas. A shared bucket
   needs one in each of its regions (`node/flush/flusher.py`).
2. A node that gets a request for another generation than its own delays its reply until it has
   exchanged records with the sender (`node/flush/guard.py`).
3. By 1 and 2, a request that begins after the flush's answer cannot meet its quorum before its
   coordinator knows of the flush, however long the coordinator was down.
4. If a request's generation is flushed before the request ends, it is retried in the current one
   (`node/requests/flush_retry.py`). So it neither returns nor writes a key of a flushed generation.
   A linearizable update is not retried once it has its stamp (`core/versioning/stamps.py`), since
   others may have seen it. It gets no stamp if its coordinator knows of the flush when its read
   ends, so by 3 a stamped update comes before the flush.
5. A flush first learns the generation from a flush quorum, and takes the next one. That quorum
   intersects the quorums of all earlier flushes and writes, so the new generation has no earlier
   write. Concurrent flushes may take the same generation, and are then one flush.
6. A generation begins only when a flush quorum has the one before. So a flush that has failed is
   at most one ahead, and can have no effect after a later one was answered.
7. A node that copies a partition is told all generations as in 2. So moves and rebuilds keep 1
   true. Until then, a node that lost its disk acknowledges a write only after it has asked enough
   peers (`node/flush/lost_flushes.py`).
8. A node drops the keys of a generation only when it has a later one on disk
   (`node/flush/sweeper.py`). No other node has to agree, since no client can reach
   them.

A region joins a shared bucket empty, and must forget its own flushes of it: they would empty the
bucket everywhere. So each join begins an *era* of this region, in which generations start from 0.
"""

import struct
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from dynamo.core.cluster.gossip_records import GENERATION, GossipRecord
from dynamo.core.ids import (
    GENERATION_MAX,
    Key,
    bucket_and_type_prefixes,
    check_encoded_key,
    encode_key,
    generation_of,
    group_separator_in,
    is_within_one_bucket,
    key_tag,
)
from dynamo.core.regions.gossip_records import RegionGossipRecords
from dynamo.errors import CodecError

FLUSHED_BUCKETS_MAX: Final = 100_000
"""The most buckets that can ever be flushed."""

_ORIGIN_BYTES: Final = 3
_VERSION: Final = struct.Struct(">IQ")


class Generation(NamedTuple):
    """A bucket's generation, which each flush advances.

    `bucket` is encoded. Only `number` is stored in keys and sent to other regions. `era` is local
    to this region: it rises when the region joins a shared bucket, and `number` then restarts at 0.
    """

    bucket: bytes
    era: int
    number: int

    def to_gossip_record(self) -> GossipRecord:
        """Encode the generation as a gossip record to gossip."""
        return GossipRecord(GENERATION + self.bucket, _VERSION.pack(self.era, self.number), b"")


def decode_generation(record: GossipRecord) -> Generation:
    """The inverse of `Generation.to_gossip_record`. Raises `CodecError` if it is malformed."""
    kind = record.name[:1]
    bucket = record.name[1:]
    is_bucket = check_encoded_key(bucket + b"k")[1] == len(bucket)
    if kind != GENERATION or not is_bucket or len(record.version) != _VERSION.size or record.body:
        raise CodecError("invalid bucket generation record")
    generation = Generation(bucket, *_VERSION.unpack(record.version))
    if generation.number > GENERATION_MAX:
        raise CodecError(f"bucket generation must be at most {GENERATION_MAX}")
    return generation


class GenerationRegistry:
    """Each bucket's generation, which a flush advances, as this node knows it.

    Arguments of type `bytes` are encoded buckets or keys.

    Attributes:
        known: the current generation of each bucket that was ever flushed.
        changes: how many generations have been applied; it rises with every flush.
        flushed_max: the limit on their number.
        unsaved: the buckets whose current generation is not on disk yet.
        unswept: the buckets that may still have flushed keys on disk. The sweeper removes them.
    """

    def __init__(
        self, regions: RegionGossipRecords, group_separators: Mapping[bytes, bytes]
    ) -> None:
        """`group_separators` always has the separator of each grouped type, by the type's name."""
        self.known: dict[bytes, Generation] = {}
        self.changes = 0
        self.flushed_max = FLUSHED_BUCKETS_MAX
        self.unsaved: set[bytes] = set()
        self.unswept: set[bytes] = set()
        self._stored: dict[bytes, Generation] = {}
        self._regions = regions
        self._group_separators = group_separators
        # The key prefixes (bucket and tag) that `is_in_current_generation` has last accepted.
        # They are cached, since consecutive keys mostly share them.
        self._last_current_prefixes: tuple[bytes, ...] = ()

    # -- gossip records ----------------------------------------------------------------------------

    def apply(self, record: GossipRecord) -> GossipRecord:
        """Apply a gossiped generation, and return the one now in force. Raises `CodecError`."""
        heard = decode_generation(record)
        self.known[heard.bucket] = current = max(heard, self._first_generation(heard.bucket))
        self.changes += 1
        self._last_current_prefixes = ()
        self._update_unsaved(heard.bucket)
        self.unswept.add(heard.bucket)
        return current.to_gossip_record()

    def load(self, record: GossipRecord) -> None:
        """Load a stored generation, before the region config is known. Raises `CodecError`."""
        stored = decode_generation(record)
        self.known[stored.bucket] = self._stored[stored.bucket] = stored
        self.unswept.add(stored.bucket)

    def record_gossip_record_on_disk(self, record: GossipRecord) -> None:
        """Note that a gossip record has reached the disk. Only generations are recorded."""
        if record.name[:1] == GENERATION:
            self._stored[record.name[1:]] = decode_generation(record)
            self._update_unsaved(record.name[1:])

    def _update_unsaved(self, bucket: bytes) -> None:
        if bucket not in self.known or self.is_generation_on_disk(bucket):
            self.unsaved.discard(bucket)
        else:
            self.unsaved.add(bucket)

    def is_generation_on_disk(self, bucket: bytes) -> bool:
        """Whether the current generation of a bucket is on disk."""
        return self._stored.get(bucket) == self.known.get(bucket)

    def current_generation(self, bucket: bytes) -> Generation:
        """The current generation of a bucket."""
        return self.known.get(bucket) or self._first_generation(bucket)

    def next_generation(self, generation: Generation) -> Generation:
        """The generation that the next flush after `generation` begins.

        In a bucket that is shared between regions, the low bytes of the number come from
        `Share.origin`, a random id. So the number differs from those used before a region joined,
        under which a write concurrent with the join may have left a key. After sharing ends, the
        low bytes are all ones, so that no earlier failed flush has a higher number.
        """
        region_config = self._regions.region_config
        origin = b""
        bits = 8 * _ORIGIN_BYTES
        if share := region_config.share_of(generation.bucket):
            origin = share.origin[:_ORIGIN_BYTES]
        elif any(
            generation.bucket.startswith(ended.prefix) for ended in region_config.entries.values()
        ):
            origin = b"\xff" * _ORIGIN_BYTES
        count = (generation.number >> bits) + 1
        return generation._replace(number=count << bits | int.from_bytes(origin))

    # -- eras ------------------------------------------------------------------------------------

    def _first_generation(self, bucket: bytes) -> Generation:
        shares = self._regions.region_config.entries.values()
        era = max((share.era for share in shares if bucket.startswith(share.prefix)), default=0)
        return Generation(bucket, era, 0)

    def next_era(self) -> int:
        """A number above all eras so far, for a shared bucket that this region joins.

        A higher era outranks every generation of a lower one, so the bucket can restart at 0.
        """
        eras = [share.era for share in self._regions.region_config.entries.values()]
        return 1 + max([0, *eras, *(generation.era for generation in self.known.values())])

    def generation_reset_gossip_records(self) -> Iterator[GossipRecord]:
        """Yield a gossip record that resets the generation to 0, for each bucket that needs one.

        These are the buckets last flushed before this region began to share them (an earlier era).
        """
        for known in list(self.known.values()):
            if (first := self._first_generation(known.bucket)) > known:
                yield first.to_gossip_record()

    # -- keys ------------------------------------------------------------------------------------

    def encode_key(self, key: Key) -> bytes:
        """Encode a key as replicas store it: with its bucket's generation and group separator."""
        if self.known:
            return self.add_tag(encode_key(key))
        return encode_key(key, self._group_separators.get(key[0], b""))

    def add_tag(self, plain: bytes) -> bytes:
        """Add the bucket's current tag to an untagged key, or to a prefix that names a bucket."""
        if not (plain and (self.known or self._group_separators)):
            return plain
        bucket, bucket_type = bucket_and_type_prefixes(plain)
        known = self.known.get(bucket)
        separator = self._group_separators.get(bucket_type[1:], b"")
        if known is None and not (separator and is_within_one_bucket(plain)):
            return plain
        return bucket + key_tag(known.number if known else 0, separator) + plain[len(bucket) :]

    def is_in_current_generation(self, key: bytes) -> bool:
        """Whether a key, or a prefix that includes the bucket name, has the current generation."""
        if key.startswith(self._last_current_prefixes):
            return True
        bucket, number = generation_of(key)
        known = self.known.get(bucket)
        is_current = number == (known.number if known else 0)
        if is_current and (tag := key_tag(number, group_separator_in(key))):
            self._last_current_prefixes = (bucket + tag, *self._last_current_prefixes[:3])
        return is_current

    def first_unflushed_generation(self, bucket: bytes) -> int:
        """The generation number below which the bucket's keys are flushed and may be dropped."""
        stored = self._stored.get(bucket)
        return stored.number if stored and stored.era == self.current_generation(bucket).era else 0

    def is_flushed(self, key: bytes) -> bool:
        """Whether a key belongs to a flushed generation, and so may be dropped from disk."""
        if not self.known or self.is_in_current_generation(key):
            return False
        bucket, number = generation_of(key)
        return number < self.first_unflushed_generation(bucket)
