"""Takes this region through the stages of joining a bucket that other regions already share.

joining    It is empty, and accepts no states. A clock poll (`tombstone_collection.py`) shows when
           every node of every region has the same settings for the share. From then on no
           tombstone is collected without asking this region.
filling    It accepts states, until every other region has completed a sync barrier to it
           (`sending/sync_barriers.py`).
serving    Clients get 503 before this. Otherwise the tombstone of a delete with a context from
           elsewhere could be collected here alone, and the deleted value would arrive afterwards.
"""

import logging

from msgspec.structs import replace

from dynamo.core.regions.region_config import Share, ShareStage
from dynamo.errors import DynamoError
from dynamo.features.regions.messages.requests import RegionBarrier
from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.features.regions.node.tombstone_collection import CrossRegionClockPoller
from dynamo.node.context import NodeContext

log = logging.getLogger(__name__)


class ShareJoiner:
    """Advances this region's shared buckets from joining through filling to serving."""

    def __init__(self, ctx: NodeContext, local: LocalRegion, link: RegionLink) -> None:
        self._local = local
        self._link = link
        self._rng = ctx.rng
        self._tickets: dict[Share, int] = {}

    async def on_clock_poll_complete(self, rounds: CrossRegionClockPoller) -> None:
        """Begin to accept the keys of a newly shared bucket, after a poll of all its regions.

        A complete poll shows that they all have the same settings for it.
        """
        share = self._local.config.shares[rounds.origin]
        if share.stage is ShareStage.JOINING and not rounds.paused:
            await self._advance(share, ShareStage.FILLING)

    async def request_sync_barriers(self) -> None:
        """Ask the other regions to send all keys of newly shared buckets.

        Once all of them confirm that a bucket is complete here, it begins to serve clients.
        """
        region_config = self._local.config
        filling = [
            share for share in region_config.shares.values() if share.stage is ShareStage.FILLING
        ]
        self._tickets = {
            share: self._tickets.get(share) or 1 + self._rng.getrandbits(62) for share in filling
        }
        if not self._local.is_lowest_reachable_node:
            return
        for share, ticket in self._tickets.items():
            barrier = RegionBarrier(share.origin, ticket)
            try:
                answers = [
                    await self._link.call(region, barrier)
                    for region in region_config.other_regions_of(share)
                ]
            except DynamoError:
                continue
            if all(answer.is_done for answer in answers):
                await self._advance(share, ShareStage.SERVING)

    async def _advance(self, share: Share, stage: ShareStage) -> None:
        region_config = self._local.config
        if region_config.shares.get(share.origin) == share:
            log.info(
                "replicated bucket entered a new stage",
                extra={"share": str(share), "stage": stage.name.lower()},
            )
            await self._local.publish(
                region_config.with_share(replace(share, stage=stage)).to_gossip_record()
            )
