"""The slow path of a read: asks all replicas, and retries if the placement has changed."""

import asyncio

from dynamo.errors import DeadlineExceeded, PlacementPassed
from dynamo.node.context import NodeContext
from dynamo.node.requests.key_request import AnyKeyRequest
from dynamo.node.requests.phases import HAS_READ, QUEUED, ROUTED, Reading
from dynamo.node.requests.reads.read import CopyRemoved, Read
from dynamo.node.requests.reads.session_search import SessionSearch


class Reader:
    """Runs reads on the slow path. Its methods raise `QuorumError` or `DeadlineExceeded`."""

    def __init__(self, ctx: NodeContext, session_search: SessionSearch) -> None:
        self._ctx = ctx
        self._session_search = session_search

    async def get(self, request: AnyKeyRequest) -> None:
        """Finish a read. With a session token, the result has all that the session has seen."""
        if request.turns is None or request.phase not in (QUEUED, ROUTED):
            await self.read(request, request.deadline_s)
        else:
            try:
                async with asyncio.timeout_at(request.deadline_s), request.turns:
                    await self.read(request, request.deadline_s)
            except TimeoutError:
                raise DeadlineExceeded(definite=True) from None
        if request.session is not None:
            request.state = await self._session_search.complete(
                request.encoded, request.session, request.state, request.holders, request.deadline_s
            )

    async def read(self, request: AnyKeyRequest, until_s: float) -> None:
        """Set `request.state` to the merge of the replicas' answers, unless a batch has done so."""
        ctx = self._ctx
        while (phase := request.phase) is not HAS_READ:
            read = phase.read if isinstance(phase, Reading) else self._read_all(request)
            ctx.deadlines.add(read, until_s)
            try:
                request.state, request.phase = await read.done, HAS_READ
                request.primaries = read.primaries()
                request.holders = request.primaries if read.is_unanimous() else 0
            except CopyRemoved:
                if ctx.loop.time() >= until_s:
                    raise DeadlineExceeded(definite=True) from None
            except PlacementPassed:
                await ctx.epochs.catch_up(read.route, until_s)
            finally:
                ctx.deadlines.remove(read)
                if request.phase is not HAS_READ:
                    request.phase = ROUTED

    def _read_all(self, request: AnyKeyRequest) -> Read:
        ctx, quorum = self._ctx, request.read
        route = ctx.view.route(request.encoded, quorum.n, sloppy=quorum.sloppy)
        notes = None if request.trace is None else request.trace.begin_read(ctx.me)
        read = Read(ctx, request.encoded, route, quorum, notes, request.attempt.ballot)
        request.account = read.account
        read.start()
        request.phase = Reading(read)
        return read
