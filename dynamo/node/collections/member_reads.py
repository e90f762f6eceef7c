"""Reads the members of a large collection, after the usual quorum read has found its root records.

Root records name their chunks by hashes, so any node that has the chunks gives the same answer, and
all parts of a long answer show one moment. A primary answers from its own disk, and fetches what it
lacks. Any other node sends the root records and its queries to a primary.

A collection that is not chunked is decoded in one piece, which is charged to the work budget here.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Final

from dynamo.core.chunks.heads import has_chunked_or_large_value, root_chunk_ids_in_siblings
from dynamo.core.chunks.workspace import ChunkWorkspace, WorkSliceExceeded
from dynamo.core.datatypes.content import Content
from dynamo.core.datatypes.join import (
    content_at_current_time,
    decoded_siblings_of,
    expiry_check_time_ms,
)
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.datatypes.members.queries import SELECTED_BYTES_MAX, MemberQuery, MemberQueryResult
from dynamo.core.datatypes.members.selector import MemberSelector
from dynamo.core.datatypes.operations import ReadResult
from dynamo.core.datatypes.read_costs import COSTLY_BYTES_MIN, member_decoding_steps
from dynamo.core.datatypes.versions import make_unpacker, pack, pack_content, unpack_content
from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.ids import check_encoded_key
from dynamo.core.sizes import UNQUEUED_MEMBERS_BYTES_MAX
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, NotReady, Overloaded
from dynamo.node.calls import Send, call
from dynamo.node.chunks.answers import PIN_S_MIN
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.collections.workspaces import (
    IN_MEMORY_CHUNK_BYTES_MAX,
    ChunkWorkspaceProvider,
)
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.requests.key_request import AnyKeyRequest
from dynamo.rpc.messages.members import MembersSelected, SelectMembers
from dynamo.storage.steps import PageMiss

LARGE_AT_ONCE_MAX: Final = 2
"""At most this many answers exceed `UNQUEUED_MEMBERS_BYTES_MAX` at a time."""

_MEMBER_BYTES: Final = 256  # memory per decoded member, besides its name and text
_HELD_BYTES_MAX: Final = 2 * SELECTED_BYTES_MAX
_BUSY_S: Final = 0.05

_unpack_queries = make_unpacker(list[MemberQuery], "queries")
_unpack_answers = make_unpacker(list[MemberQueryResult | None], "a list of query results")


class _QueryRun:
    """Runs the member queries of one read of a large collection, one time slice after another.

    `advance` may be called again after any error but `WorkSliceExceeded`.
    """

    def __init__(
        self,
        workspace: ChunkWorkspace,
        state: Siblings,
        queries: Sequence[MemberQuery],
        now_ms: Callable[[], int],
    ) -> None:
        self.workspace = workspace
        self.state = state
        self.queries = queries
        self._join: Callable[[], Content | None] | None
        self._join = partial(content_at_current_time, decoded_siblings_of(state), now_ms, workspace)
        self._content: Content | None = None
        self._waiting = list(dict.fromkeys(queries))
        self._selector: MemberSelector | None = None
        self._answers: dict[MemberQuery, MemberQueryResult] = {}
        self._size_bytes = self._count = 0

    @property
    def size_bytes(self) -> int:
        """The encoded size of the members selected so far."""
        return self._size_bytes + (self._selector.size_bytes if self._selector else 0)

    def advance(self) -> ReadResult | None:
        """Run the queries until this time slice is used up. Returns None if work is left."""
        if self._join is not None:
            self.workspace.begin_attempt()
            self._content = self._join()
            self._join = None
        content = self._content
        while content is not None and is_chunked(content.root) and self._waiting:
            if (query := self._waiting[-1]).kind in (None, content.kind):
                # A query that was waiting for a missing chunk resumes even if the time slice is
                # over. Otherwise the fetched chunk could be evicted again before it is used.
                if self._selector is None and self.workspace.is_pause_due:
                    return None
                selector = self._selector = self._selector or MemberSelector(
                    content.root, content.kind, query
                )
                if not selector.advance(pauses=True):
                    return None
                self._answers[query] = selector.selected
                self._selector = None
                self._size_bytes += 0 if selector.selected.is_too_large else selector.size_bytes
                self._count += len(selector.selected.members)
                if self._size_bytes + _MEMBER_BYTES * self._count > _HELD_BYTES_MAX:
                    raise BadRequest(
                        "too many concurrent large reads of the same key; send fewer at a time"
                    )
            del self._waiting[-1]
        return ReadResult(content, answers=self._answers, size_bytes=self._size_bytes)


class CollectionMemberReader(Part):
    """Reads the requested members of a large collection into `KeyRequest.query_results`."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        send: Send,
        chunks: ChunkCopier,
        workspaces: ChunkWorkspaceProvider,
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._time = time
        self._send = send
        self._chunks = chunks
        self._steps = chunks.store.engine.steps
        self._workspaces = workspaces
        self._large = asyncio.Semaphore(LARGE_AT_ONCE_MAX)
        self._turn_steps = 0
        self._paused: tuple[AnyKeyRequest, _QueryRun] | None = None
        """The latest read that outlasted its first time slice, for `answer` to continue."""

    def handlers(self) -> Handlers:
        return {SelectMembers: self._select}

    def answer_now(self, key_request: AnyKeyRequest) -> bool:
        """Read a large collection's requested members into `query_results`, without waiting.

        Returns False if a task must call `answer` instead.
        """
        state = key_request.state
        if key_request.queries is None or not has_chunked_or_large_value(state, COSTLY_BYTES_MIN):
            return True
        steps = member_decoding_steps(state)
        if steps and not self._ctx.work_budget.try_pay(steps):
            return False
        if root_chunk_ids_in_siblings(state):
            key = key_request.encoded
            queries = key_request.queries
            now_ms = self._time.synchronised_now_ms
            # Ignore errors here: `answer` repeats the read and handles them.
            with suppress(DynamoError, PageMiss):
                key_request.query_results = self._steps.run_without_restart(
                    partial(self._at_once, key, state, queries, now_ms, key_request)
                )
            return key_request.query_results is not None
        return True

    async def answer(self, key_request: AnyKeyRequest) -> None:
        """Read a large collection's requested members into `query_results`, waiting as needed.

        Raises a `DynamoError` if the chunks cannot be read in time.
        """
        ctx = self._ctx
        if key_request.queries is None:
            return
        if steps := member_decoding_steps(key_request.state):
            await ctx.work_budget.pay(steps, (key_request.deadline_s - ctx.clock_s()) / 2)
        if not root_chunk_ids_in_siblings(key_request.state):
            return
        now_ms = expiry_check_time_ms(
            decoded_siblings_of(key_request.state), self._time.synchronised_now_ms
        )
        if ctx.me not in self._view.primaries(key_request.encoded) or await self._steps.run(
            self._is_stuck, key_request
        ):
            key_request.query_results = await self._query_primary(
                key_request, key_request.queries, now_ms
            )
        if key_request.query_results is None:
            async with AsyncExitStack() as held:
                key_request.query_results = await self._query_in_slices(
                    key_request, key_request.queries, now_ms, held
                )

    def _is_stuck(self, key_request: AnyKeyRequest) -> bool:
        """Whether the local copy is outdated, and the disk may lack the space to update it."""
        store = self._chunks.store
        is_behind = (
            root_chunk_ids_in_siblings(key_request.state)
            != store.chunks_of(key_request.encoded).newest_roots()
        )
        return is_behind and store.engine.size.room_bytes < IN_MEMORY_CHUNK_BYTES_MAX

    def _at_once(
        self,
        key: bytes,
        state: Siblings,
        queries: Sequence[MemberQuery],
        now_ms: Callable[[], int],
        key_request: AnyKeyRequest | None = None,
    ) -> ReadResult | None:
        """Answer member queries without waiting; None if this loop iteration's budget is spent."""
        workspace = self._workspaces.workspace_for_read(key)
        workspace.steps = self._turn_steps
        if workspace.is_pause_due:
            return None
        if not self._turn_steps:
            self._ctx.loop.call_soon(self._begin_turn)
        work = _QueryRun(workspace, state, queries, now_ms)
        try:
            seen = work.advance()
        finally:
            self._turn_steps = workspace.steps + 1
        if (
            seen is None
            and key_request is not None
            and work.size_bytes <= UNQUEUED_MEMBERS_BYTES_MAX
        ):
            self._paused = (key_request, work)
        self._workspaces.record_success(key, workspace)
        return seen

    def _begin_turn(self) -> None:
        self._turn_steps = 0

    def _take_paused_run(self, key_request: AnyKeyRequest) -> _QueryRun | None:
        """The run that `answer_now` began for this request, unless the request has read again."""
        if self._paused is None or self._paused[0] is not key_request:
            return None
        _, work = self._paused
        self._paused = None
        is_current = work.state is key_request.state and work.queries is key_request.queries
        return work if is_current else None

    async def _query_in_slices(
        self,
        key_request: AnyKeyRequest,
        queries: Sequence[MemberQuery],
        now_ms: int,
        held: AsyncExitStack,
    ) -> ReadResult:
        ctx = self._ctx
        key = key_request.encoded
        roots = root_chunk_ids_in_siblings(key_request.state)
        work = self._take_paused_run(key_request)
        is_large = False
        while ctx.loop.time() < key_request.deadline_s:
            work = work or _QueryRun(
                self._workspaces.workspace_for_read(key), key_request.state, queries, lambda: now_ms
            )
            if not is_large and (is_large := work.size_bytes > UNQUEUED_MEMBERS_BYTES_MAX):
                try:
                    async with asyncio.timeout_at(
                        min(key_request.deadline_s, ctx.loop.time() + PIN_S_MIN)
                    ):
                        await held.enter_async_context(self._large)
                except TimeoutError:
                    raise Overloaded("too many concurrent reads of large collections") from None
            await self._workspaces.wait_for_next_time_slice()
            work.workspace.steps = 0
            try:
                if seen := await self._chunks.run_fetching_missing_chunks(
                    key, roots, work.advance, key_request.deadline_s
                ):
                    await self._steps.run(self._workspaces.record_success, key, work.workspace)
                    return seen
            except WorkSliceExceeded as unfinished:
                await self._workspaces.await_background_work(
                    key, unfinished, key_request.deadline_s
                )
                work = None
        raise DeadlineExceeded(definite=True)

    async def _query_primary(
        self, key_request: AnyKeyRequest, queries: Sequence[MemberQuery], now_ms: int
    ) -> ReadResult | None:
        """Have a primary run the member queries.

        Returns None if none can do so at once, so that this node must fetch the chunks itself.
        """
        ctx = self._ctx
        request = SelectMembers(
            key_request.encoded, encode_siblings(key_request.state), pack(queries), now_ms
        )
        nodes = [node for node in self._chunks.chunk_sources(key_request.encoded) if node != ctx.me]
        while nodes and (left_s := key_request.deadline_s - ctx.loop.time()) > 0:
            try:
                reply = await call(
                    self._send, nodes[0], request, min(left_s, ctx.config.replica_timeout_s)
                )
            except DynamoError:
                del nodes[0]
                continue
            if not reply.is_merging:
                return _seen_in(reply, queries)
            if left_s < 2 * _BUSY_S:
                raise NotReady(WorkSliceExceeded.REASON)
            await asyncio.sleep(_BUSY_S)
        return None

    def _select(self, request: SelectMembers, incoming: IncomingCall) -> None:
        check_encoded_key(key := request.key)
        state = decode_siblings(request.state)
        queries = _unpack_queries(request.queries)
        try:
            seen = self._at_once(key, state, queries, lambda: request.now_ms)
        except WorkSliceExceeded as unfinished:
            self._workspaces.start_background_work(key, unfinished)
            incoming.respond(MembersSelected(b"", b"", is_merging=True))
            return
        answers = pack([seen.selected_members(query) for query in queries]) if seen else b""
        if seen is None or len(answers) > self._chunks.page_bytes_max:
            incoming.respond(MembersSelected(b"", b""))
        else:
            incoming.respond(
                MembersSelected(pack_content(seen.found) if seen.found else b"", answers)
            )


def _seen_in(reply: MembersSelected, queries: Sequence[MemberQuery]) -> ReadResult | None:
    if not reply.answers:
        return None
    pairs = zip(queries, _unpack_answers(reply.answers), strict=False)
    content = unpack_content(reply.content) if reply.content else None
    answers = {query: answer for query, answer in pairs if answer is not None}
    return ReadResult(content, answers=answers, size_bytes=len(reply.answers))
