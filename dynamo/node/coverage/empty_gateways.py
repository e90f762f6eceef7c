"""Tracks the gateways that hold no hints, so that listings keep working while those are down.

A gateway is never a stand-in. It can therefore hold a copy that has counted towards W only if it
used to be a storage node, and has not delivered its hints since. The placement does not record
that, so each node asks. A gateway that has not yet answered may hold any hint.
"""

import asyncio
from contextlib import suppress
from typing import Final

import msgspec

from dynamo.core.cluster.placement import PlacementRole
from dynamo.core.ids import NodeId
from dynamo.core.reports.local_copies import Hints
from dynamo.node.calls import Send, call_all
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.rpc.messages.reports import AskReport, ReportReply

CHECK_INTERVAL_S: Final = 5.0
"""Also gives the writes that were routed to a former storage node the time to arrive."""


class EmptyGateways:
    """The gateways whose latest report has shown no hints.

    Attributes:
        nodes: those gateways.
    """

    def __init__(self, view: ClusterView, send: Send) -> None:
        self.nodes: frozenset[NodeId] = frozenset()
        self._view = view
        self._send = send
        self._epoch = view.ring.epoch
        self._has_changed = asyncio.Event()
        view.on_placement.append(self._on_placement)

    async def check(self) -> None:
        """One round of the background job."""
        self._has_changed.clear()
        if not (gateways := self._gateways()):
            await self._has_changed.wait()
            return
        await asyncio.sleep(CHECK_INTERVAL_S)
        requests = dict.fromkeys(sorted(gateways & self._view.reachable), AskReport("hints", b""))
        replies = await call_all(self._send, requests, CHECK_INTERVAL_S)
        if self._has_changed.is_set():
            return
        for node, reply in replies.items():
            if isinstance(reply, ReportReply):  # unlike `FindHints`, a report covers all buckets
                with suppress(msgspec.DecodeError):
                    report = msgspec.json.decode(reply.body, type=Hints)
                    has_hints = any(kept.hints for kept in report.hints)
                    self.nodes = self.nodes - {node} if has_hints else self.nodes | {node}

    def _on_placement(self) -> None:
        epoch = self._view.ring.epoch
        if epoch > self._epoch + 1:  # a gateway may have stored data in the missed placements
            self.nodes = frozenset()
        self.nodes &= self._gateways()
        self._epoch = epoch
        self._has_changed.set()

    def _gateways(self) -> set[NodeId]:
        if (placement := self._view.ring.placement) is None:
            return set()
        return {
            node
            for node, member in placement.members.items()
            if member.state is PlacementRole.STAYS and not member.weight
        } - placement.replica_nodes
