"""Publishes cluster metadata (facts): applies it locally, then stores it, then gossips it."""

from dynamo.core.cluster.facts import Fact
from dynamo.core.ids import NodeId
from dynamo.errors import OutcomeUnknown, Overloaded, StorageError
from dynamo.node.membership.cluster_joiner import PUSH_PEERS_MAX
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.fact_store import FactStore
from dynamo.node.membership.gossip import Gossip


class FactPublisher:
    """Publishes facts that clients and operators create."""

    def __init__(self, view: ClusterView, fact_store: FactStore, gossip: Gossip) -> None:
        self._view = view
        self._fact_store = fact_store
        self._gossip = gossip

    async def publish(self, fact: Fact, *, peers_max: int = PUSH_PEERS_MAX) -> set[NodeId]:
        """Apply a fact here, store it, and send it to at most `peers_max` connected peers.

        The fact is applied before it is stored. Otherwise two simultaneous changes would both be
        based on the same older fact, and one would be lost.

        Returns:
            The peers that have confirmed it.

        Raises:
            CodecError: the fact does not decode.
            Overloaded: there are too many facts.
            OutcomeUnknown: the fact is in effect, but not on this node's disk yet.
        """
        self._view.merge_fact(fact)
        try:
            await self._fact_store.save_durably(fact.name)
        except (StorageError, Overloaded) as error:
            raise OutcomeUnknown(
                f"the change is in effect but has not been saved to this node's disk yet: {error}"
            ) from error
        return await self._gossip.push(fact, peers_max=peers_max)
