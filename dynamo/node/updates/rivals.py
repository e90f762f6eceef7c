"""Keeps one winner among conditional writes when connected nodes choose different coordinators.

Nodes learn at different times that a primary has started or stopped lagging, so two of them can
coordinate the same key concurrently. They are *rivals*. These rules do not depend on who lags:

1. A coordinator *claims* the key from each reachable primary that precedes it in the preference
   list. The reply names that primary's last winner, which the condition is also checked against.
2. A node that has granted a claim must claim the key back before each of its own writes.
3. A write starts again if its node has granted a claim since the write sent its own claims.

Suppose that A claims a key from B. A write that B decided earlier is in the reply, and one that B
has only started is retried by rule 3. Any later write at B sends a claim to A by rule 2, and the
same argument applies in reverse. To keep the two from restarting each other forever, a node rejects
claims from the primaries that it has bypassed until its own read is complete.

A claim is a `ReadLastWinner` with `ANY_EPOCH`, because a lagging node may be unable to store the
current placement. For availability, silent rivals are ignored (`takeover.py`). While a primary is
down or lagging, a sloppy write also spends only a third of its time on retries.
"""

from collections import OrderedDict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count, takewhile
from typing import Final, NamedTuple

from dynamo.core.cluster.lag import DELAY_RATIO_MAX, DELAY_S_MAX
from dynamo.core.ids import NodeId
from dynamo.errors import BallotTooLow, DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.heartbeats import Heartbeats
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.updates.handover import HANDOVER_S, CoordinatorHandover
from dynamo.node.updates.last_winners import KEYS_MAX, LastConditionalWrites
from dynamo.node.updates.request import AnyUpdateRequest
from dynamo.node.updates.takeover import TakeoverGuard
from dynamo.rpc.messages.base import ANY_EPOCH
from dynamo.rpc.messages.replicas import LastWinnerReply, ReadLastWinner

_CONTESTED: Final = "another node is coordinating a conditional write to the key"


class _GrantedClaims(NamedTuple):
    """The nodes that have claimed a key, with the serial number and expiry of the last claim."""

    nodes: frozenset[NodeId]
    serial: int
    expires_at_s: float


_NO_CLAIMS: Final = _GrantedClaims(frozenset(), 0, 0.0)


class RivalCoordinators(Part):
    """Sends and grants claims for the conditional writes of ordinary buckets."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        heartbeats: Heartbeats,
        takeover: TakeoverGuard,
        winners: LastConditionalWrites,
        handover: CoordinatorHandover,
    ) -> None:
        self._clock_s = ctx.clock_s
        self._view = view
        self._heartbeats = heartbeats
        self._takeover = takeover
        self._winners = winners
        self._handover = handover
        self._serials = count(1)
        self._granted_by_key_hash: OrderedDict[int, _GrantedClaims] = OrderedDict()
        # For each key, the primaries that each of its reads in flight has bypassed.
        self._bypassed_by_reads: dict[bytes, list[set[NodeId]]] = {}

    def handlers(self) -> Handlers:
        return {ReadLastWinner: self._reply_with_last_winner}

    def _reply_with_last_winner(self, request: ReadLastWinner, incoming: IncomingCall) -> None:
        if request.epoch == ANY_EPOCH:
            if any(
                incoming.node in nodes for nodes in self._bypassed_by_reads.get(request.key, ())
            ):
                incoming.respond(BallotTooLow(_CONTESTED))
                return
            self._grant_claim(request.key, incoming.node)
        incoming.respond(self._winners.last_winner_of(request.key))

    def _grant_claim(self, key: bytes, node: NodeId) -> None:
        granted = self._granted_by_key_hash
        nodes = self._granted_claims(key).nodes | {node}
        expires_at_s = self._clock_s() + HANDOVER_S
        granted[hash(key)] = _GrantedClaims(nodes, next(self._serials), expires_at_s)
        granted.move_to_end(hash(key))
        if len(granted) > KEYS_MAX:
            granted.popitem(last=False)

    def _granted_claims(self, key: bytes) -> _GrantedClaims:
        claims = self._granted_by_key_hash.get(hash(key), _NO_CLAIMS)
        return claims if self._clock_s() < claims.expires_at_s else _NO_CLAIMS

    def _bypassed_primaries(self, request: AnyUpdateRequest) -> set[NodeId]:
        primaries = self._view.preference_list(request.encoded, request.write.n).primaries
        return set(takewhile(self._view.me.__ne__, primaries))

    def rivals_of(self, request: AnyUpdateRequest) -> set[NodeId]:
        """The other running nodes that may be coordinating conditional writes of the same key."""
        nodes = self._bypassed_primaries(request).union(
            self._granted_claims(request.encoded).nodes,
            self._handover.other_former_primaries(request.encoded, request.write.n),
        )
        return set(filter(self._takeover.is_present, nodes)) - {self._view.me}

    @asynccontextmanager
    async def claim_during_read(
        self, request: AnyUpdateRequest, until_s: float
    ) -> AsyncIterator[None]:
        """Claim the key before a read, and merge the rivals' winners into its result afterwards.

        Raises:
            BallotTooLow: a rival's write is in flight, so the request must start again.
        """
        key = request.encoded
        bypassed = self._bypassed_primaries(request)
        reads = self._bypassed_by_reads.setdefault(key, [])
        reads.append(bypassed)
        try:
            winners = await self._send_claims(request, until_s)
            yield
            for winner in winners:
                if not winner.is_running or self._defers_to_rivals(request):
                    await self._handover.merge_former_winner(request, winner, until_s)
        finally:
            reads.remove(bypassed)
            if not reads:
                del self._bypassed_by_reads[key]

    async def _send_claims(
        self, request: AnyUpdateRequest, until_s: float
    ) -> list[LastWinnerReply]:
        request.attempt.last_claim_serial = self._granted_claims(request.encoded).serial
        if not (rivals := self.rivals_of(request)):
            return []
        heartbeats = self._heartbeats
        now_s = self._clock_s()
        if request.write.sloppy and not self._are_primaries_healthy(request):
            request.defers_until_s = min(request.defers_until_s, now_s + (until_s - now_s) / 3)
        # Waiting for a link that is slow enough to cause lag would defeat routing around it.
        slow_s = max(DELAY_S_MAX, DELAY_RATIO_MAX * heartbeats.median_round_trip_s())
        lagging = filter(self._takeover.is_lagging, rivals)
        too_slow = {node for node in lagging if heartbeats.round_trip_s(node) > slow_s}
        claim = ReadLastWinner(request.encoded, ANY_EPOCH)
        claims = dict.fromkeys(sorted(rivals - too_slow), claim)
        replies = await self._takeover.call_unless_silent(claims, until_s)
        if BallotTooLow in map(type, replies.values()) and self._defers_to_rivals(request):
            raise BallotTooLow(_CONTESTED)
        return [reply for reply in replies.values() if not isinstance(reply, DynamoError)]

    def _are_primaries_healthy(self, request: AnyUpdateRequest) -> bool:
        takeover = self._takeover
        primaries = self._view.preference_list(request.encoded, request.write.n).primaries
        return all(map(takeover.is_present, primaries)) and self._view.lagging.isdisjoint(primaries)

    def require_no_new_claim(self, request: AnyUpdateRequest) -> None:
        """Raise `BallotTooLow`, for a retry, if a rival has claimed the key during this attempt."""
        is_new = self._granted_claims(request.encoded).serial > request.attempt.last_claim_serial
        if is_new and self._defers_to_rivals(request):
            raise BallotTooLow(_CONTESTED)

    def is_uncontested(self, request: AnyUpdateRequest) -> bool:
        """Whether a write can skip `claim_during_read`, and so stay in its batch."""
        return self._granted_claims(request.encoded) is _NO_CLAIMS and not self.rivals_of(request)

    def _defers_to_rivals(self, request: AnyUpdateRequest) -> bool:
        return self._clock_s() < request.defers_until_s
