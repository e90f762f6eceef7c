"""Facts, the named and versioned records that gossip spreads, and a node's registry of them.

Two facts with the same name are merged (*joined*). The one with the higher version replaces the
other, unless their kind defines its own merge function. Registries therefore converge, regardless
of the order and number of exchanges (Dynamo 4.8.1: "an eventually consistent view of membership").
The registry does not interpret facts: member records, bucket types and bucket properties define
their names, versions and bodies.

Facts come from peers, so each is decoded against a declared type. An untyped decoder would allocate
memory for every list that the input declares, however deeply they are nested.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import NamedTuple

import msgspec

from dynamo.core.cluster.fact_groups import ROOT, FactGroups
from dynamo.core.ids import NodeId, is_node_id
from dynamo.errors import CodecError, ProtocolError

NAME_BYTES_MAX = 506
"""The longest name of a gossiped fact. It must fit into an LMDB key."""

FACT_BYTES_MAX = 256 * 1024

PLACEMENT_BYTES_MAX = 8 * 2**20
"""The size limit of the placement, the only fact that may exceed `FACT_BYTES_MAX`.

The placement needs up to 25 bytes per partition with N=3.
"""

PIECE_BYTES_MAX = 512 * 1024
PIECE_FACTS_MAX = 256
"""The maximum number of facts in one gossip message.

Processing that many blocks the event loop for 10 to 20 ms, and for 80 ms if they are bucket
properties with long lists of small values.
"""


class Fact(NamedTuple):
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


Join = Callable[[Fact, Fact], Fact]
"""A function that merges (*joins*) two versions of one gossiped fact.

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

_DECODER = msgspec.msgpack.Decoder(Fact)
_COUNTER_BYTES = 6
_COUNTER_MAX = 2**47  # limit for revisions from peers; leaves room to increment them


class RecordRevision(NamedTuple):
    """The version of a fact that any node may change: the number of changes, and who made the last.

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


def encode_fact(fact: Fact) -> bytes:
    """Encode a fact as msgpack."""
    return msgspec.msgpack.encode(fact)


def decode_fact(data: bytes) -> Fact:
    """The inverse of `encode_fact`.

    Raises:
        CodecError: malformed, or above the limits.
    """
    if len(data) > FACT_BYTES_MAX and not _is_placement(data):
        raise CodecError(f"gossiped record must be at most {FACT_BYTES_MAX} bytes, got {len(data)}")
    try:
        fact = _DECODER.decode(data)
    except msgspec.DecodeError as error:
        raise CodecError(f"invalid gossiped record: {error}") from error
    if not 1 < len(fact.name) <= NAME_BYTES_MAX:
        raise CodecError(f"gossiped record name must be between 2 and {NAME_BYTES_MAX} bytes long")
    return fact


def _is_placement(encoded: bytes) -> bool:
    # The fact's name starts at byte 3, after msgpack's array header (1 byte) and bin header (2).
    return encoded[3:4] == PLACEMENT and len(encoded) <= PLACEMENT_BYTES_MAX


def encode_one_gossip_batch(facts: Iterable[Fact], bytes_max: int = PIECE_BYTES_MAX) -> list[bytes]:
    """Encode the longest prefix of `facts` that fits into one gossip message (at least one)."""
    piece: list[bytes] = []
    room_bytes = bytes_max
    for fact in islice(facts, PIECE_FACTS_MAX):
        encoded = encode_fact(fact)
        room_bytes -= len(encoded)
        if piece and room_bytes < 0:
            break
        piece.append(encoded)
    return piece


def fits_one_gossip_batch(encoded: list[bytes]) -> bool:
    """Whether these encoded facts are within the limits of one message."""
    if len(encoded) == 1 and _is_placement(encoded[0]):
        return True
    return len(encoded) <= PIECE_FACTS_MAX and sum(map(len, encoded)) <= PIECE_BYTES_MAX


def newer_fact(first: Fact, second: Fact) -> Fact:
    """Return the fact with the higher version. This is the default merge function."""
    return max(first, second)


class FactRegistry:
    """All gossiped cluster metadata (facts) that a node knows, one fact for each name.

    Attributes:
        size_bytes: the total size of all facts.
        groups: a hash tree over the facts.
    """

    def __init__(
        self, facts: Iterable[Fact] = (), *, joins: Mapping[bytes, Join] | None = None
    ) -> None:
        """Initialize the registry with `facts`.

        `joins` maps a kind of fact to its merge function. Other kinds use `newer_fact`.
        """
        self._joins = joins or {}
        self._facts: dict[bytes, Fact] = {}
        self.groups = FactGroups()
        self.size_bytes = 0
        for fact in facts:
            self.merge(fact)

    def __iter__(self) -> Iterator[Fact]:
        return iter(self._facts.values())

    def __len__(self) -> int:
        return len(self._facts)

    def get(self, name: bytes) -> Fact | None:
        """The fact with this name."""
        return self._facts.get(name)

    def join_with_known(self, fact: Fact) -> Fact:
        """Return the result of merging `fact` with its known version, without storing it.

        Raises:
            CodecError: they cannot be joined.
        """
        known = self._facts.get(fact.name)
        if known is None or known == fact:
            return fact
        return self._joins.get(fact.name[:1], newer_fact)(known, fact)

    def merge(self, fact: Fact) -> bool:
        """Merge `fact` into the registry. Returns whether the registry changed.

        Raises:
            CodecError: the fact cannot be joined with the known one.
        """
        joined = self.join_with_known(fact)
        if joined == self._facts.get(fact.name):
            return False
        self.replace(joined)
        return True

    def replace(self, fact: Fact) -> None:
        """Store `fact`, a result of `join_with_known`, in place of its known version."""
        self.size_bytes += self.growth_bytes(fact)
        self._store([fact])

    def add_new(self, facts: list[Fact]) -> int:
        """Store facts whose names are not known yet. Returns their total size."""
        self._store(facts)
        added_bytes = sum(map(len, chain.from_iterable(facts)))
        self.size_bytes += added_bytes
        return added_bytes

    def _store(self, facts: list[Fact]) -> None:
        names = [fact.name for fact in facts]
        encoded = map(msgspec.msgpack.encode, facts)
        self._facts.update(zip(names, facts, strict=True))
        # Digests are cached: the hash of the registry is read far more often than a fact changes.
        self.groups.put(
            names,
            [hashlib.blake2b(encoded_fact, digest_size=16).digest() for encoded_fact in encoded],
        )

    def growth_bytes(self, fact: Fact) -> int:
        """By how much `replace(fact)` would enlarge the registry; may be negative."""
        known = self._facts.get(fact.name)
        return _size_bytes(fact) - (0 if known is None else _size_bytes(known))

    @property
    def hash(self) -> bytes:
        """A 16-byte hash of all facts."""
        return self.groups.hash_of(ROOT).to_bytes(16)

    def fingerprint(self, name: bytes) -> bytes | None:
        """An 8-byte hash of the named fact, or None if the fact is unknown."""
        return self.groups.digest_of(name)[:8] if name in self._facts else None

    def names_in(self, groups: Iterable[int]) -> list[bytes]:
        """The sorted names of the facts in these groups."""
        return sorted(name for group in groups for name in self.groups.names_in(group))

    def digest(self, groups: Iterable[int] = (ROOT,)) -> tuple[list[bytes], list[bytes]]:
        """The names of the facts in `groups`, and their fingerprints in the same order."""
        names = self.names_in(groups)
        return names, [self.groups.digest_of(name)[:8] for name in names]


class FactExchange:
    """One side of a gossip exchange that reconciles two nodes' facts, in several messages.

    Member records are sent first, so that a node that receives only some of the facts knows which
    other nodes to ask for the rest.
    """

    def __init__(
        self,
        registry: FactRegistry,
        names: list[bytes],
        fingerprints: list[bytes],
        bytes_max: int = PIECE_BYTES_MAX,
        *,
        groups: Iterable[int] = (ROOT,),
    ) -> None:
        """Start from the names and fingerprints of the peer's facts in `groups`.

        If the two sides have different versions of a fact, both send theirs, because a fingerprint
        does not show which is newer.
        """
        self._registry = registry
        self._bytes_max = bytes_max
        self._wanted_facts = {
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
        """The next encoded facts to send and the names to ask for; both empty at the end.

        Skips facts that have since been received from other nodes. A `link_bytes` below
        `PIECE_BYTES_MAX` reduces both lists in proportion.
        """
        names_max = max(PIECE_FACTS_MAX * link_bytes // PIECE_BYTES_MAX, 1)
        self._asked_names = list(islice(self._missing_names(), names_max))
        start = self._sent_count
        rest = map(self._registry.get, self._offered_names[start : start + PIECE_FACTS_MAX])
        piece = encode_one_gossip_batch(
            (fact for fact in rest if fact is not None), min(self._bytes_max, link_bytes)
        )
        self._sent_count += len(piece)
        return piece, self._asked_names

    def _missing_names(self) -> Iterator[bytes]:
        fingerprint = self._registry.fingerprint
        return (name for name, theirs in self._wanted_facts.items() if fingerprint(name) != theirs)

    def record_received(self, names: Iterable[bytes]) -> None:
        """Record that the peer has sent these facts, so that they are not requested again.

        Raises:
            ProtocolError: the peer sent none of the requested facts, although it announced them.
        """
        given = set(names)
        if self._asked_names and given.isdisjoint(self._asked_names):
            raise ProtocolError(f"{len(self._wanted_facts)} announced records were not received")
        for name in given:
            self._wanted_facts.pop(name, None)


def _size_bytes(fact: Fact) -> int:
    return len(fact.name) + len(fact.version) + len(fact.body)
