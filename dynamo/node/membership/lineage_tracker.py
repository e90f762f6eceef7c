"""Records the history (*lineage*) of this data directory, and exchanges its last point with peers.

A point identifies a process start, and has a counter (*ticks*) that rises about once a second while
the node writes. It lets peers detect a directory that was rolled back or cloned
(`core/cluster/lineage.py`). No request waits for a new point, and an idle node does not create any.
"""

import asyncio
import contextlib
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from dynamo.core.cluster.lineage import START_BYTES, Lineage, LineagePoint
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, DynamoError, StorageError
from dynamo.node.calls import DONE, Send
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.restore import RestoredBackupCheck
from dynamo.node.part import Handlers, IncomingCall, Job, Part
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.membership import ReportLineage
from dynamo.storage.disk.lineage import LineageStore
from dynamo.storage.engine import Engine

TICK_S: Final = 1.0

PEERS_PER_TICK: Final = 32
"""The pause between announcements grows by `TICK_S` per group of this many peers.

This bounds the message rate in a large cluster.
"""


class LineageTracker(Part):
    """Keeps the history (*lineage*) of this node's data directory up to date while the node runs.

    Attributes:
        lineage: the directory's history of process starts, as it is on disk.
        seen: the latest point of its own directory's history that each peer has sent. It is on disk
            after the next `save_lineage`.
    """

    def __init__(
        self, view: ClusterView, engine: Engine, store: LineageStore, lineage: Lineage
    ) -> None:
        self.lineage = lineage
        self.seen = dict(lineage.seen)
        self._view = view
        self._engine = engine
        self._store = store
        self._batches = 0

    def handlers(self) -> Handlers:
        return {ReportLineage: self._remember}

    def replace_lineage(self, lineage: Lineage) -> None:
        """Replace the data directory's history (lineage); it is on disk when this returns.

        Raises:
            StorageError: it could not be written, so the change is lost at a restart.
        """
        self.lineage = lineage
        self._store.write(lineage)

    async def save_lineage(self) -> None:
        """Save the data directory's history, which is used to detect a disk rollback.

        It includes the positions that peers have reported. This node's own counter is raised if
        anything was committed since the last call.

        Raises:
            StorageError: the lineage could not be written.
        """
        before = self.lineage
        batches = self._engine.commit_counts.batches
        seen = {node: point for node, point in self.seen.items() if not self._view.is_removed(node)}
        after = replace(
            before if batches == self._batches else before.with_run_counter_raised(), seen=seen
        )
        if after != before:
            await self._store.write_async(after)
            if self.lineage is before:  # otherwise `replace_lineage` has replaced it meanwhile
                self.lineage = after
                self._batches = batches

    def _remember(self, request: ReportLineage, incoming: IncomingCall) -> None:
        point = LineagePoint(request.start, request.ticks)
        known = self.seen.get(incoming.node)
        if len(point.start) != START_BYTES or self._view.membership.get(incoming.node) is None:
            raise BadRequest(f"{incoming.node} is not a known member, or its lineage is malformed")
        if known is None or known.start != point.start or known.ticks < point.ticks:
            self.seen[incoming.node] = point
        incoming.respond(DONE)


class LineageAnnouncer(Part):
    """Sends peers the latest point in this data directory's history, so they can detect a rollback.

    If the node started from a backup, nothing is sent until that backup has been accepted, so that
    a wrong backup can still be replaced.
    """

    def __init__(
        self, view: ClusterView, send: Send, tracker: LineageTracker, restore: RestoredBackupCheck
    ) -> None:
        self._view = view
        self._send = send
        self._tracker = tracker
        self._restore = restore
        self._shown: dict[NodeId, LineagePoint] = {}
        # Send the point again when a peer returns: it may have restarted and lost it.
        view.on_return.append(self._shown.clear)

    def jobs(self) -> Mapping[str, Job]:
        return {"lineage": self.announce_lineage}

    async def announce_lineage(self) -> None:
        """Sleep, store the directory's history, and send its last point to peers that lack it."""
        await asyncio.sleep(TICK_S * (1 + len(self._view.peers()) // PEERS_PER_TICK))
        with contextlib.suppress(StorageError):  # on a full disk, announce the last saved point
            await self._tracker.save_lineage()
        point = self._tracker.lineage.last_point
        for node in sorted(self._view.reachable - {self._view.me}):
            if self._shown.get(node) != point and self._restore.is_accepted:
                self._send(
                    node, ReportLineage(*point), TICK_S, partial(self._on_point_confirmed, point)
                )

    def _on_point_confirmed(
        self, point: LineagePoint, node: NodeId, reply: Reply | DynamoError
    ) -> None:
        if reply == DONE:
            self._shown[node] = point
