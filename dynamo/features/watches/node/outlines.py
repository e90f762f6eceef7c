"""Lets a watch announce a large value without fetching it.

An *outline* is the summary of a copy whose bodies do not fit an event. It is only ever shown as
`too_large`, and is never merged or stored (`core/objects/summaries.py`).
"""

import asyncio
from functools import partial
from typing import Final

from dynamo.core.datatypes.join import decoded_siblings_of
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import NodeId
from dynamo.core.objects.summaries import summarize
from dynamo.core.versioning.siblings import Siblings
from dynamo.core.watch_limits import EVENT_BYTES_MAX
from dynamo.errors import DeadlineExceeded, DynamoError
from dynamo.features.watches.messages import Outlines, ReadOutlines
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.storage.objects import ObjectStore

KEYS_MAX: Final = 32
"""The most keys in one request."""

_Answer = asyncio.Future[bytes | DynamoError]


def outlines_of(objects: ObjectStore, request: ReadOutlines) -> Outlines:
    """Answer a request. This is a step (`storage/steps.py`)."""
    objects.fetcher.require_summaries_cached(request.keys)
    return Outlines([_outline_of(objects, key) for key in request.keys])


def _outline_of(objects: ObjectStore, key: bytes) -> bytes:
    if key in objects.large:
        size_bytes = objects.large.size_bytes(key)
        summary = objects.large.summary(key)
    else:
        state = objects.get(key) or b""
        size_bytes = len(state)
        summary = summarize(state) if size_bytes > EVENT_BYTES_MAX else None
    if summary is None or size_bytes - len(summary) <= EVENT_BYTES_MAX:
        return b""
    values = decoded_siblings_of(decode_siblings(summary))
    # The view of a data type needs its body. A large collection keeps its members in chunks.
    return b"" if any(value.datatype_state for value in values) else summary


class OutlineReader:
    """Asks the primaries of keys for their outlines. Simultaneous reads share their requests."""

    def __init__(self, ctx: NodeContext, view: ClusterView, send: Send) -> None:
        self._loop = ctx.loop
        self._timeout_s = ctx.config.replica_timeout_s
        self._view = view
        self._send = send
        self._unsent: dict[NodeId, list[tuple[bytes, _Answer]]] = {}

    async def read(self, key: bytes) -> list[Siblings]:
        """The outlines of an encoded key at those of its primaries that answer promptly.

        Raises:
            DeadlineExceeded: no primary has answered in time. A value would take even longer.
        """
        nodes = [node for node in self._view.primaries(key) if node in self._view.reachable]
        if not nodes:
            return []
        began_s = self._loop.time()
        answers = [self._ask(node, key) for node in nodes]
        _, pending = await asyncio.wait(answers, return_when=asyncio.FIRST_COMPLETED)
        if pending:  # a frozen primary must not delay the event
            await asyncio.wait(pending, timeout=self._loop.time() - began_s)
        replies = [answer.result() for answer in answers if answer.done()]
        has_failed = all(isinstance(reply, DynamoError) for reply in replies)
        is_late = has_failed and self._loop.time() - began_s >= self._timeout_s
        if is_late and self._view.reachable.issuperset(nodes):
            raise DeadlineExceeded(definite=True)
        return [decode_siblings(reply) for reply in replies if isinstance(reply, bytes) and reply]

    def _ask(self, node: NodeId, key: bytes) -> _Answer:
        if not self._unsent:
            self._loop.call_soon(self._send_requests)
        answer: _Answer = self._loop.create_future()
        self._unsent.setdefault(node, []).append((key, answer))
        return answer

    def _send_requests(self) -> None:
        unsent = self._unsent
        self._unsent = {}
        for node, questions in unsent.items():
            for start in range(0, len(questions), KEYS_MAX):
                batch = questions[start : start + KEYS_MAX]
                request = ReadOutlines([key for key, _ in batch])
                on_reply = partial(_resolve, [answer for _, answer in batch])
                self._send(node, request, self._timeout_s, on_reply)


def _resolve(answers: list[_Answer], _node: NodeId, reply: Outlines | DynamoError) -> None:
    outlines = iter(reply.outlines if isinstance(reply, Outlines) else ())
    for answer in answers:
        answer.set_result(reply if isinstance(reply, DynamoError) else next(outlines, b""))
