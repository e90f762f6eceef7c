"""Finds out which nodes run at the seed addresses that have no node ID.

A handshake names the node that it wants. This node asks for a placeholder, and the rejection names
the actual listener. The question is repeated whenever this node has no cluster or no peers, because
a DNS name may lead to a different node each time.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from dynamo.core.ids import Address, NodeId
from dynamo.errors import PeerError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.rpc.handshake import listener_named_in
from dynamo.rpc.peers import Peers
from dynamo.settings.schema import NodeConfig

RETRY_S: Final = 3.0

_PLACEHOLDER: Final = NodeId("any-seed")


class SeedDiscovery(Part):
    """Identifies the seeds that are given only by their address.

    Attributes:
        failures: by address, why the last attempt identified no node.
    """

    def __init__(
        self, config: NodeConfig, view: ClusterView, peers: Peers, on_found: Callable[[], None]
    ) -> None:
        self.failures: dict[Address, str] = {}
        self._addresses = [seed.address for seed in config.seeds if not seed.node_id]
        self._listeners: dict[Address, NodeId] = {}
        self._view = view
        self._peers = peers
        self._on_found = on_found

    @property
    def seeds(self) -> dict[NodeId, Address]:
        """The nodes that last responded, with their seed addresses."""
        return {node: address for address, node in self._listeners.items()}

    def jobs(self) -> Mapping[str, Job]:
        return {"seed discovery": self._discover} if self._addresses else {}

    async def _discover(self) -> None:
        if self._view.ring.placement is None or not self._peers.connected_peers:
            await asyncio.gather(*map(self._identify, self._addresses))
        await asyncio.sleep(RETRY_S)

    async def _identify(self, address: Address) -> None:
        try:
            (await self._peers.connect_to(_PLACEHOLDER, address)).abort()
            node = _PLACEHOLDER
        except PeerError as error:
            if (named := listener_named_in(str(error))) is None:
                self.failures[address] = str(error)
                return
            node = named
        if node == self._view.me:
            self.failures[address] = f"the node at {address} has this node's ID, {node}"
            return
        self.failures.pop(address, None)
        self._listeners[address] = node
        self._on_found()
