"""Renews this node's actor when it enters a region, and when another region is paused.

An actor is a node's id in version vectors.

A clock poll (`tombstone_collection.py`) shows when all nodes of the linked regions have stopped
talking to the paused one. An actor created afterwards is *inner*: none of its values can get there.
It is published with the poll's *seal*, a hash of the linked regions' configs. A deleted or expired
key whose clock has only inner actors can be collected without asking the paused region. Any change
of a region config changes the seal, and no later region config has the old seal again.
"""

from collections.abc import Iterable

from dynamo.core.regions.gossip_records import NodePauseActors
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.features.regions.node.tombstone_collection import CrossRegionClockPoller
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.storage.objects import ObjectStore


class ActorRenewer:
    """Gives this node a new actor, its id in version vectors, when a region is paused."""

    def __init__(self, view: ClusterView, objects: ObjectStore, local: LocalRegion) -> None:
        self._view = view
        self._objects = objects
        self._local = local

    def enter_region(self) -> None:
        """Make sure that this node writes under an actor id that names its region."""
        self._objects.dot_generator.enter_region(self._local.config.me)

    async def renew_actor_for_pause(self, rounds: Iterable[CrossRegionClockPoller]) -> None:
        """While a region is paused, switch to a new actor whose writes cannot have reached it.

        For each shared bucket with a paused region, the actor is published with a hash of the
        region configs (its *seal*). Does nothing if the current actor already has these hashes.
        """
        view = self._view
        seals = tuple(sorted(region_round.seal for region_round in rounds if region_round.paused))
        inner = view.regions.pause_actors_by_node.get(view.me, NodePauseActors())
        dot_generator = self._objects.dot_generator
        if seals and (dot_generator.actor, seals) not in inner.actors[-1:]:
            dot_generator.renew_actor()
            await self._local.publish(
                inner.with_actor(dot_generator.actor, seals).to_gossip_record(view.me)
            )
