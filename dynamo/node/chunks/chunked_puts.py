"""Sends a replica the chunks of a large collection along with its root record (its *head*).

    usual     the write's new chunks are sent just before the root record: one round trip
    behind    the replica lacks older chunks and refuses; it gets them, then the request again
    far off   the request times out first, so the write fails at this replica. The copy continues,
              and then the replica is sent this node's current state of the key

So a root record is never sent after its request's deadline (`node/tombstones/collector.py`). A
request without a placement epoch counts towards no quorum, so its chunks are copied at the pacer's
rate.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.ids import NodeId
from dynamo.errors import ChunksMissing, DynamoError, NoDiskSpace, Overloaded
from dynamo.node.calls import call_all, in_background
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.context import NodeContext
from dynamo.node.peers.dispatch import RequestDispatcher
from dynamo.node.peers.outgoing import OutgoingCall
from dynamo.node.peers.put_batches import join_batch_replies, split_batch_reply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.chunks import OfferChunks, TransferKind
from dynamo.rpc.messages.replicas import PutsFailed, ReplicaPut, ReplicaPuts
from dynamo.storage.objects import ObjectStore

WAITING_MAX: Final = 1024
"""How many requests may wait for chunks. Further ones fail with the replica's refusal."""

SENDS_MAX: Final = 4


class ChunkSupplier:
    """Gives a replica the chunks that a write of a large collection needs."""

    def __init__(
        self,
        ctx: NodeContext,
        objects: ObjectStore,
        dispatch: RequestDispatcher,
        chunks: ChunkCopier,
    ) -> None:
        self._objects = objects
        self._cache = objects.chunks.cache
        self._copier = chunks
        self._dispatch = dispatch
        self._tasks = ctx.tasks
        self._clock_s = asyncio.get_running_loop().time
        self._waiting = 0
        self._deferred_heads: set[tuple[NodeId, bytes]] = set()
        dispatch.offer_chunks = self._offer_chunks
        dispatch.follow_ups |= dict.fromkeys((ChunksMissing, PutsFailed), self._on_refusal)

    def _offer_chunks(self, call: OutgoingCall) -> None:
        roots = [root for _, state in _writes(call) for root in root_chunk_ids_in_encoded(state)]
        if roots and (
            chunks := self._cache.take_unsent_chunks(roots, call.node, self._copier.page_bytes_max)
        ):
            self._dispatch.send(call.node, OfferChunks(chunks), call.timeout_s, _ignore, call.lane)

    def _on_refusal(self, call: OutgoingCall, reply: ChunksMissing | PutsFailed) -> None:
        if (writes := _writes(call)) and self._waiting < WAITING_MAX:
            outcomes = split_batch_reply(reply, len(writes))
            if any(type(outcome) is ChunksMissing for outcome in outcomes):
                with suppress(Overloaded):
                    again = self._put_again(call, outcomes)
                    self._tasks.spawn(again, "a write that waits for chunks")
                    self._waiting += 1
                    return
        call.on_reply(call.node, reply)

    async def _put_again(self, call: OutgoingCall, outcomes: list[Done | DynamoError]) -> None:
        node = call.node
        request = call.request
        sent_s = call.sent_s
        timeout_s = call.timeout_s
        pace = TransferKind.REPAIR if call.lane is Lane.BACKGROUND else TransferKind.NONE
        supply = partial(self._supply, node, pace, sent_s + timeout_s * 3 / 4, timeout_s)
        send = partial(self._dispatch.send, supplies_chunks=False)
        in_lane = in_background(send) if call.lane is Lane.BACKGROUND else send
        writes = _writes(call)
        try:
            for _ in range(SENDS_MAX):
                # If several states of a key were refused, copy the chunks of the last one only: it
                # usually has replaced the others.
                refused = [
                    at for at, outcome in enumerate(outcomes) if type(outcome) is ChunksMissing
                ]
                heads = dict(writes[at] for at in refused)
                supplied = await asyncio.gather(*map(supply, heads, heads.values()))
                errors = dict(zip(heads, supplied, strict=True))
                for at in refused:
                    outcomes[at] = errors[writes[at][0]] or outcomes[at]
                if all(supplied) or (left_s := sent_s + timeout_s - self._clock_s()) <= 0:
                    break
                reply = (await call_all(in_lane, {node: request}, left_s))[node]
                outcomes = list(
                    map(_combined_outcome, outcomes, split_batch_reply(reply, len(writes)))
                )
        finally:
            self._waiting -= 1
        is_single = type(request) is ReplicaPut
        call.on_reply(node, outcomes[0] if is_single else join_batch_replies(outcomes))

    async def _supply(
        self,
        node: NodeId,
        pace: TransferKind,
        until_s: float,
        timeout_s: float,
        key: bytes,
        state: bytes,
    ) -> DynamoError | None:
        """Send a node the chunks of `state`. Returns an error if resending `state` is pointless."""
        copier = self._copier
        if not pace:
            copier.lift_rate_limit(node, key)
        try:
            if not (copying_s := copier.running_copy_age_s(node, key)):
                await copier.copy_chunks_to(
                    node, key, root_chunk_ids_in_encoded(state), until_s, pace=pace
                )
            # Chunks of this key are already being copied to the node, so wait for that copy.
            # Together with the chunks sent along with later writes, it is probably enough.
            elif copying_s > timeout_s / 2 or (
                not await copier.wait_for_copy(node, key, until_s) and self._clock_s() >= until_s
            ):
                raise ChunksMissing
        except DynamoError as error:
            if copier.running_copy_age_s(node, key) and (node, key) not in self._deferred_heads:
                with suppress(Overloaded):
                    self._tasks.spawn(
                        self._send_latest_state(node, key, timeout_s), "a head after its chunks"
                    )
                    self._deferred_heads.add((node, key))
            # If the node had no space for the chunks, the write certainly had no effect there:
            # chunks change nothing until their root record is stored.
            error.definite |= type(error) is NoDiskSpace
            return error.with_traceback(None)
        return None

    async def _send_latest_state(self, node: NodeId, key: bytes, timeout_s: float) -> None:
        """Once a slow copy of chunks has ended, send the node the key's current state."""
        has_chunks = await self._copier.wait_for_copy(node, key)
        self._deferred_heads.remove((node, key))
        if has_chunks and (state := await self._objects.steps.run(self._objects.get, key)):
            self._dispatch.send(
                node, ReplicaPut(key, state, ""), timeout_s, _ignore, Lane.BACKGROUND
            )


def _writes(call: OutgoingCall) -> list[tuple[bytes, bytes]]:
    """The keys and states of a call for which chunks may be supplied; none for hints."""
    request = call.request
    if call.supplies_chunks and type(request) is ReplicaPuts:
        return list(zip(request.keys, request.states, strict=True))
    if call.supplies_chunks and type(request) is ReplicaPut and not request.stands_in_for:
        return [(request.key, request.state)]
    return []


def _combined_outcome(first: Done | DynamoError, second: Done | DynamoError) -> Done | DynamoError:
    """The outcome of a write that was sent twice."""
    is_undone = isinstance(first, DynamoError) and first.definite
    return second if is_undone or isinstance(second, Done) else first


def _ignore(_node: NodeId, _reply: object) -> None:
    """Ignore the reply. A replica that lacks chunks says so at the key's next write."""
