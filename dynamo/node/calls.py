"""Sends requests to nodes and waits for the answers, for code outside the hot path."""

import asyncio
from collections.abc import Callable, Mapping
from copy import copy
from typing import Protocol, TypeVar

from dynamo.core.codec import decode_clock
from dynamo.core.ids import NodeId
from dynamo.core.siblings import Clock
from dynamo.errors import (
    Corrupted,
    DynamoError,
    StorageError,
)
from dynamo.rpc.caller import OnReply
from dynamo.rpc.messages.base import Done, R, Request
from dynamo.rpc.messages.replicas import MISSING, ReplicaGet, ReplicaPut
from dynamo.storage.engine import OnCommit

DONE = Done()

_T = TypeVar("_T")


class Send(Protocol):
    """Sends a request to a node, also to this one. `on_reply` gets its reply or an error, once."""

    def __call__(
        self, node: NodeId, request: Request[R], timeout_s: float, on_reply: OnReply[R], /
    ) -> None: ...


def checked(outcome: _T | DynamoError) -> _T:
    """Return an outcome, or raise a copy of it if it is an error.

    An error that is raised from a variable or a future is in a reference cycle with the frames of
    its traceback. That would keep their requests and states until the next garbage collection.
    """
    if isinstance(outcome, DynamoError):
        raise copy(outcome)
    return outcome


async def call(send: Send, node: NodeId, request: Request[R], timeout_s: float) -> R:
    """Send a request to a node, also to this one, and wait for the reply.

    Raises:
        DynamoError: there was no answer, or it was an error.
    """
    answered: asyncio.Future[R | DynamoError] = asyncio.get_running_loop().create_future()

    def on_reply(_node: NodeId, reply: R | DynamoError) -> None:
        if not answered.done():
            answered.set_result(reply)

    send(node, request, timeout_s, on_reply)
    return checked(await answered)


async def committed(begin: Callable[[OnCommit], None]) -> None:
    """Start a commit with `begin`, and wait until it is on disk.

    Raises:
        StorageError: the commit failed.
    """
    ended: asyncio.Future[StorageError | None] = asyncio.get_running_loop().create_future()

    def on_commit(error: StorageError | None) -> None:
        if not ended.done():  # otherwise the caller was cancelled
            ended.set_result(error)

    begin(on_commit)
    checked(await ended)


def held_clock(data: bytes) -> Clock:
    """Decode the answer to a request for the clock of a key; empty if the key is missing.

    Raises:
        CodecError: it does not decode.
    """
    return decode_clock(data) if data != MISSING else Clock(entries={})


async def has(send: Send, node: NodeId, key: bytes, clock: bytes, timeout_s: float) -> bool:
    """Whether a node's own copy of a key, on disk, includes everything that a clock covers.

    Raises:
        DynamoError: the node did not answer.
    """
    try:
        held = await call(send, node, ReplicaGet(key, "", True), timeout_s)
    except Corrupted:  # the record is damaged, and another copy can repair it
        return False
    if held.data == MISSING:
        return False
    return held.data == clock or decode_clock(held.data).covers(decode_clock(clock))


async def give(send: Send, node: NodeId, key: bytes, state: bytes, timeout_s: float) -> None:
    """Let a node merge a state into its own copy, and wait until it is on disk.

    Raises:
        DynamoError: the node did not confirm this.
    """
    await call(send, node, ReplicaPut(key, state, ""), timeout_s)


async def call_all(
    send: Send, requests: Mapping[NodeId, Request[R]], timeout_s: float
) -> dict[NodeId, R | DynamoError]:
    """Send each node its request, and wait until all have answered or failed."""
    replies: dict[NodeId, R | DynamoError] = {}
    all_in: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def on_reply(node: NodeId, reply: R | DynamoError) -> None:
        replies[node] = reply
        if len(replies) == len(requests) and not all_in.done():
            all_in.set_result(None)

    for node, request in requests.items():
        send(node, request, timeout_s, on_reply)
    if requests:
        await all_in
    return {node: replies[node] for node in requests}
