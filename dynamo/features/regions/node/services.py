"""Bundles the services that replication between regions depends on."""

from dataclasses import dataclass

from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.node.calls import Send
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.stores.stores import Stores


@dataclass(frozen=True, slots=True)
class RegionServices:
    """The local end of the link between regions: its data, and the services that transfer data.

    Attributes:
        view: the cluster of this region.
        stores: this node's data.
        send: sends a request to a node of this region.
        chunks: copies chunks within this region.
        local: this region's config, and requests to all its nodes.
        link: calls other regions.
    """

    view: ClusterView
    stores: Stores
    send: Send
    chunks: ChunkCopier
    local: LocalRegion
    link: RegionLink
