"""Lets only one copy of a write with an idempotency key start, wherever the copies arrive.

Before it writes, the client's node *claims* the attempt at three *witnesses*, the primaries of the
key, which remember claims in memory.

1. The write starts if the claim is new to a majority. Majorities overlap, so only one copy starts.
2. A witness is unsure if it has restarted or dropped old claims since the idempotency key was made.
   Without such a majority, a first attempt then counts as a copy. A retry must outlive a restart.
3. Otherwise it starts unless a witness or a stand-in has an earlier claim, so the cluster stays
   writable. Only a partition between two copies can therefore let both start.
4. If the placement has changed since the idempotency key was made, the witnesses may be new. Any
   node could then have the earlier claim, so all are asked.
5. A write that has had no effect releases its claim.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from mmh3 import hash64

from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import majority
from dynamo.core.retries.attempts import Attempt
from dynamo.errors import DynamoError
from dynamo.node.calls import DONE, fan_out
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.peers.senders import Senders
from dynamo.rpc.messages.claims import ClaimAnswer, ClaimWrite, ReleaseClaim, Witnessed

WITNESS_COUNT: Final = 3

GENERATION_SIZE: Final = 2**15
"""A witness remembers between one and two times this many claims, in about 80 bytes each."""


class WriteClaims(Part):
    """Makes this node's claims, and witnesses those of all nodes."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, time: ClusterTime, senders: Senders
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._cluster_ms = time.now_ms
        self._senders = senders
        self._newer: dict[int, NodeId] = {}
        self._older: dict[int, NodeId] = {}
        self._newer_since_s = self._older_since_s = self._placed_s = ctx.stopwatch_s()
        view.on_placement.append(self._on_placement)

    def handlers(self) -> Handlers:
        return {ClaimWrite: self._on_claim, ReleaseClaim: self._on_release}

    async def claim(
        self, key: bytes, attempt: Attempt, timeout_s: float
    ) -> Callable[[], None] | None:
        """Claim a write of an encoded key. Returns the function to release it; None for a copy."""
        name = hash64(key + attempt.key + bytes([attempt.number]))[0]
        request = ClaimWrite(name, attempt.time_ms)
        preference = self._view.preference_list(key, WITNESS_COUNT)
        needed = majority(len(preference.primaries))
        timeout_s = min(timeout_s / 2, self._ctx.config.replica_timeout_s)
        asked: list[NodeId] = []

        async def ask(nodes: list[NodeId], enough: int, wait_s: float = 0.0) -> Counter[Witnessed]:
            answers = Counter[Witnessed]()

            def is_decided(_node: NodeId, answer: ClaimAnswer | DynamoError) -> bool:
                if isinstance(answer, ClaimAnswer):
                    answers[answer.verdict] += 1
                return max(answers[Witnessed.NEW], answers[Witnessed.TAKEN]) >= enough

            asked.extend(nodes)
            stragglers = self._senders.stragglers
            await stragglers.call_responsive(
                dict.fromkeys(nodes, request), timeout_s, is_decided, first_reply_s=wait_s
            )
            return answers

        reachable = self._view.reachable
        witnesses = [node for node in preference.primaries if node in reachable]
        may_have_moved = self._is_made_before(request, self._placed_s)
        enough = len(witnesses) if may_have_moved else needed
        answers = await ask(witnesses, enough, self._senders.stragglers.grace_s)
        has_majority = answers[Witnessed.NEW] >= needed
        if not has_majority and answers[Witnessed.UNSURE] and attempt.number == 1:
            return None
        if may_have_moved or not has_majority:
            others = [node for node in preference.stand_ins if node in reachable]
            others = others if may_have_moved else others[:WITNESS_COUNT]
            if answers[Witnessed.TAKEN] or (await ask(others, len(others)))[Witnessed.TAKEN]:
                return None
        return partial(self._release, name, asked)

    def _on_placement(self) -> None:
        self._placed_s = self._ctx.stopwatch_s()

    def _release(self, name: int, witnesses: Sequence[NodeId]) -> None:
        requests = [(node, ReleaseClaim(name)) for node in witnesses]
        fan_out(self._senders.send, requests, self._ctx.config.replica_timeout_s)

    def _on_claim(self, claim: ClaimWrite, incoming: IncomingCall) -> None:
        if claim.name in self._newer or claim.name in self._older:
            incoming.respond(ClaimAnswer(Witnessed.TAKEN))
            return
        verdict = Witnessed.UNSURE if self._may_have_forgotten(claim) else Witnessed.NEW
        incoming.respond(ClaimAnswer(verdict))
        if len(self._newer) >= GENERATION_SIZE:
            self._older, self._newer = self._newer, {}
            self._older_since_s, self._newer_since_s = self._newer_since_s, self._ctx.stopwatch_s()
        self._newer[claim.name] = incoming.node

    def _may_have_forgotten(self, claim: ClaimWrite) -> bool:
        return self._is_made_before(claim, self._older_since_s)

    def _is_made_before(self, claim: ClaimWrite, moment_s: float) -> bool:
        """Compares durations, because the cluster time may have been corrected meanwhile."""
        placement = self._view.ring.placement
        made_ms = max(claim.time_ms, placement.born_ms if placement else 0)
        elapsed_s = self._ctx.stopwatch_s() - moment_s
        return self._cluster_ms() - made_ms - 1 > 1000 * elapsed_s  # both times are rounded down

    def _on_release(self, release: ReleaseClaim, incoming: IncomingCall) -> None:
        for claims in self._newer, self._older:
            if claims.get(release.name) == incoming.node:
                del claims[release.name]
        incoming.respond(DONE)
