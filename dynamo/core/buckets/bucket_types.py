"""Bucket types created while the cluster runs, and the gossiped fact about each.

A type is created, may be redefined by creating it again, and is then activated. Buckets of it can
exist from then on, so an active type never changes; changes to its properties are separate facts.
An active type wins over every inactive one, so a node that creates it anew before it has heard of
the activation changes nothing.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from dynamo.core.buckets.property_rules import (
    coerce_properties,
    find_contradictions,
    with_type_defaults,
)
from dynamo.core.cluster.fact_json import decode_fact_body, encode_fact_body
from dynamo.core.cluster.facts import TYPE, Fact, Revision, decode_revision
from dynamo.core.ids import BUCKET_TYPE_BYTES_MAX, DEFAULT_BUCKET_TYPE, NodeId, is_node_id
from dynamo.errors import BadRequest, CodecError

RESERVED = frozenset({DEFAULT_BUCKET_TYPE, b"any"})
"""Names that no new type can have: the default type's, and one that Riak reserves."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketType:
    """A bucket type as its creator made it.

    Attributes:
        given: the properties that its creator set; the others have the defaults of types.
        active: buckets of this type may exist.
        claimant: the node that created it.
    """

    name: bytes
    given: Mapping[str, object]
    active: bool
    claimant: NodeId

    @property
    def all_properties(self) -> dict[str, object]:
        """All properties of the type as created, with defaults and without later changes."""
        return {**with_type_defaults(self.given), "active": self.active, "claimant": self.claimant}

    def as_active(self) -> "BucketType":
        """The same type, active."""
        return replace(self, active=True)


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


def type_fact_name(name: bytes) -> bytes:
    """The name of the gossiped fact that holds a bucket type."""
    return TYPE + name


def encode_type(made: BucketType, by: NodeId, before: Fact | None) -> Fact:
    """Encode a bucket type for gossip, with a revision above that of the fact `before`.

    Raises:
        BadRequest: the properties are too large or not JSON.
    """
    number = _revision(before.version).number if before else 0
    document = {"props": dict(made.given), "active": made.active, "claimant": made.claimant}
    body = encode_fact_body(document, "bucket type properties")
    version = bytes([made.active]) + Revision(number + 1, by).encode()
    return Fact(type_fact_name(made.name), version, body)


def decode_type(fact: Fact) -> BucketType:
    """The inverse of `encode_type`.

    Raises:
        CodecError: malformed, or a type that cannot exist.
    """
    name = fact.name[len(TYPE) :]
    _revision(fact.version)
    try:
        check_type_name(name)
    except BadRequest as error:
        raise CodecError(f"invalid bucket type record: {error}") from error
    match decode_fact_body(fact.body):
        case {"props": dict(given), "active": bool(active), "claimant": str(claimant)} if (
            is_node_id(claimant) and fact.version[0] == active
        ):
            good, reasons = coerce_properties(given)
            reasons |= find_contradictions(with_type_defaults(good), typed=True)
            if reasons:
                raise CodecError(f"bucket type record contains invalid properties: {reasons}")
            return BucketType(name=name, given=good, active=active, claimant=NodeId(claimant))
    raise CodecError("bucket type record must contain valid props, active and claimant fields")


def _revision(version: bytes) -> Revision:
    """Decode the revision in a bucket type's fact version, which follows the "active" byte."""
    if version[:1] not in (b"\0", b"\1"):
        raise CodecError("bucket type record version must start with 0 or 1")
    return decode_revision(version[1:])


def _is_text(name: bytes) -> bool:
    try:
        return name.decode().isprintable()
    except UnicodeDecodeError:
        return False
