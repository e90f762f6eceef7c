"""The named and versioned records that gossip spreads, and a node's registry of them.

Two gossip records with the same name are merged (*joined*). The one with the higher version
replaces the other, unless their kind defines its own merge function. Registries therefore converge,
regardless of the order and number of exchanges (Dynamo 4.8.1: "an eventually consistent view of
membership"). The registry does not interpret gossip records: member records, bucket types and
bucket properties define their names, versions and bodies.

Gossip records come from peers, so each is decoded against a declared type. An untyped decoder would
allocate memory for every list that the input declares, however deeply they are nested.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import NamedTuple

import msgspec

from dynamo.core.cluster.gossip_record_groups import ROOT, GossipRecordGroups
from dynamo.core.ids import NodeId, is_node_id
from dynamo.errors import CodecError, ProtocolError

NAME_BYTES_MAX = 506
"""The longest name of a gossip record. It must fit into an LMDB key."""

GOSSIP_RECORD_BYTES_MAX = 256 * 1024

PLACEMENT_BYTES_MAX = 8 * 2**20
"""The size limit of the placement, the only record that may exceed `GOSSIP_RECORD_BYTES_MAX`.

The placement needs up to 25 bytes per partition with N=3.
"""

PIECE_BYTES_MAX = 512 * 1024
PIECE_GOSSIP_RECORDS_MAX = 256
"""The maximum number of gossip records in one gossip message.

Processing that many blocks the event loop for 10 to 20 ms, and for 80 ms if they are bucket
properties with long lists of small values.
"""


class GossipRecord(NamedTuple):
    """A named, versioned record of cluster metadata, which gossip spreads.

    Attributes:
        name: the first byte is the kind (such as `MEMBER`), the rest names the subject.
        version: compared bytewise; higher is newer.
        body: the content, in the encoding of its kind. Between equal versions, which only a lost
            disk can cause, the greater body wins, so that all nodes choose the same.
    """

    name: bytes
    version: bytes
    body: bytes


Join = Callable[[GossipRecord, GossipRecord], GossipRecord]
"""A function that merges (*joins*) two versions of one gossip record.

A join is commutative, associative and idempotent, and equal results have equal bytes. It may raise
`CodecError`.
"""

BACKUP = b"b"
GENERATION = b"f"
LEVEL = b"l"
MEMBER = b"m"
PLACEMENT = b"r"
PROPERTIES = b"p"
REGIONS = b"g"
TYPE = b"t"
USER = b"u"
KINDS = frozenset({BACKUP, GENERATION, LEVEL, MEMBER, PLACEMENT, PROPERTIES, REGIONS, TYPE, USER})

_DECODER = msgspec.msgpack.Decoder(GossipRecord)
_COUNTER_BYTES = 6
_COUNTER_MAX = 2**47  # limit for revisions from peers; leaves room to increment them


class RecordRevision(NamedTuple):
    """The version of a record that any node may change: the number of changes, and the last author.

    Concurrent changes on two nodes produce different revisions, so all nodes pick the same winner.
    """

    number: int
    by: NodeId

    def encode(self) -> bytes:
        """Encode the revision as bytes that sort in the same order as revisions."""
        return self.number.to_bytes(_COUNTER_BYTES, "big") + self.by.encode()


def decode_revision(version: bytes) -> RecordRevision:
    """The inverse of `RecordRevision.encode`.

    Raises:
        CodecError: not a number followed by a node's name.
    """
    number = int.from_bytes(version[:_COUNTER_BYTES], "big")
    by = version[_COUNTER_BYTES:].decode("ascii", "replace")
    if not is_node_id(by) or number > _COUNTER_MAX:
        raise CodecError("a revision must consist of a number and a node ID")
    return RecordRevision(number, NodeId(by))


def encode_gossip_record(record: GossipRecord) -> bytes:
    """Encode a gossip record as msgpack."""
    return msgspec.msgpack.encode(record)


def decode_gossip_record(data: bytes) -> GossipRecord:
    """The inverse of `encode_gossip_record`.

    Raises:
        CodecError: malformed, or above the limits.
    """
    if len(data) > GOSSIP_RECORD_BYTES_MAX and not _is_placement(data):
        raise CodecError(
            f"gossiped record must be at most {GOSSIP_RECORD_BYTES_MAX} bytes, got {len(data)}"
        )
    try:
        record = _DECODER.decode(data)
    except msgspec.DecodeError as error:
        raise CodecError(f"invalid gossiped record: {error}") from error
    if not 1 < len(record.name) <= NAME_BYTES_MAX:
        raise CodecError(f"gossiped record name must be between 2 and {NAME_BYTES_MAX} bytes long")
    return record


def _is_placement(encoded: bytes) -> bool:
    # The gossip record's name starts at byte 3, after msgpack's array header (1 byte) and bin
    # header (2).
    return encoded[3:4] == PLACEMENT and len(encoded) <= PLACEMENT_BYTES_MAX


def encode_one_gossip_batch(
    gossip_records: Iterable[GossipRecord], bytes_max: int = PIECE_BYTES_MAX
) -> list[bytes]:
    """Encode as many of the first records as fit into one gossip message, but at least one."""
    piece: list[bytes] = []
    room_bytes = bytes_max
    for record in islice(gossip_records, PIECE_GOSSIP_RECORDS_MAX):
        encoded = encode_gossip_record(record)
        room_bytes -= len(encoded)
        if piece and room_bytes < 0:
            break
        piece.append(encoded)
    return piece


def fits_one_gossip_batch(encoded: list[bytes]) -> bool:
    """Whether these encoded gossip records are within the limits of one message."""
    if len(encoded) == 1 and _is_placement(encoded[0]):
        return True
    return len(encoded) <= PIECE_GOSSIP_RECORDS_MAX and sum(map(len, encoded)) <= PIECE_BYTES_MAX


def newer_gossip_record(first: GossipRecord, second: GossipRecord) -> GossipRecord:
    """Return the gossip record with the higher version. This is the default merge function."""
    return max(first, second)


class GossipRecordRegistry:
    """All gossip records that a node knows, one for each name.

    Attributes:
        size_bytes: the total size of all records.
        groups: a hash tree over the records.
    """

    def __init__(
        self,
        gossip_records: Iterable[GossipRecord] = (),
        *,
        joins: Mapping[bytes, Join] | None = None,
    ) -> None:
        """Initialize the registry with `gossip_records`.

        `joins` maps a kind of gossip record to its merge function. Other kinds use
        `newer_gossip_record`.
        """
        self._joins = joins or {}
        self._gossip_records: dict[bytes, GossipRecord] = {}
        self.groups = GossipRecordGroups()
        self.size_bytes = 0
        for record in gossip_records:
            self.merge(record)

    def __iter__(self) -> Iterator[GossipRecord]:
        return iter(self._gossip_records.values())

    def __len__(self) -> int:
        return len(self._gossip_records)

    def get(self, name: bytes) -> GossipRecord | None:
        """The gossip record with this name."""
        return self._gossip_records.get(name)

    def join_with_known(self, record: GossipRecord) -> GossipRecord:
        """Return the result of merging `record` with its known version, without storing it.

        Raises:
            CodecError: they cannot be joined.
        """
        known = self._gossip_records.get(record.name)
        if known is None or known == record:
            return record
        return self._joins.get(record.name[:1], newer_gossip_record)(known, record)

    def merge(self, record: GossipRecord) -> bool:
        """Merge `record` into the registry. Returns whether the registry changed.

        Raises:
            CodecError: the gossip record cannot be joined with the known one.
        """
        joined = self.join_with_known(record)
        if joined == self._gossip_records.get(record.name):
            return False
        self.replace(joined)
        return True

    def replace(self, record: GossipRecord) -> None:
        """Store `record`, a result of `join_with_known`, in place of its known version."""
        self.size_bytes += self.growth_bytes(record)
        self._store([record])

    def add_new(self, gossip_records: list[GossipRecord]) -> int:
        """Store gossip records whose names are not known yet. Returns their total size."""
        self._store(gossip_records)
        added_bytes = sum(map(len, chain.from_iterable(gossip_records)))
        self.size_bytes += added_bytes
        return added_bytes

    def _store(self, gossip_records: list[GossipRecord]) -> None:
        names = [record.name for record in gossip_records]
        encoded = map(msgspec.msgpack.encode, gossip_records)
        self._gossip_records.update(zip(names, gossip_records, strict=True))
        # Digests are cached: the hash of the registry is read far more often than a gossip record
        # changes.
        self.groups.put(
            names,
            [
                hashlib.blake2b(encoded_gossip_record, digest_size=16).digest()
                for encoded_gossip_record in encoded
            ],
        )

    def growth_bytes(self, record: GossipRecord) -> int:
        """By how much `replace(gossip_record)` would enlarge the registry; may be negative."""
        known = self._gossip_records.get(record.name)
        return _size_bytes(record) - (0 if known is None else _size_bytes(known))

    @property
    def hash(self) -> bytes:
        """A 16-byte hash of all gossip records."""
        return self.groups.hash_of(ROOT).to_bytes(16)

    def fingerprint(self, name: bytes) -> bytes | None:
        """An 8-byte hash of the named gossip record, or None if the record is unknown."""
        return self.groups.digest_of(name)[:8] if name in self._gossip_records else None

    def names_in(self, groups: Iterable[int]) -> list[bytes]:
        """The sorted names of the gossip records in these groups."""
        return sorted(name for group in groups for name in self.groups.names_in(group))

    def digest(self, groups: Iterable[int] = (ROOT,)) -> tuple[list[bytes], list[bytes]]:
        """The names of the gossip records in `groups`, and their fingerprints in the same order."""
        names = self.names_in(groups)
        return names, [self.groups.digest_of(name)[:8] for name in names]


class GossipRecordExchange:
    """One side of a gossip exchange that reconciles two nodes' gossip records, in several messages.

    Member records are sent first, so that a node that receives only some of the records knows which
    other nodes to ask for the rest.
    """

    def __init__(
        self,
        registry: GossipRecordRegistry,
        names: list[bytes],
        fingerprints: list[bytes],
        bytes_max: int = PIECE_BYTES_MAX,
        *,
        groups: Iterable[int] = (ROOT,),
    ) -> None:
        """Start from the names and fingerprints of the peer's gossip records in `groups`.

        If the two sides have different versions of a record, both send theirs, because a
        fingerprint does not show which is newer.
        """
        self._registry = registry
        self._bytes_max = bytes_max
        self._wanted_gossip_records = {
            name: theirs
            for name, theirs in sorted(zip(names, fingerprints, strict=False))
            if registry.fingerprint(name) != theirs
        }
        there = dict(zip(names, fingerprints, strict=False))
        self._offered_names = [
            name
            for name in registry.names_in(groups)
            if there.get(name) != registry.fingerprint(name)
        ]
        self._sent_count = 0
        self._asked_names: list[bytes] = []

    def next_batch(self, link_bytes: int = PIECE_BYTES_MAX) -> tuple[list[bytes], list[bytes]]:
        """The next encoded gossip records to send and the names to ask for; both empty at the end.

        Skips records that have since been received from other nodes. A `link_bytes` below
        `PIECE_BYTES_MAX` reduces both lists in proportion.
        """
        names_max = max(PIECE_GOSSIP_RECORDS_MAX * link_bytes // PIECE_BYTES_MAX, 1)
        self._asked_names = list(islice(self._missing_names(), names_max))
        start = self._sent_count
        rest = map(
            self._registry.get, self._offered_names[start : start + PIECE_GOSSIP_RECORDS_MAX]
        )
        piece = encode_one_gossip_batch(
            (record for record in rest if record is not None), min(self._bytes_max, link_bytes)
        )
        self._sent_count += len(piece)
        return piece, self._asked_names

    def _missing_names(self) -> Iterator[bytes]:
        fingerprint = self._registry.fingerprint
        return (
            name
            for name, theirs in self._wanted_gossip_records.items()
            if fingerprint(name) != theirs
        )

    def record_received(self, names: Iterable[bytes]) -> None:
        """Record that the peer has sent these gossip records, so that they are not requested again.

        Raises:
            ProtocolError: the peer sent none of the requested records, although it announced them.
        """
        given = set(names)
        if self._asked_names and given.isdisjoint(self._asked_names):
            raise ProtocolError(
                f"{len(self._wanted_gossip_records)} announced records were not received"
            )
        for name in given:
            self._wanted_gossip_records.pop(name, None)


def _size_bytes(record: GossipRecord) -> int:
    return len(record.name) + len(record.version) + len(record.body)
