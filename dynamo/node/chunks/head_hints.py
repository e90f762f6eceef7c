"""Hinted handoff for large collections, whose hints hold the root record but no chunks.

Such a hint only records which write its target has missed. That write was acknowledged, so the
primaries hold it or a later write. On delivery, the target is sent the primaries' current state. So
the hint pins no chunks, stays small, and remains valid however the key has changed since.

Such a hint is not a copy of the write: it never counts towards W, and reads ignore it.
"""

from functools import reduce

from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.ids import NodeId, is_node_id
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import BadRequest, ChunksMissing, Corrupted, DynamoError, NotReady
from dynamo.node.calls import Send, call_all, in_background, send_state
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.replica.replica import LEAVING, Replica
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.chunks import StoreCollectionHint, TransferKind
from dynamo.rpc.messages.replicas import MISSING, CopyReply, ReplicaGet


class CollectionHints(Part):
    """Stores the hints of large collections, and delivers them on behalf of `Handoff`."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        stores: Stores,
        replica: Replica,
        copier: ChunkCopier,
        send: Send,
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._hints = stores.hints
        self._replica = replica
        self._copier = copier
        self._send = send
        self._timeout_s = ctx.config.replica_timeout_s

    def handlers(self) -> Handlers:
        return {StoreCollectionHint: self._keep}

    def _keep(self, request: StoreCollectionHint, incoming: IncomingCall) -> None:
        if not is_node_id(request.target):
            raise BadRequest(f"{request.target!r:.80} is not a valid node id")
        if not self._replica.accepts_writes:
            raise NotReady(LEAVING)
        self._hints.merge(
            NodeId(request.target),
            request.key,
            request.state,
            self._ctx.wall_ms(),
            lambda error: incoming.respond(self._replica.record_commit_and_get_reply(error)),
        )

    async def deliver(self, node: NodeId, target: NodeId, key: bytes) -> None:
        """Send `node` a state of the key that includes the writes in the hint for `target`.

        Raises:
            DynamoError: the node may still lack those writes.
        """
        clock_s = self._ctx.clock_s
        # A state that waits long in memory could bring back a deleted value
        # (`node/tombstones/collector.py`), so it is read again after a slow copy of its chunks.
        for is_first in (True, False):
            until_s = clock_s() + self._timeout_s
            state, held = await self._current(node, target, key)
            if state.is_empty:
                return
            if is_first and not set(root_chunk_ids_in_siblings(state)) <= set(
                root_chunk_ids_in_siblings(held)
            ):
                await self._copier.copy_chunks_to(
                    node, key, root_chunk_ids_in_siblings(state), pace=TransferKind.REPAIR
                )
            if clock_s() <= until_s:
                return await send_state(
                    in_background(self._send), node, key, encode_siblings(state), self._timeout_s
                )
        raise ChunksMissing("timed out waiting for the primaries of a large collection")

    async def _current(self, node: NodeId, target: NodeId, key: bytes) -> tuple[Siblings, Siblings]:
        """Read the primaries. Returns the state to send, and the state that `node` holds now."""
        view = self._view
        primaries = self._view.primaries(key)
        # Skip lagging primaries: waiting for them would use up the timeout of `deliver`.
        sources = filter(
            (view.reachable - (view.lagging - {view.me, node})).__contains__, primaries
        )
        replies = await call_all(
            self._send,
            dict.fromkeys(sources, ReplicaGet(key, stands_in_for="", version_only=False)),
            self._timeout_s,
        )
        if view.generations.is_flushed(key):
            return EMPTY, EMPTY
        copies = {
            primary: decode_siblings(reply.data)
            for primary, reply in replies.items()
            if isinstance(reply, CopyReply) and reply.data != MISSING
        }
        state = reduce(Siblings.merge, copies.values(), EMPTY)
        held = copies.get(node, EMPTY)
        kept = await self._hints.steps.run(self._hints.get, target, key)
        hint = decode_siblings(kept or b"")
        if held.clock().covers(hint.clock()):
            return held, held
        joined = state.merge(hint)
        if set(root_chunk_ids_in_siblings(joined)) <= set(root_chunk_ids_in_siblings(state)):
            return joined, held
        for primary in primaries:
            if not (view.is_removed(primary) or _has_answered(replies.get(primary))):
                raise NotReady(
                    f"{primary} did not reply, and may hold the only copy of the hinted write"
                )
        # No primary has the hinted version of the collection any more, so its chunks are lost.
        # Siblings in the hint that need no chunks are intact, so only those are delivered.
        return state.merge(_without_large_collections(hint)), held


def _has_answered(reply: CopyReply | DynamoError | None) -> bool:
    return isinstance(reply, CopyReply | Corrupted)


def _without_large_collections(state: Siblings) -> Siblings:
    """The entries of a state that have live values and do not refer to chunks."""
    entries = state.entries.items()
    return Siblings(
        {
            a: entry
            for a, entry in entries
            if entry[1] and not root_chunk_ids_in_siblings(Siblings({a: entry}))
        }
    )
