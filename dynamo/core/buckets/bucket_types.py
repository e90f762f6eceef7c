"""Bucket types created while the cluster runs, and the gossip record about each.

A type is created, may be redefined by creating it again, and is then activated. Buckets of it can
exist from then on, so an active type never changes; changes to its properties are separate records.
An active type wins over every inactive one, so a node that creates it anew before it has heard of
the activation changes nothing.

A removal (`node/type_removal.py`) first closes the type, which begins its next *cycle*.
A later cycle wins over an earlier one. Within a cycle, the closing type has the lowest rank,
removed and re-created ones follow in the order of their revisions, and an active one wins.

    version in cycle 0    active (1 byte), revision
    in later cycles       2, cycle (4 bytes), rank (1 byte), revision
"""

import struct
from collections.abc import Mapping
from dataclasses import dataclass, replace

from dynamo.core.buckets.property_rules import (
    coerce_properties,
    find_contradictions,
    group_separator_of,
    with_type_defaults,
)
from dynamo.core.cluster.gossip_record_json import (
    decode_gossip_record_body,
    encode_gossip_record_body,
)
from dynamo.core.cluster.gossip_records import TYPE, GossipRecord, RecordRevision, decode_revision
from dynamo.core.ids import BUCKET_TYPE_BYTES_MAX, DEFAULT_BUCKET_TYPE, NodeId, is_node_id
from dynamo.errors import BadRequest, CodecError

RESERVED = frozenset({DEFAULT_BUCKET_TYPE, b"any"})
"""Names that no new type can have: the default type's, and one that Riak reserves."""

CYCLES_MAX = 2**16
"""How often a type can be closed. Each definition needs its own range of property revisions."""

_REVISIONS_PER_DEFINITION = 2**30
_LATER_CYCLE = struct.Struct(">BIB")


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketType:
    """A bucket type as its creator made it.

    Attributes:
        given: the properties that its creator set; the others have the defaults of types.
        active: buckets of this type may exist.
        claimant: the node that created it.
        closing: it is being removed. Its keys can be read and deleted, but not written.
        removed: it no longer exists.
        cycle: how often a type of this name has been closed.
        removals: how many earlier definitions had been active and were removed.
        group_separator: b"" unless its keys are grouped. It is stored apart from `given`, where
            earlier releases may have kept an application's property of the same name.
    """

    name: bytes
    given: Mapping[str, object]
    active: bool
    claimant: NodeId
    closing: bool = False
    removed: bool = False
    cycle: int = 0
    removals: int = 0
    group_separator: bytes = b""

    @property
    def all_properties(self) -> dict[str, object]:
        """All properties of the type as created, with defaults and without later changes."""
        has_buckets = self.active or self.closing
        properties = with_type_defaults(self.given, self.group_separator)
        return {**properties, "active": has_buckets, "claimant": self.claimant}

    @property
    def first_revision(self) -> RecordRevision:
        """Property changes with a lower revision were made to a removed definition."""
        return RecordRevision(self.removals * _REVISIONS_PER_DEFINITION, self.claimant)

    def as_active(self) -> "BucketType":
        """The same type, active."""
        return replace(self, active=True, closing=False)

    def as_closing(self) -> "BucketType":
        """This active type at the start of its removal."""
        return replace(self, active=False, closing=True, cycle=self.cycle + 1)

    def as_removed(self) -> "BucketType":
        """What remains of this closing or inactive type after its removal."""
        removals = self.removals + 1 if self.closing else self.removals
        return replace(
            self, given={}, group_separator=b"", closing=False, removed=True, removals=removals
        )


def check_type_name(name: bytes) -> None:
    """Check the name of a new type.

    Raises:
        BadRequest: the name is not allowed.
    """
    if name in RESERVED:
        raise BadRequest(f"bucket type name '{name.decode()}' is reserved")
    if not 0 < len(name) <= BUCKET_TYPE_BYTES_MAX:
        raise BadRequest(
            f"bucket type name must be between 1 and {BUCKET_TYPE_BYTES_MAX} bytes long, got"
            f" {len(name)}"
        )
    if not _is_text(name) or name in (b".", b".."):
        raise BadRequest("bucket type name must be printable UTF-8 text, and cannot be '.' or '..'")


def type_gossip_record_name(name: bytes) -> bytes:
    """The name of the gossip record that holds a bucket type."""
    return TYPE + name


def encode_type(made: BucketType, by: NodeId, before: GossipRecord | None) -> GossipRecord:
    """Encode a bucket type for gossip, with a revision above that of the gossip record `before`.

    Raises:
        BadRequest: the properties are too large or not JSON.
    """
    number = _revision(before.version).number if before else 0
    document = {"props": dict(made.given), "active": made.active, "claimant": made.claimant}
    if made.cycle or made.removed:
        document["removal"] = [made.closing, made.removed, made.cycle, made.removals]
    if made.group_separator:
        document["grouped"] = True
    body = encode_gossip_record_body(document, "bucket type properties")
    version = _version_prefix(made) + RecordRevision(number + 1, by).encode()
    return GossipRecord(type_gossip_record_name(made.name), version, body)


def decode_type(record: GossipRecord) -> BucketType:
    """The inverse of `encode_type`.

    Raises:
        CodecError: malformed, or a type that cannot exist.
    """
    name = record.name[len(TYPE) :]
    _revision(record.version)
    try:
        check_type_name(name)
    except BadRequest as error:
        raise CodecError(f"invalid bucket type record: {error}") from error
    document = decode_gossip_record_body(record.body)
    match document:
        case {"props": dict(given), "active": bool(active), "claimant": str(claimant)} if (
            is_node_id(claimant)
        ):
            good, reasons = coerce_properties(given)
            separator = group_separator_of(good) if "grouped" in document else b""
            reasons |= find_contradictions(with_type_defaults(good, separator), typed=True)
            if reasons:
                raise CodecError(f"bucket type record contains invalid properties: {reasons}")
            made = BucketType(
                name=name,
                given=good,
                active=active,
                claimant=NodeId(claimant),
                group_separator=separator,
            )
            if "removal" in document:
                made = _with_removal(made, document["removal"])
            if record.version.startswith(_version_prefix(made)):
                return made
    raise CodecError("bucket type record must contain valid props, active and claimant fields")


def _with_removal(made: BucketType, fields: object) -> BucketType:
    match fields:
        case [bool(closing), bool(removed), int(cycle), int(removals)] if (
            0 <= removals <= cycle <= CYCLES_MAX and [made.active, closing, removed].count(True) < 2
        ):
            return replace(made, closing=closing, removed=removed, cycle=cycle, removals=removals)
    raise CodecError("bucket type record contains an invalid removal field")


def _version_prefix(made: BucketType) -> bytes:
    if not made.cycle:
        return bytes([made.active])
    if made.closing:
        return _LATER_CYCLE.pack(2, made.cycle, 0)
    return _LATER_CYCLE.pack(2, made.cycle, 2 if made.active else 1)


def _revision(version: bytes) -> RecordRevision:
    """Decode the revision in a bucket type's gossip record version."""
    if version[:1] not in (b"\0", b"\1", b"\2"):
        raise CodecError("bucket type record version must start with 0, 1 or 2")
    return decode_revision(version[_LATER_CYCLE.size if version[0] == 2 else 1 :])


def _is_text(name: bytes) -> bool:
    try:
        return name.decode().isprintable()
    except UnicodeDecodeError:
        return False
