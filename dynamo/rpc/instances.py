"""Detects two processes that use the same node ID, and rejects the second.

Every start of a node has a number (`core/cluster/lineage.py`), which both sides send in the
handshake. While this node hears one process, it refuses any other process with the same node id. A
normal restart waits a few seconds at most: the connections of a process end with it, and after a
power cut they fall silent.
"""

import math
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass
from typing import Final

from dynamo.core.cluster.levels import ReleaseInfo
from dynamo.core.ids import NodeId
from dynamo.rpc.handshake import PeerProcess

SEEN_S: Final = 10.0
"""How long a second process with one node id is reported after its last attempt to connect.

Such a process tries again every second.
"""


@dataclass(eq=False, slots=True, kw_only=True)
class NodeIdClaim:
    """The claim of the process at the other end of one connection to be a certain node.

    Attributes:
        node: the node id that it claims.
        process: identifies the process.
        heard_s: when it last sent anything.
        end: ends the connection.
    """

    node: NodeId
    process: PeerProcess
    heard_s: float
    end: Callable[[], None]


class PeerProcessRegistry:
    """The processes at the other ends of all connections.

    Attributes:
        silence_s: after a process was silent for this long, another may take over its node id.
        on_enter: called with the peer's release for each accepted connection, before it is used.
    """

    def __init__(self, silence_s: float) -> None:
        self.silence_s = silence_s
        self.on_enter: list[Callable[[ReleaseInfo], None]] = []
        self._id_holders: dict[NodeId, dict[NodeIdClaim, None]] = {}
        self._duplicates: dict[NodeId, tuple[str, float]] = {}

    def nodes(self) -> Set[NodeId]:
        """The nodes with a connection to or from this one."""
        return self._id_holders.keys()

    def register_connection(self, claim: NodeIdClaim) -> NodeIdClaim | None:
        """Register a new connection, unless another process holds the node id.

        Returns:
            The claim of that other process; None if the connection was registered.
        """
        known = self._id_holders.setdefault(claim.node, {})
        others = [other for other in known if other.process.start != claim.process.start]
        for other in others:
            if claim.heard_s - other.heard_s < self.silence_s:
                self.record_duplicate(claim.node, claim.process.address, claim.heard_s)
                return other
        for other in others:
            other.end()
        self._id_holders.setdefault(claim.node, known)[claim] = None
        for entered in self.on_enter:
            entered(claim.process.program)
        return None

    def last_heard_s(self, node: NodeId) -> float:
        """When a message from a node last arrived on any connection that is still open."""
        return max((claim.heard_s for claim in self._id_holders.get(node, ())), default=-math.inf)

    def release_of(self, node: NodeId) -> ReleaseInfo | None:
        """The release that a node runs, as of its last handshake; None without a connection."""
        claims = self._id_holders.get(node)
        return next(reversed(claims)).process.program if claims else None

    def processes(self) -> list[PeerProcess]:
        """The process at the other end of each connection, as of its handshake."""
        return [claim.process for claims in self._id_holders.values() for claim in claims]

    def disconnect_below_level(self, level: int) -> None:
        """End the connections of peers whose release does not support this feature level."""
        self.disconnect_unwanted(lambda claim: claim.process.program.can < level)

    def disconnect_unwanted(self, is_refused: Callable[[NodeIdClaim], bool]) -> None:
        """End the connections that are not wanted any more."""
        for claim in [claim for claims in self._id_holders.values() for claim in claims]:
            if is_refused(claim):
                claim.end()

    def unregister_connection(self, claim: NodeIdClaim) -> None:
        """Remove the claim of a connection that ended."""
        known = self._id_holders.get(claim.node, {})
        known.pop(claim, None)
        if not known:
            self._id_holders.pop(claim.node, None)

    def record_duplicate(self, node: NodeId, address: str, now_s: float) -> None:
        """Record a second process with the id of `node`, at the `address` that it announced."""
        self._forget_duplicates(now_s)
        self._duplicates[node] = (address, now_s)

    def duplicate_nodes(self, now_s: float) -> Mapping[NodeId, str]:
        """The nodes with a second process within the last `SEEN_S`, and its address."""
        self._forget_duplicates(now_s)
        return {node: address for node, (address, _) in self._duplicates.items()}

    def _forget_duplicates(self, now_s: float) -> None:
        for node, (_, seen_s) in list(self._duplicates.items()):
            if now_s - seen_s >= SEEN_S:
                del self._duplicates[node]
