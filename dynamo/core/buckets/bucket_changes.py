"""One bucket's property changes, as a gossip record in which each property has its own revision.

Two records of one bucket are merged: each property keeps its latest value, and everything older
than the latest reset is dropped. So all nodes end with the result of applying all changes and
resets in the order of their revisions, and simultaneous changes of different properties are all
kept.

    body    msgpack: [[number, node], [number, node, {name: value, ...}], ...]
            the revision of the latest reset, then the properties set since, grouped by revision,
            oldest first; names and values are JSON text

Up to data format 2 the body was one JSON object that replaced older records. It is read as a reset
and a change, both with the revision of the record.
"""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple

import msgpack
import msgspec

from dynamo.core.cluster.gossip_record_json import (
    BODY_BYTES_MAX,
    decode_gossip_record_body,
    to_json_text,
)
from dynamo.core.cluster.gossip_records import (
    NAME_BYTES_MAX,
    PROPERTIES,
    GossipRecord,
    RecordRevision,
    decode_revision,
)
from dynamo.core.ids import BUCKET_BYTES_MAX, BUCKET_TYPE_BYTES_MAX, Bucket, NodeId
from dynamo.errors import CodecError

JOINED_BYTES_MAX: Final = 3 * BODY_BYTES_MAX
"""The size limit of a bucket's property changes after a merge.

A node accepts changes up to `BODY_BYTES_MAX`, but nodes that cannot reach each other may each
accept that much. Above this bound, the older half of the revisions is dropped.
"""

_REVISION_BYTES: Final = 80
"""The size charged for each revision, which is at least its encoded size.

It is fixed, so that the length of a node's name cannot decide whether a change is accepted.
"""


class PropertyValue(NamedTuple):
    """A property's value as JSON text, and the revision that set it.

    These tuples compare by revision, so the later one is greater. Two values with the same revision
    exist only after a node has lost its disk, and the greater value wins then.
    """

    revision: RecordRevision
    value: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketChanges:
    """The properties in which a bucket differs from its type.

    Attributes:
        reset: revision of the latest reset; earlier settings are dropped.
        settings: by property name, as JSON text.
    """

    reset: RecordRevision
    settings: Mapping[bytes, PropertyValue]

    @property
    def revisions(self) -> list[RecordRevision]:
        """The distinct revisions of the settings, oldest first."""
        return sorted({setting.revision for setting in self.settings.values()})

    @property
    def latest_revision(self) -> RecordRevision:
        """The revision of the last change or reset."""
        return max([self.reset, *self.revisions])

    @property
    def size_bytes(self) -> int:
        """The size that counts against the limits; the same whichever node made the changes."""
        members = sum(len(name) + len(value) + 2 for name, (_, value) in self.settings.items())
        return members + _REVISION_BYTES * max(len(self.revisions) - 1, 0)

    def properties(self) -> dict[str, object]:
        """The properties by name.

        Raises:
            CodecError: a name or a value is not JSON.
        """
        members = [name + b":" + value for name, (_, value) in self.settings.items()]
        given = decode_gossip_record_body(b"{%b}" % b",".join(members), JOINED_BYTES_MAX)
        if len(given) != len(members):
            raise CodecError("bucket property must be a single value")
        return given

    def with_properties(self, given: Mapping[str, object], by: NodeId) -> "BucketChanges":
        """A copy with the properties in `given` set, under a new revision by the node `by`.

        Raises:
            BadRequest: a value cannot be written as JSON.
        """
        revision = RecordRevision(self.latest_revision.number + 1, by)
        changed = {
            to_json_text(name): PropertyValue(revision, to_json_text(value))
            for name, value in given.items()
        }
        return BucketChanges(reset=self.reset, settings={**self.settings, **changed})

    def after_reset(self, by: NodeId) -> "BucketChanges":
        """The state after the node `by` resets the bucket: no properties, and a newer revision."""
        return BucketChanges(reset=RecordRevision(self.latest_revision.number + 1, by), settings={})

    def join(self, other: "BucketChanges") -> "BucketChanges":
        """Merge both, keeping each property's latest value.

        Commutative, associative, idempotent.
        """
        settings = dict(self.settings)
        for name, setting in other.settings.items():
            settings[name] = max(setting, settings.get(name, setting))
        return BucketChanges(reset=self.reset, settings=settings).without_changes_before(
            other.reset
        )

    def without_changes_before(self, reset: RecordRevision) -> "BucketChanges":
        """A copy without the properties that were set before the revision `reset`."""
        latest = max(self.reset, reset)
        kept = {name: made for name, made in self.settings.items() if made.revision >= latest}
        return BucketChanges(reset=latest, settings=kept)


def empty_bucket_changes(by: NodeId) -> BucketChanges:
    """An empty `BucketChanges`, for a bucket whose properties were never changed."""
    return BucketChanges(reset=RecordRevision(0, by), settings={})


# -- gossip records --------------------------------------------------------------------------------


def encode_changes(bucket: Bucket, changes: BucketChanges) -> GossipRecord:
    """Encode a bucket's property changes for gossip. Equal changes give equal gossip records."""
    return _gossip_record(gossip_record_name_of(bucket), changes)


def _gossip_record(name: bytes, changes: BucketChanges) -> GossipRecord:
    since: dict[RecordRevision, dict[bytes, bytes]] = defaultdict(dict)
    for property_name, (revision, value) in sorted(changes.settings.items()):
        since[revision][property_name] = value
    body = [changes.reset, *((*revision, since[revision]) for revision in sorted(since))]
    return GossipRecord(name, changes.latest_revision.encode(), msgpack.packb(body))


def decode_changes(record: GossipRecord) -> BucketChanges:
    """The inverse of `encode_changes`; also reads the JSON bodies of data format 2.

    Raises:
        CodecError: malformed. The JSON of the values is only checked by `properties`.
    """
    revision = decode_revision(record.version)
    if len(record.body) > JOINED_BYTES_MAX:
        raise CodecError(
            f"bucket change record must be at most {JOINED_BYTES_MAX} bytes, got {len(record.body)}"
        )
    try:
        is_object = record.body[:1] == b"{"
        changes = (
            _decode_replacement(record.body, revision)
            if is_object
            else _unpack_changes(record.body)
        )
    except Exception as error:  # the decoders raise many exception types
        raise CodecError(f"invalid bucket change record: {error}") from error
    if changes.latest_revision != revision:
        raise CodecError(
            f"bucket change record has revision {changes.latest_revision}, expected {revision}"
        )
    return changes


@lru_cache(maxsize=256)
def is_reset(version: bytes, body: bytes) -> bool:
    """Whether a record with this version and body sets no property. Raises as `decode_changes`."""
    return not decode_changes(GossipRecord(PROPERTIES, version, body)).settings


def _decode_replacement(body: bytes, revision: RecordRevision) -> BucketChanges:
    settings = {
        to_json_text(name): PropertyValue(revision, to_json_text(value))
        for name, value in decode_gossip_record_body(body).items()
    }
    return BucketChanges(reset=revision, settings=settings)


def _unpack_changes(body: bytes) -> BucketChanges:
    decode = msgspec.msgpack.decode
    reset, *since = decode(body, type=list[msgspec.Raw])
    settings: dict[bytes, PropertyValue] = {}
    for part in since:
        number, by, given = decode(part, type=tuple[int, str, dict[bytes, bytes]])
        revision = _revision(number, by)
        settings |= {name: PropertyValue(revision, value) for name, value in given.items()}
    return BucketChanges(reset=_revision(*decode(reset, type=tuple[int, str])), settings=settings)


def _revision(number: int, by: str) -> RecordRevision:
    return decode_revision(RecordRevision(number, NodeId(by)).encode())


def merge_bucket_change_gossip_records(first: GossipRecord, second: GossipRecord) -> GossipRecord:
    """Merge two gossip records with the property changes of one bucket.

    Raises:
        CodecError: one of them is malformed.
    """
    changes = decode_changes(first).join(decode_changes(second))
    record = _gossip_record(first.name, changes)
    while len(record.body) > JOINED_BYTES_MAX:
        after_all = RecordRevision(changes.latest_revision.number + 1, changes.latest_revision.by)
        revisions = [*changes.revisions, after_all]
        changes = changes.without_changes_before(revisions[len(revisions) // 2])
        record = _gossip_record(first.name, changes)
    return record


def gossip_record_name_of(bucket: Bucket) -> bytes:
    """The name of the gossip record that holds the property changes of a bucket."""
    return PROPERTIES + bytes([len(bucket.bucket_type)]) + bucket.bucket_type + bucket.bucket


def bucket_of_gossip_record_name(name: bytes) -> Bucket:
    """The bucket whose property changes are gossiped under this name.

    Raises:
        CodecError: not such a name.
    """
    type_end = 2 + name[1] if len(name) > 1 else 0
    bucket = Bucket(name[2:type_end], name[type_end:])
    if (
        not 0 < len(bucket.bucket_type) == type_end - 2 <= BUCKET_TYPE_BYTES_MAX
        or len(bucket.bucket) > BUCKET_BYTES_MAX
        or len(name) > NAME_BYTES_MAX
    ):
        raise CodecError(f"invalid bucket name: {name[:80]!r}")
    return bucket
