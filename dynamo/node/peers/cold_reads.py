"""Defers a request until its data has been fetched from disk, or disk space has been freed.

The usual checks run after the wait, and the request is rejected if its deadline has passed. The
wait is therefore indistinguishable from a network delay, which partition transfers and tombstone
collection already tolerate.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from dynamo.core.encoding.codec import latest_stored_expiry_ms
from dynamo.core.sizes import USUAL_TIMEOUT_BYTES_MAX
from dynamo.errors import DeadlineExceeded, DynamoError
from dynamo.node.part import Handler, IncomingCall
from dynamo.node.peers.large_states import BYTES_PER_S_MIN
from dynamo.node.peers.split_puts import SplitPuts, split_by_stored_size
from dynamo.rpc.messages.base import Precondition, Reply, Request
from dynamo.rpc.messages.chunks import StoreChunks
from dynamo.rpc.messages.replicas import (
    HintPuts,
    LargeCopyReply,
    ReplicaGet,
    ReplicaPut,
    ReplicaPutPart,
    ReplicaPuts,
)
from dynamo.storage.fetcher import ObjectPrefetcher
from dynamo.storage.free_space import FreeSpaceTracker

_AWAITS_OBJECTS: Final = (Precondition.CLOCKS, Precondition.STATES)


def _own_keys(request: Request[Any]) -> Sequence[bytes]:
    """The keys that a request accesses in this node's object store; none if it is about hints."""
    if getattr(request, "stands_in_for", ""):
        return []
    return [request.key] if hasattr(request, "key") else getattr(request, "keys", ())


def handle_when_fetched(
    fetcher: ObjectPrefetcher,
    request: Request[Any],
    incoming: IncomingCall,
    handle: Handler,
    *,
    is_own: bool = False,
) -> None:
    """Call `handle` once its data is cached, which may be immediately, or reply with an error.

    If the request's type has `is_step`, the handler is restarted after each cache miss, until it
    has committed or replied (`storage/steps.py`).
    """
    steps = fetcher.steps
    awaits_objects = request.awaits in _AWAITS_OBJECTS
    keys = _own_keys(request) if awaits_objects else ()
    if not ((request.is_step or awaits_objects) and fetcher.is_fetch_needed_for(keys)):
        steps.may_restart = False  # a cache miss must not restart the code that sent this request
        handle(request, incoming)
        return

    def handle_once(request: Request[Any], incoming: IncomingCall) -> None:
        steps.may_restart = False
        handle(request, incoming)

    def respond(answer: Reply | DynamoError) -> None:
        steps.may_restart = False
        incoming.respond(answer)

    call = IncomingCall(incoming.node, incoming.deadline_s, respond, incoming.sent_s)
    step = partial(_fetch_and_handle, fetcher, handle if request.is_step else handle_once, is_own)
    steps.start(partial(resume_request, request, call, step, True), incoming.deadline_s)


def _fetch_and_handle(
    fetcher: ObjectPrefetcher,
    handle: Handler,
    is_own: bool,
    request: Request[Any],
    incoming: IncomingCall,
) -> None:
    large: Sequence[bytes] = ()
    if request.awaits in _AWAITS_OBJECTS:
        clock_only = request.awaits is Precondition.CLOCKS or getattr(
            request, "version_only", False
        )
        large = fetcher.require_cached(_own_keys(request), clock_only=bool(clock_only))
    if not large:
        handle(request, incoming)
        return
    if type(request) is ReplicaPuts:
        parts = split_by_stored_size(request, fetcher.size_bytes)
        if len(parts) > 1:
            handle_part = partial(handle_when_fetched, fetcher, handle=handle, is_own=is_own)
            resume = partial(resume_request, handle=handle_part, is_in_time=True)
            SplitPuts(parts, incoming, resume).handle_next_part()
            return
    if type(request) is ReplicaGet and (size_bytes := fetcher.size_bytes(request.key)):
        # A large state gets a longer deadline. For its own request this node extends it here. A
        # peer is only told the size, and extends the deadline when it asks for the parts.
        if is_own:
            incoming = replace(
                incoming, deadline_s=incoming.deadline_s + size_bytes / BYTES_PER_S_MIN
            )
        elif size_bytes > USUAL_TIMEOUT_BYTES_MAX and not request.version_only:
            incoming.respond(LargeCopyReply(size_bytes))
            return

    def fetched(is_in_time: bool) -> None:
        fetcher.steps.start(
            partial(resume_request, request, incoming, handle, is_in_time), incoming.deadline_s
        )

    fetcher.fetch(large, incoming.deadline_s, fetched)


def defer_if_space_short(
    space: FreeSpaceTracker, request: Request[Any], incoming: IncomingCall, handle: Handler
) -> bool:
    """Whether a write must wait until disk space is freed. If so, `handle` is called later."""
    size_bytes = _stored_bytes(request)
    if not (size_bytes and space.would_wait(size_bytes)):
        return False
    space.call_when_free(
        size_bytes, incoming.deadline_s, partial(resume_request, request, incoming, handle, True)
    )
    return True


def _stored_bytes(request: Request[Any]) -> int:
    """The size of the states in a write. Tombstones free space, so they do not count."""
    if type(request) is StoreChunks:
        return sum(map(len, request.chunks))
    if type(request) is ReplicaPutPart:
        return 0 if request.offset else max(request.size_bytes, 0)
    states = request.states if isinstance(request, ReplicaPuts | HintPuts) else []
    states = [request.state] if type(request) is ReplicaPut else states
    return sum(len(state) for state in states if latest_stored_expiry_ms(state) != 0)


def resume_request(
    request: Request[Any], incoming: IncomingCall, handle: Handler, is_in_time: bool
) -> None:
    """Handle a request that has waited, or reply with an error if its time is up."""
    loop = asyncio.get_running_loop()
    try:
        if not is_in_time or loop.time() >= incoming.deadline_s:
            raise DeadlineExceeded(definite=True)
        handle(request, incoming)
    except DynamoError as error:
        loop.call_soon(incoming.respond, error)
