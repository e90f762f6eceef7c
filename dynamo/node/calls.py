"""Sends requests to nodes and waits for the answers, for code outside the hot path."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from functools import partial
from typing import Protocol, TypeVar

from dynamo.core.encoding.codec import decode_clock
from dynamo.core.ids import NodeId
from dynamo.core.versioning.siblings import DottedVersionVector
from dynamo.errors import Corrupted, DynamoError, StorageError
from dynamo.rpc.caller import OnReply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Done, R, Request
from dynamo.rpc.messages.replicas import MISSING, ReplicaGet, ReplicaPut
from dynamo.storage.engine import OnCommit
from dynamo.storage.steps import RestartableReadRunner

DONE = Done()

_T = TypeVar("_T")


class Send(Protocol):
    """Sends a request to a node, also to this one. `on_reply` gets its reply or an error, once."""

    def __call__(
        self,
        node: NodeId,
        request: Request[R],
        timeout_s: float,
        on_reply: OnReply[R],
        lane: Lane = Lane.CLIENT,
        /,
    ) -> None: ...


def in_background(send: Send) -> Send:
    """Return a function like `send` whose calls all travel in the background lane."""

    def send_in_background(
        node: NodeId,
        request: Request[R],
        timeout_s: float,
        on_reply: OnReply[R],
        _lane: Lane = Lane.BACKGROUND,
    ) -> None:
        send(node, request, timeout_s, on_reply, Lane.BACKGROUND)

    return send_in_background


def raise_if_error(outcome: _T | DynamoError) -> _T:
    """Return an outcome, or raise a copy of it if it is an error.

    Raising the stored error itself would put it in a reference cycle with the frames of its
    traceback. Their requests and states would stay in memory until the next garbage collection.
    """
    if isinstance(outcome, DynamoError):
        raise copy(outcome)
    return outcome


async def call(send: Send, node: NodeId, request: Request[R], timeout_s: float) -> R:
    """Send a request to a node, also to this one, and wait for the reply.

    Raises:
        DynamoError: there was no answer, or it was an error.
    """
    [reply] = await fan_out(send, [(node, request)], timeout_s)
    return raise_if_error(reply)


async def await_commit(begin: Callable[[OnCommit], None]) -> None:
    """Start a commit with `begin`, and wait until it is on disk.

    Raises:
        StorageError: the commit failed.
    """
    ended: asyncio.Future[StorageError | None] = asyncio.get_running_loop().create_future()

    def on_commit(error: StorageError | None) -> None:
        if not ended.done():  # otherwise the caller was cancelled
            ended.set_result(error)

    begin(on_commit)
    raise_if_error(await ended)


async def await_commit_after_reads(
    steps: RestartableReadRunner, begin: Callable[[OnCommit], _T]
) -> _T:
    """As `await_commit`, for a `begin` that reads from the disk before it commits.

    If a read would block, `steps` fetches the page and calls `begin` again. Returns its result.
    """
    ended: asyncio.Queue[StorageError | None] = asyncio.Queue(1)
    result = await steps.run(begin, ended.put_nowait)
    raise_if_error(await ended.get())
    return result


def decode_clock_reply(data: bytes) -> DottedVersionVector:
    """Decode the answer to a request for the clock of a key; empty if the key is missing.

    Raises:
        CodecError: it does not decode.
    """
    return decode_clock(data) if data != MISSING else DottedVersionVector(entries={})


async def has_stored_state(
    send: Send, node: NodeId, key: bytes, clock: bytes, timeout_s: float
) -> bool:
    """Whether `node` has stored every write of `key` that the encoded `clock` covers.

    Raises:
        DynamoError: the node did not answer.
    """
    try:
        held = await call(
            send, node, ReplicaGet(key, stands_in_for="", version_only=True), timeout_s
        )
    except Corrupted:  # the record is damaged, and another copy can repair it
        return False
    if held.data == MISSING:
        return False
    return held.data == clock or decode_clock(held.data).covers(decode_clock(clock))


async def send_state(send: Send, node: NodeId, key: bytes, state: bytes, timeout_s: float) -> None:
    """Let a node merge a state into its own copy, and wait until it is on disk.

    Raises:
        DynamoError: the node did not confirm this.
    """
    await call(send, node, ReplicaPut(key, state, ""), timeout_s)


def fan_out(
    send: Send,
    requests: Sequence[tuple[NodeId, Request[R]]],
    timeout_s: float,
    is_enough: Callable[[NodeId, R | DynamoError], bool] = lambda _node, _reply: False,
) -> asyncio.Future[list[R | DynamoError]]:
    """Send requests at once. The future gets their replies or errors, in the same order.

    `is_enough` is called with each reply as it arrives. If it returns True, the future completes
    early, with the replies received so far.
    """
    replies: dict[int, R | DynamoError] = {}
    done: asyncio.Future[list[R | DynamoError]] = asyncio.get_running_loop().create_future()

    def on_reply(at: int, node: NodeId, reply: R | DynamoError) -> None:
        replies[at] = reply
        if (is_enough(node, reply) or len(replies) == len(requests)) and not done.done():
            done.set_result([replies[at] for at in sorted(replies)])

    for at, (node, request) in enumerate(requests):
        send(node, request, timeout_s, partial(on_reply, at))
    if not requests:
        done.set_result([])
    return done


async def call_all(
    send: Send, requests: Mapping[NodeId, Request[R]], timeout_s: float
) -> dict[NodeId, R | DynamoError]:
    """`fan_out` with one request for each node. Returns the replies by node."""
    return dict(zip(requests, await fan_out(send, list(requests.items()), timeout_s), strict=True))
