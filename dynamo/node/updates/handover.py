"""Keeps one winner among conditional writes when a rebalance gives their key another coordinator.

1. A node decides a write only if the key's replicas have not changed since the write was routed.
2. The new coordinator asks the former one for the key's last winner, and checks against that too.
   The former one answers only when it knows the new placement, so by rule 1 it has no later winner.

Consistent buckets need neither rule, since their terms order the coordinators.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from dynamo.core.cluster.placement import Replicas
from dynamo.core.encoding.codec import decode_context
from dynamo.core.ids import NodeId
from dynamo.errors import BallotTooLow, DynamoError, StaleEpoch
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.updates.last_winners import LastConditionalWrites
from dynamo.node.updates.request import AnyUpdateRequest
from dynamo.node.updates.takeover import TakeoverGuard
from dynamo.rpc.messages.replicas import LastWinnerReply, ReadLastWinner

HANDOVER_S: Final = 30.0
"""For how long a former coordinator is asked. Gossip tells it of the rebalance much sooner."""


class CoordinatorHandover:
    """The handover of conditional writes in ordinary buckets, at both of its coordinators."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        winners: LastConditionalWrites,
        takeover: TakeoverGuard,
    ) -> None:
        self._clock_s = ctx.clock_s
        self._view = view
        self._winners = winners
        self._takeover = takeover
        self._replicas: Sequence[Replicas] = ()
        # The replicas in recent placements, each with the time at which its handover ends.
        self._former_replicas: deque[tuple[float, Sequence[Replicas]]] = deque()
        view.on_placement.insert(0, self._on_placement)  # first, before waiting requests resume

    def _on_placement(self) -> None:
        self._drop_ended_handovers()
        before = self._replicas
        self._replicas = self._view.placement.replicas
        if before:
            self._former_replicas.append((self._clock_s() + HANDOVER_S, before))

    def _drop_ended_handovers(self) -> None:
        while self._former_replicas and self._former_replicas[0][0] <= self._clock_s():
            self._former_replicas.popleft()

    def require_current_route(self, request: AnyUpdateRequest) -> None:
        """Check that the key's replicas are those by which the write came to this node.

        Raises:
            StaleEpoch: the peer that has forwarded the write must route it again.
            BallotTooLow: this node must do so.
        """
        ring = self._view.ring
        sender = request.forwarded
        epoch = sender.message.epoch if sender else request.attempt.read_epoch
        if ring.last_change_epoch(ring.partition_of(request.encoded)) > epoch:
            raise (StaleEpoch if sender else BallotTooLow)("the key's replicas have changed")

    def former_coordinators(self, key: bytes) -> list[NodeId]:
        """The other nodes that have decided the writes of an encoded key before a recent move."""
        nodes = {ranked[0] for ranked in self._former_rankings(key) if ranked}
        return sorted(nodes - {self._view.me})

    def other_former_primaries(self, key: bytes, n: int) -> set[NodeId]:
        """The nodes that may have coordinated instead, if different nodes were lagging then."""
        return {node for ranked in self._former_rankings(key, n) for node in ranked[1:]}

    def _former_rankings(self, key: bytes, n: int | None = None) -> Iterator[list[NodeId]]:
        """The reachable nodes among a key's first `n` replicas before each recent move."""
        self._drop_ended_handovers()
        view = self._view
        partition = view.ring.partition_of(key)
        for _, replicas in self._former_replicas:
            if replicas[partition] != self._replicas[partition]:
                reachable = (node for node in replicas[partition][:n] if node in view.reachable)
                yield view.sort_lagging_last(reachable)

    async def ask_for_former_winners(
        self, request: AnyUpdateRequest, until_s: float
    ) -> list[LastWinnerReply]:
        """Ask each former coordinator for its last winner.

        This comes before the read, so that overlapping quorums find a winner that has ended. A
        silent coordinator is skipped, since a strict condition's term fences it off, and a sloppy
        condition allows several winners.
        """
        if not (nodes := self.former_coordinators(request.encoded)):
            return []
        requests = dict.fromkeys(nodes, ReadLastWinner(request.encoded, self._view.ring.epoch))
        replies = await self._takeover.call_unless_silent(requests, until_s)
        return [reply for reply in replies.values() if not isinstance(reply, DynamoError)]

    async def merge_former_winner(
        self, request: AnyUpdateRequest, winner: LastWinnerReply, until_s: float
    ) -> None:
        """Merge a former coordinator's last winner into `request.state`, if the read has missed it.

        Raises:
            BallotTooLow: it was still under way, so the request must begin again.
        """
        if not request.state.clock().has_seen(dot := decode_context(winner.dot)):
            if winner.is_running:
                raise BallotTooLow(
                    "an earlier conditional write to the key has not been stored yet"
                )
            await self._winners.search_and_merge_write(request, dot, until_s)
