"""Renews this node's actor when it enters a region, and when another region is down or paused.

An actor is a node's id in version vectors.

*Silence.* Below feature level 4, a reset of a counter removes all increments of an actor that it
has seen any of, also later ones. So one DEL in another region would remove what this node adds
during a whole outage. A new actor's increments survive.

*A pause.* A clock poll (`tombstone_collection.py`) shows when all nodes of the linked regions have
stopped talking to the paused one. An actor created afterwards is *inner*: none of its values can
get there. It is published with the poll's *seal*, a hash of the linked regions' configs. A deleted
or expired key whose clock has only inner actors can be collected without asking the paused region.
Any change of a region config changes the seal, and no later region config has the old seal again.
"""

import math
from collections.abc import Iterable
from typing import Final

from dynamo.core.cluster.features import Feature
from dynamo.core.regions.facts import NodePauseActors
from dynamo.node.context import NodeContext
from dynamo.node.extensions.regions.local_region import LocalRegion
from dynamo.node.extensions.regions.tombstone_collection import CrossRegionClockPoller
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.storage.objects import ObjectStore

SILENCE_S: Final = 10.0

RENEWAL_S_MIN: Final = 300.0
"""The least time between two actor renewals for outages of other regions.

Each actor adds 20 bytes to the keys that it writes, so a flapping link must not create many.
"""


class ActorRenewer:
    """Gives this node a new actor, its id in version vectors, when a region is down or paused."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, objects: ObjectStore, local: LocalRegion
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._objects = objects
        self._local = local
        self._renewed_s = -math.inf
        self._heard_s: dict[str, float] = {}

    def on_region_answer(self, region: str) -> None:
        """Record the time at which a region has answered a ping."""
        self._heard_s[region] = self._ctx.clock_s()

    def renew_actor_if_needed(self) -> None:
        """Make sure that this node writes under an actor id that names its region.

        Below feature level 4, also take a new actor for each outage of another region. Otherwise a
        counter reset there would remove the increments that this node makes during the outage.
        """
        now_s = self._ctx.clock_s()
        region_config = self._local.config
        self._objects.dot_generator.enter_region(region_config.me)
        if self._view.level >= Feature.EXACT_RESETS.level:
            return
        sharing = {
            region
            for share in region_config.shares.values()
            for region in region_config.other_regions_of(share)
        }
        last_s = [self._heard_s.get(region, -math.inf) for region in sharing]
        if now_s >= self._renewed_s + RENEWAL_S_MIN and any(
            self._renewed_s < heard_s <= now_s - SILENCE_S for heard_s in last_s
        ):
            self._renewed_s = now_s
            self._objects.dot_generator.renew_actor()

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
            await self._local.publish(inner.with_actor(dot_generator.actor, seals).to_fact(view.me))
