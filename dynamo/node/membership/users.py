"""Publishes changes to user accounts, and reports which nodes have not received them."""

from dynamo.core.cluster.gossip_records import GossipRecord, encode_gossip_record
from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.node.calls import Send, call_all
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.rpc.messages.membership import GossipExchange

CONFIRM_S_MAX = 2.0


class UserPublisher:
    """Sends each change to a user account to all nodes immediately, without waiting for gossip.

    An administrator must know on which nodes a revoked password still works.
    """

    def __init__(self, view: ClusterView, send: Send, publisher: GossipRecordPublisher) -> None:
        self._view = view
        self._publisher = publisher
        self._send = send

    async def publish(self, record: GossipRecord) -> list[NodeId]:
        """Store a user's record and send it to all members. Returns those that did not reply.

        Raises:
            DynamoError: as `GossipRecordPublisher.publish`.
        """
        await self._publisher.publish(record, peers_max=0)
        message = GossipExchange([encode_gossip_record(record)], [])
        requests = dict.fromkeys(sorted(self._view.peers()), message)
        replies = await call_all(self._send, requests, CONFIRM_S_MAX)
        return [node for node, reply in replies.items() if isinstance(reply, DynamoError)]
