"""Handles a batch of writes in parts if it would read many large objects in one step.

A small message can change large objects, for example by deleting them. Each part passes the usual
checks and keeps the batch's deadline, so it is equivalent to a separate, delayed message.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from msgspec.structs import replace

from dynamo.errors import DynamoError, StaleEpoch, UnknownEpoch
from dynamo.node.part import Handler, IncomingCall
from dynamo.node.peers.put_batches import join_batch_replies, split_batch_reply
from dynamo.rpc.messages.base import Done, Reply
from dynamo.rpc.messages.replicas import ReplicaPuts
from dynamo.storage.pages import PAGE_BYTES_MAX


def split_by_stored_size(
    batch: ReplicaPuts, size_bytes: Callable[[bytes], int]
) -> list[ReplicaPuts]:
    """Split a batch so that each part's large objects fit in a page, unless it has only one."""
    starts = [0]
    part_bytes = 0
    for position, stored_bytes in enumerate(map(size_bytes, batch.keys)):
        if stored_bytes and part_bytes and part_bytes + stored_bytes > PAGE_BYTES_MAX:
            starts.append(position)
            part_bytes = 0
        part_bytes += stored_bytes
    return [
        ReplicaPuts(batch.keys[part], batch.states[part], batch.epoch, batch.stamps[part])
        for part in map(slice, starts, [*starts[1:], None])
    ]


class SplitPuts:
    """Handles the parts of a batch one after another, and replies with each write's outcome."""

    def __init__(self, parts: list[ReplicaPuts], incoming: IncomingCall, handle: Handler) -> None:
        """`handle` must report its errors as replies."""
        self._parts = deque(parts)
        self._incoming = incoming
        self._handle = handle
        self._outcomes: list[Done | DynamoError] = []

    def handle_next_part(self) -> None:
        """Start the next part, in a later iteration of the event loop."""
        call = replace(self._incoming, respond=self._on_reply)
        asyncio.get_running_loop().call_soon(self._handle, self._parts[0], call)

    def _on_reply(self, reply: Reply | DynamoError) -> None:
        if not self._outcomes and isinstance(reply, StaleEpoch | UnknownEpoch):
            self._incoming.respond(reply)  # which makes the sender exchange placements
            return
        part = self._parts.popleft()
        self._outcomes += split_batch_reply(reply, len(part.keys))
        if self._parts:
            self.handle_next_part()
        else:
            self._incoming.respond(join_batch_replies(self._outcomes))
