"""Holds a request back until the objects that it reads or changes are fetched from the disk.

The request then passes all checks, and is refused if its time is up. So to everything else it is a
request that took longer on the network, for which the proofs of moves and tombstones allow.
"""

import asyncio
from collections.abc import Sequence
from typing import Any

from dynamo.errors import DeadlineExceeded, DynamoError
from dynamo.node.part import Asked, Handler
from dynamo.node.peers.large_states import BYTES_PER_S_MIN, LARGE_BYTES
from dynamo.rpc.messages.base import Awaits, Request
from dynamo.rpc.messages.replicas import HeldLarge, ReplicaGet
from dynamo.storage.fetching import Fetcher


def _own_keys(request: Request[Any]) -> Sequence[bytes]:
    """The keys of the receiver's own copies that a request names."""
    if getattr(request, "stands_in_for", ""):
        return []
    return [request.key] if hasattr(request, "key") else getattr(request, "keys", ())


def holds_back(
    fetcher: Fetcher,
    request: Request[Any],
    asked: Asked,
    handle: Handler,
    *,
    is_own: bool = False,
) -> bool:
    """Whether a request has to wait. If so, `handle` is called later, or it is answered here."""
    if request.awaits not in (Awaits.CLOCKS, Awaits.STATES):
        return False
    clock_only = request.awaits is Awaits.CLOCKS or getattr(request, "version_only", False)
    awaited = [key for key in _own_keys(request) if fetcher.would_wait(key, clock_only)]
    if not awaited:
        return False
    loop = asyncio.get_running_loop()
    if type(request) is ReplicaGet and (size_bytes := fetcher.size_bytes(request.key)):
        # Large states get more time. A peer allows it when it asks for their parts.
        if is_own:
            asked = asked._replace(deadline_s=asked.deadline_s + size_bytes / BYTES_PER_S_MIN)
        elif size_bytes > LARGE_BYTES and not request.version_only:
            asked.respond(HeldLarge(size_bytes))
            return True

    def fetched(is_in_time: bool) -> None:
        try:
            if not is_in_time or loop.time() >= asked.deadline_s:
                raise DeadlineExceeded(definite=True)
            handle(request, asked)
        except DynamoError as error:
            loop.call_soon(asked.respond, error)

    fetcher.fetch(awaited, asked.deadline_s, fetched)
    return True
