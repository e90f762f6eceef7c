"""Publishes cluster metadata (records): applies it locally, then stores it, then gossips it."""

from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.ids import NodeId
from dynamo.errors import OutcomeUnknown, Overloaded, StorageError
from dynamo.node.membership.cluster_joiner import PUSH_PEERS_MAX
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip import Gossip
from dynamo.node.membership.gossip_record_store import GossipRecordStore


class GossipRecordPublisher:
    """Publishes gossip records that clients and operators create."""

    def __init__(
        self, view: ClusterView, gossip_record_store: GossipRecordStore, gossip: Gossip
    ) -> None:
        self._view = view
        self._gossip_record_store = gossip_record_store
        self._gossip = gossip

    async def publish(
        self, record: GossipRecord, *, peers_max: int = PUSH_PEERS_MAX
    ) -> set[NodeId]:
        """Apply a gossip record here, store it, and send it to at most `peers_max` connected peers.

        The record is applied before it is stored. Otherwise two simultaneous changes would both be
        based on the same older record, and one would be lost.

        Returns:
            The peers that have confirmed it.

        Raises:
            CodecError: the record does not decode.
            Overloaded: there are too many records.
            OutcomeUnknown: the record is in effect, but not on this node's disk yet.
        """
        self._view.merge_gossip_record(record)
        try:
            await self._gossip_record_store.save_durably(record.name)
        except (StorageError, Overloaded) as error:
            raise OutcomeUnknown(
                f"the change is in effect but has not been saved to this node's disk yet: {error}"
            ) from error
        return await self._gossip.push(record, peers_max=peers_max)
