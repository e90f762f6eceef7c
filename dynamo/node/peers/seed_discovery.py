"""Finds out which nodes run at the seed addresses that have no node ID.

A handshake names the node that it wants. This node asks for a placeholder, and the rejection names
the actual listener. The question is repeated while this node has no cluster or no peers, and with
backoff while any member is unreachable, because a DNS name's addresses can change. Each of those
addresses is a seed.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from dynamo.core.ids import Address, NodeId
from dynamo.errors import PeerError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.rpc.handshake import ANY_SEED, listener_named_in
from dynamo.rpc.peers import Peers
from dynamo.rpc.wire import Wire
from dynamo.settings.schema import NodeConfig

RETRY_S: Final = 3.0
BACKOFF_S_MAX: Final = 30.0


class SeedDiscovery(Part):
    """Identifies the seeds that are given only by their address.

    Attributes:
        failures: by address, why the last attempt identified no node.
    """

    def __init__(
        self,
        config: NodeConfig,
        view: ClusterView,
        wire: Wire,
        peers: Peers,
        on_found: Callable[[], None],
    ) -> None:
        self.failures: dict[Address, str] = {}
        self._addresses = [seed.address for seed in config.seeds if not seed.node_id]
        self._listeners: dict[Address, NodeId] = {}
        self._view = view
        self._wire = wire
        self._peers = peers
        self._on_found = on_found
        self._backoff_s = RETRY_S
        self._waited_s = 0.0

    @property
    def seeds(self) -> dict[NodeId, Address]:
        """The nodes that last responded, with their seed addresses."""
        return {node: address for address, node in self._listeners.items()}

    def jobs(self) -> Mapping[str, Job]:
        return {"seed discovery": self._discover} if self._addresses else {}

    async def _discover(self) -> None:
        if self._view.ring.placement is None or not self._peers.connected_peers:
            await self._ask_all()
        elif self._view.peers() <= self._view.reachable:
            self._backoff_s = RETRY_S
        elif self._waited_s >= self._backoff_s:
            self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)
            await self._ask_all()
        await asyncio.sleep(RETRY_S)
        self._waited_s += RETRY_S

    async def _ask_all(self) -> None:
        self._waited_s = 0.0
        tried = set[Address]().union(*await asyncio.gather(*map(self._ask, self._addresses)))
        self.failures = {at: why for at, why in self.failures.items() if at in tried}
        self._listeners = {at: node for at, node in self._listeners.items() if at in tried}

    async def _ask(self, seed: Address) -> list[Address]:
        """Identify the node at each address of a seed, and return the addresses that were tried."""
        try:
            addresses = [Address(host, seed.port) for host in await self._wire.resolve(seed.host)]
        except OSError as error:
            self.failures[seed] = f"{seed}: {error}"
            return [seed]
        await asyncio.gather(*map(self._identify, addresses))
        return addresses

    async def _identify(self, address: Address) -> None:
        try:
            (await self._peers.connect_to(ANY_SEED, address)).abort()
            node = ANY_SEED
        except PeerError as error:
            if (named := listener_named_in(str(error))) is None:
                self.failures[address] = str(error)
                return
            node = named
        if node == self._view.me:
            self.failures[address] = f"the node at {address} has this node's ID, {node}"
            return
        self.failures.pop(address, None)
        self._listeners = {at: other for at, other in self._listeners.items() if other != node}
        self._listeners[address] = node
        self._on_found()
