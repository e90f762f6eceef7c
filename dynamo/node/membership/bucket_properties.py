"""Changes the properties of buckets."""

from collections.abc import Mapping

from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.ids import BUCKET_BYTES_MAX, Bucket, NodeId
from dynamo.errors import BadRequest
from dynamo.node.membership.cluster_view import GOSSIP_RECORDS_MAX, ClusterView
from dynamo.node.membership.property_checks import check_inherited_quorums, check_shares
from dynamo.node.membership.publisher import GossipRecordPublisher


class BucketPropertyEditor:
    """Changes the properties of buckets, and publishes the changes."""

    def __init__(self, view: ClusterView, publisher: GossipRecordPublisher) -> None:
        self._view = view
        self._publisher = publisher

    async def change(self, bucket: Bucket, changes: Mapping[str, object]) -> list[NodeId]:
        """Change properties of a bucket. Returns the nodes that have not confirmed the change.

        Raises:
            BadRequest: the changes are not valid.
            OutcomeUnknown: the change is not on this node's disk yet, but is in effect.
        """
        if len(bucket.bucket) > BUCKET_BYTES_MAX:
            raise BadRequest(
                f"bucket name must be between 1 and {BUCKET_BYTES_MAX} bytes long, got"
                f" {len(bucket.bucket)}"
            )
        record = self._view.properties.change_gossip_record(bucket, changes, self._view.me)
        check_inherited_quorums(self._view.properties, bucket, changes)
        check_shares(self._view, bucket, record)
        return await self._publish(record)

    async def reset(self, bucket: Bucket) -> list[NodeId]:
        """Reset a bucket to the properties of its type. Returns the same as `change`.

        Raises:
            OutcomeUnknown: as for `change`.
        """
        record = self._view.properties.reset_gossip_record(bucket, self._view.me)
        if record is not None:
            check_shares(self._view, bucket, record)
            return await self._publish(record)
        return []

    async def _publish(self, record: GossipRecord) -> list[NodeId]:
        confirmed = await self._publisher.publish(record, peers_max=GOSSIP_RECORDS_MAX)
        return sorted(self._view.peers() - confirmed)
