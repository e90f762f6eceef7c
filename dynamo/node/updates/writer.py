"""Stores and sends an update in its task, with retries for large collections and full disks.

A put needs no retry for chunks. It keeps or drops the large collections in the local copy and never
adds one, so it reads no chunk (`KeyChunks.plan_batch_for_roots`).
"""

from collections import deque
from collections.abc import Container, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from dynamo.core.chunks.heads import (
    content_bytes,
    root_chunk_ids_in_encoded,
    root_chunk_ids_in_siblings,
)
from dynamo.core.chunks.workspace import WorkSliceExceeded
from dynamo.core.cluster.preference_list import Route
from dynamo.core.datatypes.operations import (
    Delete,
    GroupUpdate,
    ReleaseLock,
    Script,
    SwapSlot,
    TakeLock,
    adds_no_data,
)
from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.ids import NodeId
from dynamo.core.quorums.tally import QuorumVerdict
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import (
    ChunksMissing,
    DeadlineExceeded,
    DynamoError,
    NoDiskSpace,
    OutOfSpace,
    Overloaded,
)
from dynamo.node.chunks.copier import QUICK_S, ChunkCopier
from dynamo.node.collections.workspaces import ChunkWorkspaceProvider
from dynamo.node.context import NodeContext
from dynamo.node.requests.writes.quorum_write import QuorumWrite
from dynamo.node.requests.writes.writer import Writer
from dynamo.node.space.quorum_space import QuorumDiskSpaceChecker
from dynamo.node.space.settled_keys import SettledKeyChecker
from dynamo.node.updates.paxos_steps import would_restamp
from dynamo.node.updates.request import AnyUpdateRequest
from dynamo.rpc.messages.space import SpaceForKey
from dynamo.storage.steps import PageMiss

_REPLACED_IN_PLACE_BYTES_MAX: Final = 2**16
"""If an update makes more bytes of new chunks than this, it needs space for old and new chunks.

In so large an update, new chunks may be stored before the chunks that they replace are freed.
"""

_TOMBSTONE_BYTES: Final = 2**12

_KEPT_FOR_REMOVALS_BYTES: Final = 2**15
"""An update that neither adds nor frees content must leave room for removals of this size."""

_KNOWN_CHUNK_HOLDERS_MAX: Final = 2**12


class UpdateWriter:
    """Applies, stores and replicates an update after its read phase."""

    def __init__(
        self,
        ctx: NodeContext,
        writer: Writer,
        workspaces: ChunkWorkspaceProvider,
        copier: ChunkCopier,
        space: QuorumDiskSpaceChecker,
        settled_keys: SettledKeyChecker,
    ) -> None:
        self.space = space
        self._settled_keys = settled_keys
        self._ctx = ctx
        self._writer = writer
        self._workspaces = workspaces
        self._copier = copier
        # (epoch, new replica, key) for each key whose chunks that replica is known to have.
        self._known_chunk_holders: set[tuple[int, NodeId, bytes]] = set()

    async def store(self, request: AnyUpdateRequest) -> None:
        """Apply and send an update, unless its batch already has, and wait for its quorum."""
        attempt = request.attempt
        is_detached = False
        while not isinstance(request.phase, QuorumWrite):
            until_s = min(request.deadline_s, attempt.sends_until_s)
            if root_chunk_ids_in_siblings(request.state):
                await self._copy_chunks_to_new_replicas(request, until_s)
            if self.must_check_space(request):
                if type(request.change) is GroupUpdate:
                    # Not `NotReady`: that error would make a forwarding node try another primary.
                    raise Overloaded(
                        "disk space is low, so grouped commands must be checked individually"
                    )
                if not attempt.is_settled and would_restamp(request):
                    attempt.is_settled = await self._settled_keys.is_settled(
                        request.encoded, attempt.ballot, request.state.clock(), until_s
                    )
                spaces = await self.space.ask_free_space(request.encoded, request.write)
                attempt.check_space = partial(self._check_space, request, spaces)
            await self._writer.wait_for_space_and_prefetch(request)
            try:
                await self._copier.store.engine.steps.run(self._apply, request, is_detached)
                break
            except (ChunksMissing, WorkSliceExceeded) as obstacle:
                attempt.updated = attempt.minted_by = None
                is_detached = await self._prepare_retry(request, obstacle, until_s)
                if is_detached:
                    attempt.pauses_left = 0
            finally:
                attempt.check_space = None  # breaks a reference cycle
        await self._wait_for_quorum(request)

    def must_check_space(self, request: AnyUpdateRequest) -> bool:
        """Whether the replicas must be asked for their free space before this update."""
        return self.space.may_lack_space(request.encoded, request.write)

    def _apply(self, request: AnyUpdateRequest, is_detached: bool) -> None:
        try:
            self._writer.store_and_send(request, is_detached=is_detached)
        except PageMiss:
            request.attempt.updated = request.attempt.minted_by = None
            raise

    def replicas_lacking_chunks(self, request: AnyUpdateRequest, route: Route) -> list[NodeId]:
        """The new replicas that may lack the key's chunks; [] if the quorum can do without them."""
        if not (route.preference.joining_replicas and root_chunk_ids_in_siblings(request.state)):
            return []
        if all(type(operation) is Delete for operation in request.change.operations):
            return []
        nodes = [
            node
            for node in route.preference.joining_replicas
            if (node, None) in route.slots
            and (route.epoch, node, request.encoded) not in self._known_chunk_holders
        ]
        return [] if _has_quorum_without(request, route, nodes) else nodes

    async def _copy_chunks_to_new_replicas(self, request: AnyUpdateRequest, until_s: float) -> None:
        """Copy the key's chunks to the new replicas that the quorum needs, before the write.

        If that fails, the update is refused without effect. Usually the chunks were pre-copied
        (`chunks/precopier.py`), and this takes one round trip.
        """
        key = request.encoded
        route = self._writer.route_of(request)
        left = deque(self.replicas_lacking_chunks(request, route))
        clock_s = self._ctx.loop.time
        while left and self.replicas_lacking_chunks(request, route):
            node = left.popleft()
            turn_s = min(until_s, clock_s() + QUICK_S)
            try:
                # A full disk is not yet an error, as a removal needs no space. `_check_space`
                # decides later.
                with suppress(NoDiskSpace):
                    await self._copier.copy_chunks_to(
                        node, key, root_chunk_ids_in_siblings(request.state), turn_s
                    )
            except DynamoError as error:
                if turn_s <= clock_s() < until_s:
                    left.append(node)
                elif not left:
                    raise ChunksMissing(str(error)) from error
            else:
                if len(self._known_chunk_holders) >= _KNOWN_CHUNK_HOLDERS_MAX:
                    self._known_chunk_holders.clear()
                self._known_chunk_holders.add((route.epoch, node, key))

    def _check_space(
        self,
        request: AnyUpdateRequest,
        spaces: Mapping[NodeId, SpaceForKey],
        before: Siblings,
        after: Siblings,
        made_bytes: int,
    ) -> None:
        size_bytes = content_bytes(after)
        is_removal = _is_removal(request, before, after)
        if is_removal and before.is_empty and not after.is_empty:
            size_bytes = _TOMBSTONE_BYTES
        elif made_bytes > _REPLACED_IN_PLACE_BYTES_MAX:
            size_bytes = max(size_bytes, content_bytes(before) + made_bytes)
        elif after is not before and 0 < size_bytes == content_bytes(before):
            size_bytes += _KEPT_FOR_REMOVALS_BYTES
        if TakeLock in map(type, request.change.operations[:1]):  # it holds the writes
            size_bytes = max(size_bytes, content_bytes(before) + request.change_bytes)
        self.space.require_space(
            request.encoded, request.write, spaces, size_bytes, is_removal=is_removal
        )

    async def _wait_for_quorum(self, request: AnyUpdateRequest) -> None:
        """Wait for the write quorum.

        If replicas refuse a removal for lack of space, they are allowed to use their reserved disk
        space, and the removal is sent again.
        """
        attempt = request.attempt
        writer = self._writer
        try:
            await writer.wait_for_quorum(request)
            return
        except OutOfSpace as error:
            planned = attempt.updated and attempt.updated.planned_state
            after = decode_siblings(attempt.written) if planned is None else planned
            if not (
                _is_removal(request, request.state, after) or _group_may_contain_removal(request)
            ):
                if not error.acks:  # no replica stored it, so later updates must not build on it
                    writer.versions.forget_detached_writes(request.encoded)
                raise
            attempt.has_no_local_copy = was_definite = error.definite
            await self.space.allow_disk_reserves(request.encoded)
            if self._ctx.loop.time() >= min(request.deadline_s, attempt.sends_until_s):
                raise
        try:
            writer.send_again(request)
            await writer.wait_for_quorum(request)
        except DynamoError as error:
            error.definite &= was_definite
            raise

    async def _prepare_retry(
        self, request: AnyUpdateRequest, obstacle: ChunksMissing | WorkSliceExceeded, until_s: float
    ) -> bool:
        """Fetch the chunks, or finish the paused work, that a large collection's update needs.

        Returns whether the retry must do without this node's copy of the key (*detached*).
        """
        workspaces = self._workspaces
        key = request.encoded
        roots = root_chunk_ids_in_siblings(request.state)
        if isinstance(obstacle, WorkSliceExceeded):
            if obstacle.workspace.has_paused:
                request.attempt.pauses_left -= 1
            await workspaces.await_background_work(key, obstacle, until_s)
            return False
        if request.restore_operation is not None:
            roots = sorted({*roots, *root_chunk_ids_in_encoded(request.restore_operation.state)})
        can_spare = _has_quorum_without(request, self._writer.route_of(request), [self._ctx.me])
        try:
            return not await workspaces.fetch_missing_chunks(
                key, roots, obstacle, until_s, can_spare=can_spare
            )
        # The chunks may belong to an earlier write that this node only remembers and that no node
        # stored. Forget that write, so that later updates do not build on it.
        except ChunksMissing:
            self._writer.versions.forget_detached_writes(key)
            raise

    async def write_back_read_state(self, request: AnyUpdateRequest, found: Siblings) -> None:
        """Write the state that an update has read back to a majority, under the update's stamp."""
        attempt = request.attempt
        if self._ctx.loop.time() >= min(request.deadline_s, attempt.sends_until_s):
            raise DeadlineExceeded(definite=True)
        attempt.written = encode_siblings(found)
        attempt.minted_by = None
        self._writer.send_again(request)
        await self._wait_for_quorum(request)
        attempt.replicated_version = attempt.stamp, found.clock()


def _has_quorum_without(request: AnyUpdateRequest, route: Route, nodes: Container[NodeId]) -> bool:
    """Whether the other reachable primaries can meet a write's quorum without these nodes."""
    others = [slot for slot in route.slots if slot.node not in nodes and not slot.stands_in_for]
    tally = route.preference.new_tally(request.write, others)
    return tally.verdict is not QuorumVerdict.LOST


def _group_may_contain_removal(request: AnyUpdateRequest) -> bool:
    """Whether this is a group with a command that, run alone, might count as a removal."""
    update = request.change
    return type(update) is GroupUpdate and any(
        adds_no_data(operation) or type(operation) is Script for operation in update.operations
    )


def _is_removal(request: AnyUpdateRequest, before: Siblings, after: Siblings) -> bool:
    """Whether an update counts as a removal: the key does not grow, or no operation adds data.

    Sizes alone are not enough, because the merge of siblings may be larger than each sibling.
    A committed transaction must be applied even on a full disk, so that counts as a removal too.
    """
    for step in request.change.operations[:1]:
        if type(step) is ReleaseLock or (type(step) is SwapSlot and step.may_use_reserve):
            return True
    is_no_larger = content_bytes(after) <= content_bytes(before)
    return is_no_larger or all(map(adds_no_data, request.change.operations))
