"""Handles the probes that coordinators send to detect stragglers."""

from typing import Final

from dynamo.errors import DynamoError, NotReady
from dynamo.node.calls import DONE
from dynamo.node.context import NodeContext
from dynamo.node.membership.lag_monitor import DISK_PROBE_BATCH
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.rpc.messages.replicas import Probe
from dynamo.storage.engine import Engine

_NOTICEABLE_READ_DELAY_S: Final = 0.02


class ProbeHandler(Part):
    """Replies to a probe after about as long as a small read or write would take."""

    def __init__(self, ctx: NodeContext, engine: Engine) -> None:
        self._loop = ctx.loop
        self._engine = engine
        self._is_closed = False

    def close(self) -> None:
        """Stop using the disk. Delayed probes and this node's own can outlast its connections."""
        self._is_closed = True

    def handlers(self) -> Handlers:
        return {Probe: self._wait_for_reads}

    def _wait_for_reads(self, probe: Probe, incoming: IncomingCall) -> None:
        if (delay_s := self._engine.read_delay_s) < _NOTICEABLE_READ_DELAY_S:
            self._reply(probe, incoming)
        else:
            until_s = min(self._loop.time() + delay_s, incoming.deadline_s)
            self._loop.call_at(until_s, self._reply, probe, incoming)

    def _reply(self, probe: Probe, incoming: IncomingCall) -> None:
        if not probe.flushes:
            incoming.respond(DONE)
            return
        if self._is_closed:
            incoming.respond(NotReady("this node is stopping"))
            return
        try:
            self._engine.commit(DISK_PROBE_BATCH, lambda error: incoming.respond(error or DONE))
        except DynamoError as error:
            incoming.respond(error)
