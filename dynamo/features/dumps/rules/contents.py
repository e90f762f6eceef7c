"""The MessagePack records of a dump, and the requests of `dynamo dump` and `dynamo restore`."""

from collections.abc import Sequence
from itertools import compress
from typing import Annotated, Final, TypeVar

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType, field
from msgspec.structs import replace

from dynamo.core.chunks.chunk import ChunkId
from dynamo.core.cluster.ring import PARTITIONS_MAX
from dynamo.core.dumps.verdicts import Verdict
from dynamo.core.ids import (
    BUCKET_TYPE_BYTES_MAX,
    Bucket,
    NodeId,
    check_encoded_key,
    encode_bucket,
    type_prefix,
    without_tag,
)
from dynamo.errors import BadRequest, CodecError

_T = TypeVar("_T")

PAGE_KEYS_MAX: Final = 4096

BUCKETS_MAX: Final = 2**14
"""The most types and buckets in a dump's header: over twice what a cluster can have."""

ENCODED_BYTES_MAX: Final = 256 * 2**20
"""The size limit of an encoded dump header or page.

A page holds a few MiB plus one more key, whose siblings may exceed `siblings_bytes_max` after
concurrent writes.
"""

AWAITED_MAX: Final = 2**15
"""The most chunks that a dump may have referred to but not yet delivered (`tries.py`)."""

_ChunkIds = Annotated[list[ChunkId], Meta(min_length=1, max_length=2 * AWAITED_MAX)]
_Instant = Annotated[int, Meta(ge=0, le=2**47)]
_Column = Annotated[list[bytes], Meta(max_length=PAGE_KEYS_MAX)]


class KeySelection(Struct, frozen=True):
    """Selects the keys to dump. An empty bucket type, bucket or prefix matches all.

    Attributes:
        prefix: what the names of the keys in `bucket` begin with.
    """

    bucket_type: bytes = b""
    bucket: bytes = b""
    prefix: bytes = b""

    def encoded_key_prefix(self) -> bytes:
        """The encoded prefix that the selected keys have, and no others.

        Raises:
            BadRequest: a name is too long, or a bucket lacks its type, or a prefix its bucket.
        """
        if self.bucket or self.prefix or len(self.bucket_type) > BUCKET_TYPE_BYTES_MAX:
            return encode_bucket(Bucket(self.bucket_type, self.bucket)) + self.prefix
        return type_prefix(self.bucket_type) if self.bucket_type else b""

    def includes(self, bucket: Bucket) -> bool:
        """Whether a bucket or bucket type may hold selected keys, so its properties are needed."""
        is_of_type = self.bucket_type in (b"", bucket.bucket_type)
        return is_of_type and (not bucket.bucket or self.bucket in (b"", bucket.bucket))


class DumpOrigin(Struct, frozen=True):
    """Identifies the cluster that a dump was made of, by its name and founding time."""

    name: str
    born_ms: int


IMPORT_ORIGIN: Final = DumpOrigin("", 0)
"""The origin of the large collections that an import stores."""


class BucketEntry(Struct, frozen=True):
    """A bucket type, or a bucket that has properties of its own.

    Attributes:
        bucket: empty for a type.
        properties: a JSON object: all properties of a type, or those that a bucket has set. Dumps
            up to 0.7.0 omit a bucket's properties if they were equal to its type's.
        set_at_run_time: the names of a type's properties that requests have set, as opposed to
            configuration files. It is recorded from feature level 8 on.
    """

    bucket_type: bytes
    bucket: bytes
    properties: bytes
    set_at_run_time: list[str] | UnsetType = UNSET

    @property
    def name(self) -> Bucket:
        """Its type and bucket."""
        return Bucket(self.bucket_type, self.bucket)


class DumpHeader(Struct, frozen=True, kw_only=True):
    """The first record of a dump, which describes the source cluster and its buckets.

    Attributes:
        level: the cluster's feature level.
        n_val: the cluster's default `n_val` for new types.
    """

    origin: DumpOrigin
    began_at_ms: _Instant
    level: int
    partitions: Annotated[int, Meta(ge=1, le=PARTITIONS_MAX)]
    n_val: int
    selection: KeySelection
    buckets: Annotated[list[BucketEntry], Meta(max_length=BUCKETS_MAX)]

    @property
    def format(self) -> int:
        """The dump's format number: 2 from feature level 4 on, and otherwise 1.

        Format 1 has no chunks of large collections.
        """
        return 2 if self.level >= 4 else 1


class CollectionChunkBatch(Struct, frozen=True):
    """A batch of one large collection's encoded chunks, with its encoded key and trie roots."""

    key: bytes
    roots: _ChunkIds
    chunks: _Column
    is_first: bool

    def __post_init__(self) -> None:
        check_encoded_key(self.key)

    @property
    def size_bytes(self) -> int:
        """The total size of the chunks."""
        return sum(map(len, self.chunks))


_Pieces = Annotated[list[CollectionChunkBatch], Meta(max_length=PAGE_KEYS_MAX)]


class PartlyDumpedKey(Struct, frozen=True):
    """A large collection whose chunks are only partly dumped so far.

    `key` and `state` are encoded; the state has the trie roots. `awaited` has the ids of the chunks
    that are referred to and not dumped yet.
    """

    key: bytes
    state: bytes
    awaited: _ChunkIds

    def __post_init__(self) -> None:
        check_encoded_key(self.key)


class DumpCursor(Struct, frozen=True):
    """A dump's position: all earlier partitions are done, and `partition` up to the key `after`.

    Attributes:
        open: the next key, if it is a large collection of which a part is dumped.
        restarts: how often the dump of the next key has started over.
        is_deferred: the page belongs to a second pass, which cannot be resumed in the middle.
    """

    partition: Annotated[int, Meta(ge=0, le=PARTITIONS_MAX)] = 0
    after: bytes = b""
    open: PartlyDumpedKey | None = None
    restarts: Annotated[int, Meta(ge=0, le=255)] = 0
    is_deferred: bool | UnsetType = UNSET

    def page_of_partly_dumped_key(self) -> "DumpPage | None":
        """A page with only the state of the partly dumped collection; None if there is none."""
        if self.open is None:
            return None
        return DumpPage(
            [self.open.key], [self.open.state], DumpCursor(self.partition, self.open.key)
        )


class DumpGaps(Struct, frozen=True):
    """What a dump, or one of its pages, may lack.

    Attributes:
        nodes: the nodes that were down, damaged or out of date.
        buckets: the types and buckets whose write quorum those nodes could have met alone.
        may_split_transactions: it may hold only some of a transaction's writes.
    """

    nodes: tuple[NodeId, ...] = ()
    buckets: tuple[Bucket, ...] = ()
    may_split_transactions: bool = False

    def union(self, other: "DumpGaps | UnsetType") -> "DumpGaps":
        """The nodes and buckets of both, sorted."""
        if other is UNSET:
            return self
        nodes = sorted({*self.nodes, *other.nodes})
        buckets = sorted({*self.buckets, *other.buckets})
        may_split = self.may_split_transactions or other.may_split_transactions
        return DumpGaps(tuple(nodes), tuple(buckets), may_split)


class DumpPage(Struct, frozen=True):
    """One page of a dump: encoded keys with their encoded states.

    Attributes:
        cursor: where the next page begins; past the last partition if this is the last page.
        may_lack: too few nodes answered to be sure that the page has every acknowledged write.
        pieces: the chunks of its large collections, including one that continues on the next page.
        omitted: the keys that `dynamo dump` left out because they failed verification. Nodes never
            send this field. `may_lack` is set with it.
        gaps: set if the page was read without some nodes.
        first_pass: the position of a pass that skips some types. `cursor` is then the start, so
            that 0.15.0 would resume with all types.
        locked: for a tracked request, the keys that a transaction has locked. It is not stored.
        has_transactions: on the last page, as in `DumpStart`. It is not stored.
    """

    keys: _Column
    states: _Column
    cursor: DumpCursor
    may_lack: bool = False
    pieces: _Pieces = field(default_factory=list)
    omitted: _Column | UnsetType = UNSET
    gaps: DumpGaps | UnsetType = UNSET
    first_pass: DumpCursor | UnsetType = UNSET
    locked: list[bytes] | UnsetType = UNSET
    has_transactions: bool | UnsetType = UNSET

    def __post_init__(self) -> None:
        if len(self.keys) != len(self.states):
            raise ValueError("a page must contain one state per key")

    @property
    def position(self) -> DumpCursor:
        """How far the pass that has read this page has come."""
        return self.first_pass or self.cursor

    def only_keys(self, kept: Sequence[bool]) -> "DumpPage":
        """This page with those keys and states for which `kept` is true."""
        keys, states = compress(self.keys, kept), compress(self.states, kept)
        return replace(self, keys=list(keys), states=list(states))

    def without_generations(self) -> "DumpPage":
        """This page with plain encoded keys, so that it can be restored into any generation."""
        pieces = [replace(piece, key=without_tag(piece.key)) for piece in self.pieces]
        return replace(self, keys=list(map(without_tag, self.keys)), pieces=pieces)

    def concatenate(self, more: "DumpPage") -> "DumpPage":
        """This page and the next as one."""
        may_lack = self.may_lack or more.may_lack
        pieces = self.pieces + more.pieces
        return DumpPage(
            self.keys + more.keys, self.states + more.states, more.cursor, may_lack, pieces
        )


class DumpStart(Struct, frozen=True):
    """A node's answer when a dump begins or is resumed.

    Attributes:
        behind: the nodes that did not answer, or that have yet to receive hinted writes.
        has_transactions: a transaction may have committed on the selected keys at some time. A node
            of 0.15.0 does not tell.
    """

    header: DumpHeader
    behind: list[NodeId]
    has_transactions: bool | None = None


class DumpPageRequest(Struct, frozen=True, kw_only=True):
    """Asks for the next page of a dump.

    Attributes:
        bucket_types: the types in the header. Keys of other types could not be restored.
        behind: the nodes that may lack writes, from `DumpStart`.
        best_effort: dump what can be reached, even if acknowledged writes may be missing.
        format: the dump format.
        strict: fail if a write that met its bucket's quorum may be missing, even with W=1.
        is_tracked: report locked keys, and leave the generations in the keys.
    """

    origin: DumpOrigin
    selection: KeySelection
    bucket_types: list[bytes]
    behind: list[NodeId]
    cursor: DumpCursor
    best_effort: bool = False
    format: int = 1
    strict: bool = True
    is_tracked: bool = False


class RestorePreparation(Struct, frozen=True):
    """Asks a node to create the bucket types and properties of a dump.

    Attributes:
        keep_properties: only create missing types, and tolerate all other differences.
        apply_properties: also set properties that endanger existing keys, or that were reset.
        buckets: buckets that have dumped keys. The sender names any others of `per_bucket_types` in
            later requests, before it restores their keys.
    """

    header: DumpHeader
    keep_properties: bool = False
    apply_properties: bool = False
    buckets: Annotated[list[Bucket], Meta(max_length=BUCKETS_MAX)] = field(default_factory=list)


class RestoreNotes(Struct, frozen=True):
    """Messages for the operator about the bucket types and properties of a restore.

    If there is any conflict, nothing was changed.

    Attributes:
        per_bucket_types: the types whose defaults are set on each restored bucket instead.
        with_siblings: in a dry run, the types and buckets that would begin to keep siblings.
    """

    notes: list[str]
    conflicts: list[str]
    per_bucket_types: list[bytes] = field(default_factory=list)
    with_siblings: list[Bucket] = field(default_factory=list)


class RestorePageRequest(Struct, frozen=True):
    """Asks to merge some keys into the cluster, as `dynamo import` does with large collections.

    Attributes:
        undelete: also restore keys that the cluster knows as deleted.
        pieces: the chunks of the keys' large collections, as in `DumpPage`.
        replace: whether the dump wins a conflict with a live key.
    """

    origin: DumpOrigin
    keys: _Column
    states: _Column
    undelete: bool = False
    pieces: _Pieces = field(default_factory=list)
    replace: bool = False


class RestoreKeysRequest(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Asks to restore or roll back some keys of a dump, or to predict the result.

    Attributes:
        dumped_ms: when the dump began.
        pieces: the chunks of the keys' large collections, as in `DumpPage`.
        undelete: also restore keys that the cluster has had, and no longer has.
        replace: whether the dump wins a conflict with a live key.
        roll_back: replace the values that were written up to `before_ms`.
        before_ms: later changes are kept. If None in the first request, its response has the time.
        held_since_ms: from the response to the first request. The request is refused if tombstones
            may have been collected since. Without keys, it only extends the hold.
        generations: the generations of encoded buckets when the restore began. The request is
            refused if one of these buckets has been flushed since.
        selection_id: a hash of the options that select keys, which identifies a restore.
        key_prefix: the encoded prefix of all selected keys of the dump.
        dry_run: change nothing.
        with_siblings: for a dry run, as in `RestoreNotes`.
        completes: all keys of this selection have been restored or rolled back by earlier requests.
            With a prefix, it only ends the run, and the cluster does not remember the keys.
    """

    origin: DumpOrigin
    dumped_ms: _Instant
    keys: _Column = field(default_factory=list)
    states: _Column = field(default_factory=list)
    pieces: _Pieces = field(default_factory=list)
    undelete: bool = False
    replace: bool = False
    roll_back: bool = False
    before_ms: _Instant | None = None
    held_since_ms: _Instant | None = None
    generations: Annotated[dict[bytes, int], Meta(max_length=PAGE_KEYS_MAX)] = field(
        default_factory=dict
    )
    selection_id: Annotated[bytes, Meta(max_length=32)] = b""
    key_prefix: bytes = b""
    dry_run: bool = False
    with_siblings: Annotated[frozenset[Bucket], Meta(max_length=BUCKETS_MAX)] = frozenset()
    completes: KeySelection | None = None


class RestoredKeys(Struct, frozen=True):
    """The response to a `RestoreKeysRequest`.

    Attributes:
        verdicts: one for each key. If time ran out, only the first keys have one.
        before_ms: later changes are kept. None if the restore cannot undo any change.
        behind: when a roll-back begins, the nodes whose latest writes it may fail to read.
        is_continued: `before_ms` is that of an earlier, unfinished restore.
        generations: when a restore begins, the generations of the buckets that were ever flushed.
        held_since_ms: when the pause of tombstone collection began, if the restore needs one.
    """

    verdicts: list[Verdict]
    before_ms: int | None = None
    behind: list[NodeId] = field(default_factory=list)
    is_continued: bool = False
    generations: dict[bytes, int] = field(default_factory=dict)
    held_since_ms: int | None = None


encode = msgspec.msgpack.Encoder().encode


def decode(data: bytes, shape: type[_T]) -> _T:
    """The inverse of `encode`.

    Raises:
        BadRequest: the bytes are not of this shape.
    """
    try:
        return msgspec.msgpack.decode(data, type=shape)
    except (msgspec.DecodeError, CodecError, UnicodeError, RecursionError) as error:
        raise BadRequest(
            f"invalid MessagePack encoding of {shape.__name__}: {error!s:.160}"
        ) from error
