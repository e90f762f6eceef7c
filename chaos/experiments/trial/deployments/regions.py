"""Clusters of this store that are linked as regions, and replicate the load's bucket types.

Each region announces the addresses of proxies to the other, so the link can be cut like any other.
"""

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from itertools import permutations
from typing import Final

from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import region_of
from chaos.clusters.local.ports import free_ports
from chaos.clusters.local.waiting import wait_until
from chaos.clusters.proxies.mesh import LinkRoute
from chaos.errors import SettingError, SlowStart
from chaos.experiments.trial.deployments.deployment import ClusterOverrides
from chaos.experiments.trial.deployments.dynamo_nodes import DynamoNodes
from chaos.faults.links import Link, Stream, all_links, latency, toxics_effect
from dynamo.errors import DynamoError
from dynamo.local.regions import admin_client_of

DELAY_MS: Final = 40
"""The one-way delay between regions, also for a client that asks a node of the other region."""

_SHARED_S_MAX: Final = 30.0
_WAIT_S: Final = 10.0
"""The timeout for the other region to catch up. Each wait compares the regions for 1 s or more."""


class LinkedRegions(DynamoNodes):
    """Two regions. A client is in the region of the first node that it asks.

    The plan's parameter `claims` says which region decides conditional writes such as SET NX.
    """

    def _routes(self) -> Mapping[Link, LinkRoute]:
        nodes = self._plan.nodes
        self._link_ports = dict(zip(nodes, free_ports(len(nodes)), strict=True))
        return {
            link: LinkRoute(self._link_ports[link.target])
            for link in all_links(nodes)
            if region_of(link.source) != region_of(link.target)
        }

    @classmethod
    def require_runnable(cls, wiring: ClusterOverrides) -> None:
        if wiring.secure:
            raise SettingError("experiments with regions do not support --secure")

    def _own(self, node: str) -> dict[str, object]:
        return {"link_port": self._link_ports[node], **super()._own(node)}

    async def start(self, cleanup: AsyncExitStack) -> None:
        self.directory.mkdir(mode=0o700)
        await super().start(cleanup)
        homes = {client.name: client.nodes[0] for client in self._plan.clients}
        far = {
            link: [latency(stream, DELAY_MS) for stream in Stream]
            for link in self._mesh.links
            if region_of(homes.get(link.source, link.source)) != region_of(link.target)
        }
        await self._mesh.apply("distance", toxics_effect("distance", far))
        await self._link()
        for cluster in self._clusters.values():
            async with admin_client_of(cluster) as client:
                for kind in dict.fromkeys(mode.conflicts for mode in self._plan.modes):
                    is_redis = kind is Conflicts.REDIS
                    claims = str(self._plan.parameters["claims"]) if is_redis else ""
                    await client.regions.share(
                        kind,
                        among=list(self._clusters),
                        claims=claims,
                        deletes="lose" if is_redis else None,
                    )
        if not await wait_until(self._all_serve, within_s=_SHARED_S_MAX):
            raise SlowStart(
                f"timed out after {_SHARED_S_MAX:g} s waiting for all regions to serve the"
                " replicated buckets"
            )

    async def _link(self) -> None:
        cards = {}
        for name, other in permutations(self._clusters, 2):
            links = zip(self.nodes_of(other), self.nodes_of(name), strict=True)
            addresses = [str(self._mesh.address_of(Link(*link))) for link in links]
            async with admin_client_of(self._clusters[name]) as client:
                cards[other] = await client.regions.card(name, addresses)
        for name, card in cards.items():
            async with admin_client_of(self._clusters[name]) as client:
                await client.regions.add(card)

    async def _all_serve(self) -> bool:
        for cluster in self._clusters.values():
            async with admin_client_of(cluster) as client:
                status = await client.regions.status()
            if status.silent or any(share.stage != "serving" for share in status.shares):
                return False
        return True

    def nodes_of(self, region: str) -> list[str]:
        """The names of a region's nodes."""
        return [node for node in self.nodes if region_of(node) == region]

    async def has_converged(self, nodes: Sequence[str]) -> bool:
        with suppress(DynamoError):
            for name, other in permutations(set(map(region_of, nodes)), 2):
                async with admin_client_of(self._clusters[name]) as client:
                    await client.regions.wait(other, _WAIT_S)
            return await super().has_converged(nodes)
        return False
