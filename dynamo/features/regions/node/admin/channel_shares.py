"""Shares pub/sub channels with other regions, and reports whether those share them too."""

from contextlib import suppress

from dynamo.core.regions.channels import ChannelSharing
from dynamo.core.regions.region_config import RegionId
from dynamo.core.reports.regions import ChannelShareStatus
from dynamo.errors import DynamoError
from dynamo.features.redis.messages.pubsub import RegionChannels
from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import GOSSIP_RECORDS_MAX, ClusterView
from dynamo.node.membership.publisher import GossipRecordPublisher


async def change_channel_share(
    view: ClusterView, publisher: GossipRecordPublisher, local: LocalRegion, request: ChannelSharing
) -> None:
    """Begin, change or end the sharing of pub/sub channels. Raises `BadRequest` if invalid."""
    record = view.regions.channels.change_gossip_record(local.config, request)
    await publisher.publish(record, peers_max=GOSSIP_RECORDS_MAX)


async def channel_share_status(
    ctx: NodeContext, view: ClusterView, local: LocalRegion, link: RegionLink
) -> list[ChannelShareStatus]:
    """The status of all channel shares. An unreachable region is reported elsewhere."""
    region_config = local.config
    theirs = dict[RegionId, tuple[bytes, ...]]()
    shares = view.regions.channels.regions_by_prefix(region_config)
    for region in sorted({region for others in shares.values() for region in others}):
        with suppress(DynamoError):
            if link.is_up(region):
                reply = await link.call(region, RegionChannels(), ctx.config.replica_timeout_s)
                theirs[region] = (*reply.prefixes,)
    return [
        ChannelShareStatus(
            prefix=prefix.decode(errors="replace"),
            among=sorted(map(region_config.name_of, (region_config.me, *others))),
            refused_by=sorted(
                region_config.name_of(region)
                for region in others
                if not prefix.startswith(theirs.get(region, b""))
            ),
        )
        for prefix, others in shares.items()
    ]
