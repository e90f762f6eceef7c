"""Stores and sends an update on the slow path, with the retries that large collections need.

A put needs no such retry. It keeps or drops the heads of the own copy and adds none, so it reads
no chunk (`KeyChunks.batch_for_head`).
"""

from dynamo.core.chunks.forest import Unfinished
from dynamo.core.chunks.heads import roots_in, roots_of
from dynamo.core.codec import encode_siblings
from dynamo.core.siblings import Siblings
from dynamo.core.tally import QuorumVerdict, Tally
from dynamo.errors import ChunksMissing, DeadlineExceeded
from dynamo.node.context import NodeContext
from dynamo.node.extensions.collections.forests import KeyForests
from dynamo.node.extensions.updates.request import AnyUpdateRequest
from dynamo.node.requests.phases import Writing
from dynamo.node.requests.writes.writer import Writer


class UpdateWriter:
    """Writes the updates that have read their keys."""

    def __init__(self, ctx: NodeContext, writer: Writer, forests: KeyForests) -> None:
        self._ctx = ctx
        self._writer = writer
        self._forests = forests

    async def store(self, request: AnyUpdateRequest) -> None:
        """Apply and send an update unless a batch has, and wait for its quorum."""
        attempt, is_detached = request.attempt, False
        while not isinstance(request.phase, Writing):
            until_s = min(request.deadline_s, attempt.sends_until_s)
            await self._writer.wait_for_disk(request)
            try:
                self._writer.store_and_send(request, is_detached=is_detached)
                break
            except (ChunksMissing, Unfinished) as obstacle:
                attempt.updated = attempt.minted_by = None
                is_detached = await self._prepare_retry(request, obstacle, until_s)
                if is_detached:
                    attempt.pauses_left = 0
        await self._writer.until_met(request)

    async def _prepare_retry(
        self, request: AnyUpdateRequest, obstacle: ChunksMissing | Unfinished, until_s: float
    ) -> bool:
        """Fetch the chunks, or finish the paused work, that a large collection's update needs.

        Returns whether the retry must do without this node's copy of the key (*detached*).
        """
        forests, key, roots = self._forests, request.encoded, roots_in(request.state)
        if isinstance(obstacle, Unfinished):
            request.attempt.pauses_left -= obstacle.forest.has_paused
            await forests.finish(key, obstacle, until_s)
            return False
        if request.dumped is not None:
            roots = sorted({*roots, *roots_of(request.dumped.state)})
        can_spare = self._can_spare_own_copy(request)
        try:
            return not await forests.catch_up(key, roots, obstacle, until_s, can_spare=can_spare)
        except ChunksMissing:  # the chunks may belong to a detached write that no node has stored
            self._writer.versions.forget(key)
            raise

    async def replicate(self, request: AnyUpdateRequest, found: Siblings) -> None:
        """Write the state that an update has read back to a majority, under the update's stamp."""
        attempt = request.attempt
        if self._ctx.loop.time() >= min(request.deadline_s, attempt.sends_until_s):
            raise DeadlineExceeded(definite=True)
        attempt.written, attempt.minted_by = encode_siblings(found), None
        write = self._writer.new_write(request, self._writer.route_of(request))
        self._writer.start(request, write, None)
        await self._writer.until_met(request)
        attempt.replicated_version = attempt.write_condition, found.clock()

    def _can_spare_own_copy(self, request: AnyUpdateRequest) -> bool:
        """Whether the other reachable primaries can meet a write's quorum without this node."""
        route = self._writer.route_of(request)
        others = [
            slot for slot in route.slots if slot.node != self._ctx.me and not slot.stands_in_for
        ]
        tally = Tally(request.write, others, route.preference.sets, route.preference.machines)
        return tally.verdict is not QuorumVerdict.LOST
