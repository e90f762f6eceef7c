"""Attaches replication between regions to a node."""

from functools import partial

from dynamo.core.reports.wording import list_nodes
from dynamo.features.redis.node.pubsub.broker import Broker
from dynamo.features.regions.http import routes
from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.features.regions.node.regions import RegionReplication
from dynamo.features.regions.node.services import RegionServices
from dynamo.http.routes.table import HttpFeature
from dynamo.node.feature import FeatureHooks
from dynamo.node.node import Node


class RegionsFeature(HttpFeature):
    """Links this node's cluster with other regions."""

    routes = tuple(routes.routes())

    def __init__(self, node: Node) -> None:
        ctx = node.ctx
        view = node.view
        send = node.senders.send
        why_unfit = partial(_why_unfit, node)
        link = RegionLink(ctx, view, node.region_wire, node.upgrade.own_release, why_unfit)
        local = LocalRegion(ctx, view, node.stores.objects, send, node.publisher, link)
        self._replication = replication = RegionReplication(
            ctx,
            RegionServices(view, node.stores, send, node.chunks, local, link),
            node.time,
            node.gossip_records,
            node.publisher,
            node.flusher,
            (node.maintenance.tombstones, node.maintenance.expired),
            node.session_search,
            node.installed[Broker],
        )
        node.installed.add(replication)
        node.installed.add(replication.commands)
        compare = replication.channels.request_comparison_for_key
        node.versions.on_detached.append(compare)
        node.upgrade.on_prepared.append(link.reconnect)
        self.hooks = FeatureHooks(
            ask_region=link.call, report_regions=replication.report, compare_with_regions=compare
        )
        self.parts = replication.parts

    async def start(self) -> None:
        await self._replication.start()

    async def close(self) -> None:
        await self._replication.close()


def _why_unfit(node: Node) -> str:
    """Why this node must not talk to other regions now, or "" if it may."""
    me = node.ctx.me
    if not node.is_serving:
        return f"{me} is starting or stopping"
    # Until enough peers have checked it, this disk may be a rolled-back one.
    if node.rollback_check.has_passed:
        return ""
    awaited = list_nodes(node.rollback_check.unconfirmed_voters or ["its cluster"])
    return f"{me} has not reached {awaited} since it started; start or remove the missing nodes"
