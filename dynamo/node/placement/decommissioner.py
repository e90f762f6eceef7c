"""Decommissions this node, after an operator has told it to leave the cluster.

1. The node remains a replica until its partitions have moved. After that, it stores nothing new.
2. It drops its copies once their replicas confirm them (`streaming/orphans.py`), and passes its
   hints for unreachable nodes on to other nodes.
3. It disconnects its clients, as in any shutdown (`Node.drain`), and reports that it is empty.
4. The next placement lists it as gone, and the process exits. Its name stays removed.
"""

import asyncio
import contextlib
import logging
from collections.abc import Mapping
from functools import partial
from typing import Final

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.cluster.placement import PlacementRole
from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.node.calls import Send, await_commit, call, in_background
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.replica.replica import Replica
from dynamo.node.stores.stores import Stores
from dynamo.node.streaming.partition_inventory import partition_root_digest
from dynamo.rpc.messages.base import Done, Request
from dynamo.rpc.messages.chunks import StoreCollectionHint
from dynamo.rpc.messages.replicas import ReplicaPut
from dynamo.storage.hints.hint_format import HintRow, first_rows_within
from dynamo.storage.pages import PAGE_BYTES_MAX

log = logging.getLogger(__name__)

CHECK_S: Final = 0.25

HINTS_AT_ONCE: Final = 16

KEEPERS: Final = 2
"""A leaving node hands each hint to this many nodes, or machines if quorums count those.

One would be too few: it may already hold the write's only other copy.
"""


class Decommissioner(Part):
    """Hands over the remaining data of this node when it leaves the cluster.

    Attributes:
        is_dismissed: this node is leaving and is no longer a replica, so it must store nothing new.
        should_close: `is_dismissed` is true and it holds no data, so its clients should leave.
        is_closed: its clients have disconnected, and it does not accept requests. `Node` sets this.
        is_empty: it is closed, and has finished the requests that were in flight.
        obstacle: why a hint could not be handed over; "" if no hint is stuck.
    """

    def __init__(
        self, ctx: NodeContext, view: ClusterView, stores: Stores, send: Send, replica: Replica
    ) -> None:
        self.is_dismissed = self.should_close = self.is_closed = self.is_empty = False
        self.obstacle = ""
        self._view = view
        self._trees = stores.trees
        self._hints = stores.hints
        self._send = send
        self._pacer = ctx.pacer
        self._stats = ctx.stats
        self._take_writes = replica.set_accepts_writes
        self._call_timeout_s = ctx.config.replica_timeout_s
        self._is_hint_refused = False
        self._dismissed = asyncio.Event()
        view.on_placement.append(self._on_placement)

    def jobs(self) -> Mapping[str, Job]:
        return {"leaving": self.hand_over_remaining_data}

    def _on_placement(self) -> None:
        placement = self._view.placement
        me = self._view.me
        member = placement.members.get(me)
        if member is None or member.state is PlacementRole.GONE:
            return
        self.is_dismissed = (
            member.state is PlacementRole.LEAVES and me not in placement.replica_nodes
        )
        self._take_writes(not self.is_dismissed)
        if self.is_dismissed:
            self._dismissed.set()
        else:
            self._dismissed.clear()
            self.should_close = self.is_empty = False

    async def hand_over_remaining_data(self) -> None:
        """Once this leaving node has no partition, hand over its hints and check for leftovers."""
        await self._dismissed.wait()
        await asyncio.sleep(CHECK_S)
        try:
            await self._forward_hints()
            self.obstacle = (
                "holds hints that too few nodes have accepted" if self._is_hint_refused else ""
            )
            ring = self._view.ring
            was_empty = self._holds_nothing()
            await await_commit(self._trees.call_when_durable)
            if (
                was_empty
                and self._holds_nothing()
                and self.is_dismissed
                and ring is self._view.ring
            ):
                in_flight = self._stats.gets_at_work + self._stats.puts_at_work
                self.is_empty = self.is_closed and not in_flight
                self.should_close = True
        except DynamoError as error:
            log.debug("node cannot leave the cluster yet", extra={"reason": str(error)})

    def _holds_nothing(self) -> bool:
        partitions = range(self._view.ring.partitions)
        return self._hints.is_empty and not any(
            partition_root_digest(self._trees, p) for p in partitions
        )

    async def _forward_hints(self) -> None:
        self._is_hint_refused = False
        run_step = self._hints.steps.run
        for target in sorted(self._hints.counts_by_target()):
            after = 0
            while self.is_dismissed and (
                rows := await run_step(self._hints.rows, target, after, HINTS_AT_ONCE)
            ):
                batch = first_rows_within(rows, PAGE_BYTES_MAX)
                await self._pacer.admit(len(batch))
                await asyncio.gather(*map(self._forward_hint, batch))
                after = batch[-1].sequence

    async def _forward_hint(self, row: HintRow) -> None:
        """Hand a hint to its target or to other nodes, and then drop it here."""
        target = row.target
        key = row.key
        read = partial(self._hints.fetch, target, key)
        state = await read()
        keepers = self._hint_recipients(target, key)
        units = self._view.ring.units
        missing = (
            min(KEEPERS, len(units.group(self._view.placement.staying_members - {target}))) or 1
        )
        holding_units: set[str] = set()
        for node in keepers:
            if units.unit_of(node) in holding_units:
                continue
            # Read again: if the hint is gone, the key's tombstone may have been purged, and sending
            # the old state would resurrect the value.
            if state is None or await read() != state:
                return
            request: Request[Done] = ReplicaPut(key, state, "" if node == target else target)
            if node != target and root_chunk_ids_in_encoded(state):
                request = StoreCollectionHint(key, state, target)
            with contextlib.suppress(DynamoError):  # the next node is asked
                await call(in_background(self._send), node, request, self._call_timeout_s)
                missing = 0 if node == target else missing - 1
                holding_units.add(units.unit_of(node))
            if not missing:
                self._hints.remove_delivered(
                    target, key, state, lambda _error: None
                )  # retried if it fails
                return
        self._is_hint_refused = True

    def _hint_recipients(self, target: NodeId, key: bytes) -> list[NodeId]:
        """The reachable nodes that may take over a hint, in order of preference.

        These are its target if that is still a primary, the stand-ins, and the other primaries.
        """
        primaries = self._view.primaries(key)
        preference = self._view.preference_list(key, len(primaries) or 1)
        stand_ins = list(preference.stand_ins)
        if target in preference.primaries:
            eligible = set(preference.eligible_stand_ins(target, stand_ins, ()))
            stand_ins.sort(key=lambda node: node not in eligible)
        others = [node for node in (*stand_ins, *primaries) if node != target]
        nodes = [target, *others] if target in primaries else others
        return [node for node in nodes if node in self._view.reachable and node != self._view.me]
