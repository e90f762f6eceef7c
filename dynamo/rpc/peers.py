"""A node's RPC client, with one connection to each peer.

A node sends requests only over connections that it dialled itself, and replies use the same
connection. So cutting the connection from A to B cuts exactly A's requests and B's replies to them.
`link.py` keeps each connection up. The failure detector decides which peers are up, from the
outcomes reported here.
"""

import asyncio
import logging
import random
import ssl
from collections.abc import Callable, Container, Iterable, Set
from copy import copy
from functools import partial
from typing import Any

from dynamo.core.ids import Address, NodeId
from dynamo.errors import DynamoError, HandshakeRefused, PeerError, PeerUnreachable
from dynamo.rpc.caller import (
    LinkActivity,
    OnReply,
    OutgoingConnection,
    OutgoingConnections,
    PeersLimits,
)
from dynamo.rpc.handshake import HandshakeParty
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.lanes import Lane
from dynamo.rpc.link import REDIAL_S_MAX, REDIALS_AT_ONCE, PeerLink
from dynamo.rpc.messages.base import R, Request
from dynamo.rpc.wire import Wire

log = logging.getLogger(__name__)

DEFAULT_LIMITS = PeersLimits()

_Send = Callable[[NodeId, Request[Any], float, OnReply[Any], Lane], None]


class Peers(OutgoingConnections):
    """Calls to other nodes.

    Counters: `requests_out`, `replies_late`, `bytes_in`, `bytes_out`, `protocol_errors`,
    `connection_count`, `dials`, `dials_failed`.

    Attributes:
        on_connected: called after a successful handshake.
        on_lost: called when such a connection has ended, before its open calls fail.
    """

    def __init__(
        self,
        wire: Wire,
        identity: HandshakeParty,
        instances: PeerProcessRegistry,
        *,
        resolve: Callable[[NodeId], Address | None],
        rng: random.Random,
        limits: PeersLimits = DEFAULT_LIMITS,
    ) -> None:
        """Start without connections; `keep_connected_to` names the peers to dial.

        Args:
            wire: the network.
            identity: this node's part of handshakes.
            instances: detects two processes with one node id.
            resolve: returns the address of a peer, or None if unknown; called before each dial.
            rng: randomizes the pauses between dials.
            limits: limits of the connections.
        """
        super().__init__(identity, instances, limits)
        self.dials = 0
        self.dials_failed = 0
        self.redials = asyncio.Semaphore(REDIALS_AT_ONCE)
        self.urgent: Set[NodeId] = frozenset()  # peers whose dials never queue for `redials`
        self.silent_redial_s_max = REDIAL_S_MAX  # the longest pause between dials that do queue
        self.on_connected: Callable[[NodeId], None] = lambda _node: None
        self.on_lost: Callable[[NodeId], None] = lambda _node: None
        self._wire = wire
        self._resolve = resolve
        self._rng = rng
        self._diverted_peers: Container[NodeId] = ()
        self._send_diverted: _Send = self.send_whole
        self._wanted_peers: set[NodeId] = set()
        self._dialled_addresses: dict[NodeId, Address] = {}
        self._callers: dict[NodeId, OutgoingConnection] = {}
        self._links: dict[NodeId, PeerLink] = {}
        # The tasks of all links, including dropped ones that are about to end. A dict keeps the
        # order, so that a simulation ends them in the same order each time.
        self._tasks: dict[asyncio.Task[None], NodeId] = {}

    @property
    def connected_peers(self) -> Set[NodeId]:
        """The connected peers, as a live view."""
        return self._callers.keys()

    def send(
        self,
        node: NodeId,
        request: Request[R],
        timeout_s: float,
        on_reply: OnReply[R],
        lane: Lane = Lane.CLIENT,
    ) -> None:
        """Call a peer. `on_reply` is called exactly once, after this method has returned.

        It gets the reply, the peer's error, or `PeerLost` if the connection ended or the time ran
        out after sending. If nothing was sent, it gets `PeerUnreachable` (at once if there is no
        connection), `HandshakeRefused`, `Overloaded`, or `BadRequest` if the request is too large.
        """
        if node in self._diverted_peers:
            self._send_diverted(node, request, timeout_s, on_reply, lane)
        elif (caller := self._callers.get(node)) is not None:
            caller.send(request, timeout_s, on_reply)  # as `send_whole` does, but saves a call
        else:
            self.send_whole(node, request, timeout_s, on_reply)

    def divert(self, nodes: Container[NodeId], send: _Send) -> None:
        """Let `send` handle the requests to whichever peers `nodes` contains at the time."""
        self._diverted_peers = nodes
        self._send_diverted = send

    def send_whole(
        self,
        node: NodeId,
        request: Request[R],
        timeout_s: float,
        on_reply: OnReply[R],
        lane: Lane = Lane.CLIENT,
    ) -> None:
        """Like `send`, but always as one message that is sent immediately, in either lane."""
        caller = self._callers.get(node)
        if caller is not None:
            caller.send(request, timeout_s, on_reply)
        else:
            asyncio.get_running_loop().call_soon(on_reply, node, self._why_not_connected(node))

    async def call(
        self,
        node: NodeId,
        request: Request[R],
        timeout_s: float,
        lane: Lane = Lane.CLIENT,
        send: _Send | None = None,
    ) -> R:
        """Call a peer, through `send` if given, and wait for the reply and any dial in progress.

        Raises:
            PeerError: no reply, see `send`; definite if nothing was sent.
            Overloaded: a limit of this connection was reached.
            BadRequest: the request is too large.
            DynamoError: the peer's handler failed with it.
        """
        loop = asyncio.get_running_loop()
        if node not in self._callers:
            deadline_s = loop.time() + timeout_s
            await self.wait_for_dial(node, timeout_s)
            timeout_s = deadline_s - loop.time()
        answer: asyncio.Future[R] = loop.create_future()
        (send or self.send)(node, request, timeout_s, partial(_resolve_future, answer), lane)
        try:
            return await answer
        finally:
            # Breaks a reference cycle (future, error, traceback, frame) that would keep the request
            # in memory until the next garbage collection.
            del answer

    def activity_of(self, node: NodeId) -> LinkActivity:
        """The recent traffic on the connection to a peer; none if there is no connection."""
        caller = self._callers.get(node)
        return LinkActivity() if caller is None else caller.activity()

    def report_delay(self, node: NodeId, *, is_reset: bool = False) -> None:
        """Note that a peer's heartbeat is late, which may call `on_bulk_delayed`."""
        if (caller := self._callers.get(node)) is not None:
            caller.report_delay(is_reset=is_reset)

    def report_lost_heartbeat(self, node: NodeId, waited_s: float) -> None:
        """Note that a heartbeat was given up after this time, which may call `on_crowded_out`."""
        caller = self._callers.get(node)
        # A peer that is paused or cut off has sent nothing for most of that time.
        if caller is not None and caller.has_received_bulk_within(waited_s / 2):
            self.on_crowded_out(node)

    async def wait_for_dial(self, node: NodeId, timeout_s: float | None = None) -> None:
        """Wait until the dial to a peer has ended, if one is in progress."""
        link = self._link(node)
        if link is not None and link.attempt is not None:
            await asyncio.wait([link.attempt], timeout=timeout_s)

    def keep_connected_to(self, nodes: Iterable[NodeId]) -> None:
        """Keep connections to exactly these peers. This node itself is ignored."""
        self._wanted_peers = set(nodes) - {self.identity.node_id}
        for node in [node for node in self._links if node not in self._wanted_peers]:
            self._links.pop(node).task.cancel()
            self._dialled_addresses.pop(node, None)
            self.reset_connection(node)
        for node in sorted(self._wanted_peers):
            self._link(node)

    def on_hello(self, node: NodeId, start: bytes) -> None:
        """Note that a peer has dialled this node, so that a restarted peer is redialled at once."""
        if (link := self._links.get(node)) is not None:
            link.on_hello(start)

    def has_finished_a_dial(self, node: NodeId) -> bool:
        """Whether at least one dial to a wanted peer has succeeded or failed."""
        link = self._links.get(node)
        return link is not None and link.tried

    def incompatible_peers(self) -> dict[NodeId, str]:
        """The peers that refuse this node for its settings, version or data, with their reasons."""
        return {node: str(why) for node, why in self._refusals().items() if why.incompatible}

    def name_taken_refusals(self) -> dict[NodeId, HandshakeRefused]:
        """The refusals of peers that are connected to another process with this node's id."""
        return {node: why for node, why in self._refusals().items() if why.name_taken_at}

    def outdated_disk_refusals(self) -> dict[NodeId, HandshakeRefused]:
        """The handshake refusals that show this node's disk to be an old snapshot or a clone.

        These peers remember a process start of this node that its disk has no record of.
        """
        return {node: why for node, why in self._refusals().items() if why.outdated}

    def _refusals(self) -> dict[NodeId, HandshakeRefused]:
        refusals = {
            node: link.failure
            for node, link in self._links.items()
            if isinstance(link.failure, HandshakeRefused)
        }
        return dict(sorted(refusals.items()))

    def reset_connection(self, node: NodeId) -> None:
        """End the connection to a peer and its open calls, and dial again."""
        caller = self._callers.pop(node, None)
        if caller is not None:
            caller.abort()

    async def close(self) -> None:
        """End all connections and wait until they are gone. Open calls fail."""
        self.closed = True
        self._links.clear()
        for task in list(self._tasks):
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)
        self._callers.clear()
        await self.close_connections()

    # -- links --

    def _link(self, node: NodeId) -> PeerLink | None:
        """The link to a wanted node, created if necessary; None for other nodes."""
        link = self._links.get(node)
        if link is None and node in self._wanted_peers and not self.closed:
            link = self._links[node] = PeerLink(self, node)
            self._tasks[link.task] = node
            link.task.add_done_callback(self._link_ended)
        return link

    def _link_ended(self, task: asyncio.Task[None]) -> None:
        node = self._tasks.pop(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            # Only a bug in `on_failure` can end a link. The next call creates it again.
            log.error("peer link failed", extra={"peer": node}, exc_info=error)
            if (link := self._links.get(node)) is not None and link.task is task:
                del self._links[node]

    def _why_not_connected(self, node: NodeId) -> PeerError:
        link = self._link(node)
        if link is None and self.closed:
            return PeerUnreachable("this node is shutting down")
        if link is None:
            return PeerUnreachable(f"this node does not maintain a connection to {node}")
        return copy(link.failure)

    async def dial(self, node: NodeId) -> OutgoingConnection:
        """Dial `node` and complete the handshake.

        Raises:
            PeerUnreachable: no connection, or no answer in time.
            HandshakeRefused: one side refused the other.
        """
        self.dials += 1
        address = self._resolve(node)
        if address is None:
            raise PeerUnreachable(f"no address is known for {node}")
        self._dialled_addresses[node] = address
        return await self.connect_to(node, address)

    async def connect_to(self, node: NodeId, address: Address) -> OutgoingConnection:
        """Like `dial`, at a given address."""
        caller = OutgoingConnection(asyncio.get_running_loop(), self, node)
        timeout_s = self.limits.dial_timeout_s
        try:
            async with asyncio.timeout(timeout_s):
                await self._open_connection(caller, address)
                refusal = await caller.handshake_done
        except TimeoutError as error:
            caller.abort()
            text = f"{node} at {address} did not complete the handshake within {timeout_s:g} s"
            raise PeerUnreachable(text) from error
        except ConnectionRefusedError as error:
            raise PeerUnreachable(
                f"cannot connect to {node} at {address}: connection refused"
            ) from error
        except ssl.SSLCertVerificationError as error:
            text = (
                f"certificate verification failed for {node} at {address}: {error.verify_message}"
            )
            raise HandshakeRefused(
                f"{text}; all node certificates must be signed by the same CA"
            ) from error
        except OSError as error:
            why = str(error) or (
                "connection closed by the peer; if this node uses TLS, the peer also needs"
                " certs_dir"
            )
            raise PeerUnreachable(f"{node} at {address}: {why}") from error
        except BaseException:
            caller.abort()
            raise
        if refusal is not None:
            raise refusal
        if caller.lost.done():
            raise PeerUnreachable(f"{node} at {address} closed the connection after the handshake")
        return caller

    async def _open_connection(self, caller: OutgoingConnection, address: Address) -> None:
        try:
            await self._wire.dial(address, lambda: caller)
        except asyncio.CancelledError:
            if caller in self._open:  # uvloop closes it without `connection_lost`
                caller.connection_lost(None)
            raise

    def add_connection(self, caller: OutgoingConnection) -> None:
        """Use `caller` for all calls to its node from now on."""
        self._callers[caller.node] = caller
        caller.is_announced = True
        self._call_hook(self.on_connected, caller.node)

    def on_connection_lost(self, caller: OutgoingConnection) -> None:
        if self._callers.get(caller.node) is caller:
            del self._callers[caller.node]
        if caller.is_announced:
            self._call_hook(self.on_lost, caller.node)

    def _call_hook(self, hook: Callable[[NodeId], None], node: NodeId) -> None:
        try:
            hook(node)
        except Exception:
            # A failing hook must not keep the link from dialling again.
            log.exception("connection hook failed", extra={"peer": node})

    def on_dial_failed(self, node: NodeId, error: PeerError) -> None:
        """Count, log and report a failed dial."""
        self.dials_failed += 1
        if isinstance(error, HandshakeRefused):
            now_s = asyncio.get_running_loop().time()
            if error.name_taken_at:
                self.instances.record_duplicate(self.identity.node_id, error.name_taken_at, now_s)
            self.warnings.log(
                "handshake refused",
                peer=node,
                address=str(self._dialled_addresses[node]),
                reason=str(error),
                now_s=now_s,
            )
        self.on_failure(node)

    def redial_backoff_s(self, redial_s: float) -> float:
        """The pause before the next dial, randomized so that nodes do not all dial at once."""
        return redial_s * self._rng.uniform(0.5, 1.0)


def _resolve_future(answer: asyncio.Future[R], _node: NodeId, outcome: R | DynamoError) -> None:
    if answer.done():
        return  # The caller was cancelled.
    if isinstance(outcome, DynamoError):
        answer.set_exception(outcome)
    else:
        answer.set_result(outcome)
