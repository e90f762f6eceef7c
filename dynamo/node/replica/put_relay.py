"""Passes a write from its coordinator to a primary that the coordinator cannot reach promptly.

A strict quorum cannot use stand-ins, but the link to a straggler may be all that is slow. Storing
the same state twice has no effect, so the coordinator can safely send it by a second path.
"""

from dynamo.core.ids import NodeId
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.stores.removal_tracker import RemovalTracker
from dynamo.rpc.messages.replicas import RelayPut, ReplicaPut


class PutRelay(Part):
    """Relays writes without storing them."""

    def __init__(self, ctx: NodeContext, send: Send, removals: RemovalTracker) -> None:
        self._ctx = ctx
        self._send = send
        self._removals = removals

    def handlers(self) -> Handlers:
        return {RelayPut: self._relay}

    def _relay(self, request: RelayPut, incoming: IncomingCall) -> None:
        # The second hop extends the write's time in flight. Treating the write like a delivered
        # hint makes tombstone collection wait for it (`node/tombstones/collector.py`).
        self._removals.record_key_removal(request.key)
        put = ReplicaPut(request.key, request.state, "", request.epoch)
        timeout_s = min(
            incoming.deadline_s - self._ctx.loop.time(), self._ctx.config.replica_timeout_s
        )
        self._send(
            NodeId(request.primary), put, timeout_s, lambda _, reply: incoming.respond(reply)
        )
