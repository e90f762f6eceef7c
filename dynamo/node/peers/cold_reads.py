"""Holds a request back until its objects are fetched from the disk, or space is freed for them.

The usual checks run after the wait, and the request is refused if its time is up. So the wait looks
like a network delay, which moves and tombstone collection already tolerate.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any

from dynamo.core.codec import written_death_ms
from dynamo.errors import DeadlineExceeded, DynamoError
from dynamo.node.part import Handler, IncomingCall
from dynamo.node.peers.large_states import BYTES_PER_S_MIN, LARGE_BYTES
from dynamo.rpc.messages.base import Awaits, Request
from dynamo.rpc.messages.chunks import FillTries
from dynamo.rpc.messages.replicas import (
    HeldLarge,
    ReplicaGet,
    ReplicaPut,
    ReplicaPutPart,
    ReplicaPuts,
)
from dynamo.storage.fetcher import Fetcher
from dynamo.storage.free_space import FreeSpace


def _own_keys(request: Request[Any]) -> Sequence[bytes]:
    """The keys that a request accesses in this node's object store; none if it is about hints."""
    if getattr(request, "stands_in_for", ""):
        return []
    return [request.key] if hasattr(request, "key") else getattr(request, "keys", ())


def holds_back(
    fetcher: Fetcher,
    request: Request[Any],
    asked: IncomingCall,
    handle: Handler,
    *,
    is_own: bool = False,
) -> bool:
    """Whether a request must wait for its objects to be read from the disk.

    If so, this function takes the request over: it calls `handle` later, or answers by itself.
    """
    if request.awaits not in (Awaits.CLOCKS, Awaits.STATES):
        return False
    clock_only = request.awaits is Awaits.CLOCKS or getattr(request, "version_only", False)
    awaited = [key for key in _own_keys(request) if fetcher.would_wait(key, clock_only)]
    if not awaited:
        return False
    if type(request) is ReplicaGet and (size_bytes := fetcher.size_bytes(request.key)):
        # Large states get more time. A peer grants that time when it asks for their parts.
        if is_own:
            asked = asked._replace(deadline_s=asked.deadline_s + size_bytes / BYTES_PER_S_MIN)
        elif size_bytes > LARGE_BYTES and not request.version_only:
            asked.respond(HeldLarge(size_bytes))
            return True
    fetcher.fetch(awaited, asked.deadline_s, partial(_resume, request, asked, handle))
    return True


def waits_for_space(
    space: FreeSpace, request: Request[Any], asked: IncomingCall, handle: Handler
) -> bool:
    """Whether a write must wait until disk space is freed. If so, `handle` is called later."""
    size_bytes = _stored_bytes(request)
    if not (size_bytes and space.would_wait(size_bytes)):
        return False
    space.wait(size_bytes, asked.deadline_s, partial(_resume, request, asked, handle, True))
    return True


def _stored_bytes(request: Request[Any]) -> int:
    """The size of the states in a write. Tombstones free space, so they do not count."""
    if type(request) is FillTries:
        return sum(map(len, request.chunks))
    if type(request) is ReplicaPutPart:
        return 0 if request.offset else max(request.size_bytes, 0)
    states = request.states if type(request) is ReplicaPuts else []
    states = [request.state] if type(request) is ReplicaPut else states
    return sum(len(state) for state in states if written_death_ms(state) != 0)


def _resume(request: Request[Any], asked: IncomingCall, handle: Handler, is_in_time: bool) -> None:
    loop = asyncio.get_running_loop()
    try:
        if not is_in_time or loop.time() >= asked.deadline_s:
            raise DeadlineExceeded(definite=True)
        handle(request, asked)
    except DynamoError as error:
        loop.call_soon(asked.respond, error)
