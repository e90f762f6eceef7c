"""The gossip report: which members a node sees as up, and which changes it learned lately."""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from dynamo.core.buckets.bucket_changes import bucket_of_gossip_record_name
from dynamo.core.buckets.bucket_types import decode_type
from dynamo.core.cluster import gossip_records
from dynamo.core.cluster.levels import decode_level
from dynamo.core.cluster.membership import MemberState, decode_member
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, NodeId
from dynamo.core.reports.fields import Digest, PeerStatusName, Whole

_STATES: Final = {
    MemberState.JOINING: "is joining",
    MemberState.MEMBER: "is a member",
    MemberState.LEAVING: "is leaving",
    MemberState.REMOVED: "was removed",
}

_KINDS: Final = {
    gossip_records.BACKUP: "a backup was restored",
    gossip_records.GENERATION: "a bucket was flushed",
    gossip_records.PLACEMENT: "the ring changed",
    gossip_records.REGIONS: "the region configuration changed",
    gossip_records.USER: "a user changed",  # no name, since the reader may not list users
}

_TYPE_CHANGE: Final = "bucket type "
_PROPERTY_CHANGE: Final = "the properties of bucket "


class PeerStatusReport(Struct, frozen=True, kw_only=True):
    """A member's status as seen by the responding node. It is based on heartbeats, not gossip.

    Attributes:
        since_ms: The time of the last status change. It is null for the responding node itself, and
            for a member that has not been checked yet.
    """

    node: NodeId
    opinion: PeerStatusName
    since_ms: Whole | None = None


class LearnedChange(Struct, kw_only=True):
    """A change to cluster metadata that is spread by gossip.

    Attributes:
        id: The change's ID, which is the same on all nodes. A node skips a change if it has already
            received a later change to the same subject.
        learned_at_ms: The wall-clock time at which the responding node received the change.
        learned_from: The peer that gossiped the change, or null if the change originated on this
            node or arrived with a request.
    """

    id: Digest
    text: str
    learned_at_ms: Whole
    learned_from: NodeId | None = None


class GossipReport(Struct, frozen=True, kw_only=True):
    """The responding node's view of its peers, and the latest changes received since startup.

    Attributes:
        now_ms: The node's current wall-clock time.
        digest: A hash of the node's gossiped state. Nodes with the same state have the same digest.
        members: All members, including the responding node but excluding removed members.
        changes: The latest changes, oldest first.
    """

    node: NodeId
    now_ms: Whole
    digest: Digest
    members: Sequence[PeerStatusReport]
    changes: Sequence[LearnedChange]


def change_id(gossip_record: gossip_records.GossipRecord) -> str:
    """The id of a change in the report: a hash of its gossip record, equal on all nodes."""
    return blake2b(gossip_records.encode_gossip_record(gossip_record), digest_size=8).hexdigest()


def describe_change(gossip_record: gossip_records.GossipRecord) -> str:
    """The change that a valid gossip record announces, in plain words."""
    match kind := gossip_record.name[:1]:
        case gossip_records.MEMBER:
            record = decode_member(gossip_record)
            return f"{record.node_id} {_STATES[record.state]} (incarnation {record.incarnation})"
        case gossip_records.LEVEL:
            return f"the cluster is at feature level {decode_level(gossip_record)}"
        case gossip_records.TYPE:
            made = decode_type(gossip_record)
            state = "activated or updated" if made.active else "created"
            if made.closing or made.removed:
                state = "removed" if made.removed else "closed for removal"
            return f"{_TYPE_CHANGE}{gossip_record.name[1:].decode(errors='replace')} was {state}"
        case gossip_records.PROPERTIES:
            name = b"/".join(bucket_of_gossip_record_name(gossip_record.name)).removeprefix(
                DEFAULT_BUCKET_TYPE + b"/"
            )
            return f"{_PROPERTY_CHANGE}{name.decode(errors='replace')} changed"
    return _KINDS.get(kind, "an unrecognized change from a newer release")


def without_bucket_names(report: GossipReport) -> GossipReport:
    """The report for a reader who may not see the names of buckets and bucket types."""
    changes = [replace(change, text=_without_name(change.text)) for change in report.changes]
    return replace(report, changes=changes)


def _without_name(text: str) -> str:
    if text.startswith(_TYPE_CHANGE):
        return f"a bucket type was {text.rpartition(' was ')[2]}"
    return "the properties of a bucket changed" if text.startswith(_PROPERTY_CHANGE) else text
