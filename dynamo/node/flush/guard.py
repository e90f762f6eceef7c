"""Delays a reply until both nodes know of the same bucket flushes (`core/objects/generations.py`).

The request itself is served as usual. Refusing it would also fail the keys of other buckets in its
batch, and every sender would need a rule for the refusal.
"""

from collections import Counter
from collections.abc import Iterable
from functools import partial
from typing import Any, Final

from dynamo.core.cluster.gossip_records import GENERATION, decode_gossip_record
from dynamo.core.ids import TAG_BYTE, NodeId, is_within_one_bucket
from dynamo.core.objects.generations import decode_generation
from dynamo.errors import DynamoError, OutcomeUnknown, Overloaded
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip import Gossip
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.node.membership.rebuild import RebuildTracker
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.transfers.message_sizes import payload_bytes
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import ANY_EPOCH, EpochCheck, Precondition, Reply, Request
from dynamo.rpc.messages.generations import GenerationsStored, StoreGenerations
from dynamo.rpc.server import Respond

HELD_REPLIES_MAX: Final = 4096
"""How many replies to one peer may be delayed until both nodes know of the same flushes."""

HELD_BYTES_MAX: Final = 64 * 2**20
"""The size of those replies. The last reply that is accepted may exceed it."""

EXCHANGE_S_MAX: Final = 2.0

_Outcome = Reply | DynamoError


def _size_bytes(outcome: _Outcome) -> int:
    return payload_bytes(outcome) if isinstance(outcome, Reply) else 0


class FlushAgreementGuard(Part):
    """Stores the flushes that peers announce, and delays replies while the two nodes disagree."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        gossip_records: GossipRecordStore,
        rebuild: RebuildTracker,
        gossip: Gossip,
    ) -> None:
        self._view = view
        self._generations = view.generations
        self._gossip_record_store = gossip_records
        self._gossip = gossip
        self._rebuild = rebuild
        self._tasks = ctx.tasks
        self._held: dict[NodeId, list[tuple[Respond, _Outcome]]] = {}
        self._held_bytes = Counter[NodeId]()
        gossip_records.on_stored.append(view.generations.record_gossip_record_on_disk)

    def handlers(self) -> Handlers:
        return {StoreGenerations: self._store}

    def _store(self, request: StoreGenerations, incoming: IncomingCall) -> None:
        async def answer() -> None:
            try:
                await self._save(generation.bucket for generation in heard)
            except DynamoError as error:
                incoming.respond(error)
            else:
                incoming.respond(GenerationsStored(not self._rebuild.has_all_data))

        heard = [
            decode_generation(decode_gossip_record(encoded)) for encoded in request.gossip_records
        ]
        for generation in heard:
            self._view.merge_gossip_record(generation.to_gossip_record())
        self._tasks.spawn(answer(), "storing generations")

    async def _save(self, buckets: Iterable[bytes]) -> None:
        for bucket in buckets:
            if not self._generations.is_generation_on_disk(bucket):
                await self._gossip_record_store.save_durably(GENERATION + bucket)

    def delay_reply_if_flush_missed(
        self, request: Request[Any], incoming: IncomingCall
    ) -> IncomingCall:
        """Wrap `incoming` so that its reply waits if either node may have missed a bucket flush."""
        respond = partial(self._respond, request, incoming)
        return IncomingCall(incoming.node, incoming.deadline_s, respond, incoming.sent_s)

    def may_delay_reply(self, request: Any, is_handled: bool = False) -> bool:  # noqa: ANN401
        """Whether the nodes may disagree about a flush that concerns the reply to a request."""
        # The reply to a request without a placement epoch counts towards no quorum, so it need not
        # wait.
        if getattr(request, "epoch", ANY_EPOCH) == ANY_EPOCH:
            return False
        # Only for a request to a replica can it be decided in advance that the reply need not wait.
        # For a forwarded write, a flush may become known while it is being coordinated here.
        if request.awaits is Precondition.NOTHING and not is_handled:
            return True
        generations = self._generations
        fence = request.fence  # says which fields the request has
        if fence is EpochCheck.KEYS:
            keys = request.keys
        elif fence is EpochCheck.KEY:
            keys = (request.key,)
        elif is_within_one_bucket(prefix := getattr(request, "bucket", b"")):
            keys = (prefix,)
        else:  # all buckets of a partition are listed or copied
            return bool(generations.known) and hasattr(request, "partition")
        if not generations.known and TAG_BYTE not in b"".join(keys):
            return False
        return not all(map(generations.is_in_current_generation, keys))

    def _respond(self, request: Request[Any], incoming: IncomingCall, outcome: _Outcome) -> None:
        if not self.may_delay_reply(request, is_handled=True):
            incoming.respond(outcome)
            return
        try:
            if incoming.node not in self._held:
                self._tasks.spawn(self._release(incoming.node), "telling generations")
            held = self._held.setdefault(incoming.node, [])
            if len(held) >= HELD_REPLIES_MAX or self._held_bytes[incoming.node] >= HELD_BYTES_MAX:
                raise Overloaded(f"{len(held)} replies are already waiting for the comparison")
            held.append((incoming.respond, outcome))
            self._held_bytes[incoming.node] += _size_bytes(outcome)
        except DynamoError as error:
            incoming.respond(self._failure(incoming.node, error))

    async def _release(self, peer: NodeId) -> None:
        """Exchange gossip with a peer, so that both know the same flushes, then send its replies.

        A reply that is delayed during an exchange waits for the next exchange.

        The exchange must not queue behind this node's background calls on a slow link. The peer
        may be delaying their replies in the same way, so each node would wait for the other.
        """
        while held := self._held.pop(peer):
            self._held[peer] = []
            failure = None
            try:
                await self._gossip.exchange(peer, EXCHANGE_S_MAX, Lane.CLIENT)
                await self._save(sorted(self._generations.unsaved))
            except DynamoError as error:
                failure = self._failure(peer, error)
            for respond, outcome in held:
                self._held_bytes[peer] -= _size_bytes(outcome)
                respond(failure or outcome)

    def _failure(self, peer: NodeId, error: DynamoError) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"{self._view.me} failed to compare flush generations with {peer}: {error}"
        )
