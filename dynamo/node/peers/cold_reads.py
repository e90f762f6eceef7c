"""Holds a request back until the objects that it reads or changes are fetched from the disk.

The request then passes all checks, and is refused if its time is up. So to everything else it is a
request that took longer on the network, for which the proofs of moves and tombstones allow.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from dynamo.errors import DeadlineExceeded, DynamoError
from dynamo.node.part import Asked, Handler
from dynamo.node.peers.large_states import BYTES_PER_S_MIN, LARGE_BYTES
from dynamo.rpc.messages.base import Request
from dynamo.rpc.messages.replicas import (
    FindCopies,
    HeldLarge,
    ReplicaGet,
    ReplicaGetPart,
    ReplicaGets,
    ReplicaPut,
    ReplicaPutPart,
    ReplicaPuts,
)
from dynamo.rpc.messages.tombstones import TombstoneAsk, TombstoneCollect
from dynamo.storage.fetching import Fetcher

_Needs = tuple[Sequence[bytes], bool]
"""The keys of own copies, and whether the clock of a large one is enough."""


def _own_key(request: ReplicaGet | ReplicaPut | ReplicaGetPart | ReplicaPutPart) -> list[bytes]:
    return [] if request.stands_in_for else [request.key]


_NEEDS: Final[Mapping[type[Request[Any]], Callable[[Any], _Needs]]] = {
    ReplicaGet: lambda request: (_own_key(request), request.version_only),
    ReplicaGets: lambda request: (request.keys, True),  # large states are asked for one by one
    ReplicaGetPart: lambda request: (_own_key(request), False),
    ReplicaPut: lambda request: (_own_key(request), False),
    ReplicaPuts: lambda request: (request.keys, False),
    ReplicaPutPart: lambda request: (_own_key(request), False),
    FindCopies: lambda request: ([request.key], True),
    TombstoneAsk: lambda request: (request.keys, False),
    TombstoneCollect: lambda request: (request.keys, False),
}


def holds_back(
    fetcher: Fetcher,
    request: Request[Any],
    asked: Asked,
    handle: Handler,
    *,
    is_own: bool = False,
) -> bool:
    """Whether a request has to wait. If so, `handle` is called later, or it is answered here."""
    if (needs := _NEEDS.get(type(request))) is None:
        return False
    keys, clock_only = needs(request)
    awaited = [key for key in keys if fetcher.would_wait(key, clock_only)]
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
