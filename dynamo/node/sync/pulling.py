"""Fetches the states of keys from a peer, many in one message, and merges them into own copies.

A state is sent in the turn of the event loop in which it is read, and merged in the turn in which
it arrives. Forgetting deleted keys relies on this: no old state may be kept in memory.

Every page passes the pacers of both nodes. The peer does not hold its answer back, but says in it
how long to wait before the next request.
"""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from dynamo.core.ids import NodeId
from dynamo.errors import Corrupted, DynamoError, ProtocolError, StorageError
from dynamo.node.calls import Send
from dynamo.node.pacing import Pacer
from dynamo.node.part import Asked, Handlers, Part
from dynamo.rpc.messages.base import Request
from dynamo.rpc.messages.replicas import MISSING, Held, ReplicaGet
from dynamo.rpc.messages.sync import ReadStates, StatesHeld
from dynamo.storage.objects import ObjectStore

PAGE_KEYS_MAX: Final = 32
PAGE_BYTES_MAX: Final = 64 * 1024
"""To merge a page takes the event loop about 1 ms."""

UNIT_BYTES: Final = 16 * 1024
"""So much is one unit of the pacer, whose lowest rate must not show in the latency of requests:
it takes the latency in its lulls as normal, and permits more on top."""

PAUSE_S_MAX: Final = 10.0
"""The longest pause that a peer can ask for."""


class Pulling(Part):
    """Fetches states from peers, and answers theirs.

    Attributes:
        page_bytes_max: of the keys or states in one message.
    """

    def __init__(
        self,
        objects: ObjectStore,
        send: Send,
        pacer: Pacer,
        *,
        call_timeout_s: float,
        message_bytes_max: int = PAGE_BYTES_MAX,
    ) -> None:
        self.page_bytes_max = min(PAGE_BYTES_MAX, message_bytes_max)
        self._objects = objects
        self._send = send
        self._pacer = pacer
        self._call_timeout_s = call_timeout_s

    def handlers(self) -> Handlers:
        return {ReadStates: self._on_read}

    def _on_read(self, request: ReadStates, asked: Asked) -> None:
        def respond() -> None:
            try:
                asked.respond(self._states(request))
            except DynamoError as error:
                asked.respond(error)

        self._objects.prefetch(request.keys[:PAGE_KEYS_MAX], self.page_bytes_max, respond)

    def _states(self, request: ReadStates) -> StatesHeld:
        states: list[bytes] = []
        size_bytes = 0
        for key in request.keys[:PAGE_KEYS_MAX]:
            state = self._objects.get(key) or MISSING
            if size_bytes + len(state) > self.page_bytes_max:
                # A large state is charged now, and fetched by itself.
                return StatesHeld(states, self._pacer.charge_ms(_units(states or [state])))
            size_bytes += len(state)
            states.append(state)
        return StatesHeld(states, self._pacer.charge_ms(_units(states)))

    async def pull(self, peer: NodeId, keys: Sequence[bytes]) -> int:
        """Merge what a peer holds of these keys, durably. Returns of how many it held something.

        Raises:
            DynamoError: the peer did not answer, a state does not decode, or the disk refused.
        """
        pulled = start = 0
        while page := [*keys[start : start + PAGE_KEYS_MAX]]:
            states, pause_ms = await self._merged(peer, page, ReadStates(page))
            if not states:
                try:
                    states, _ = await self._merged(peer, page[:1], ReplicaGet(page[0], "", False))
                except Corrupted:
                    states = [MISSING]
            start += len(states)
            pulled += len(states) - states.count(MISSING)
            await self.pause(_units(states), pause_ms)
        return pulled

    async def pause(self, units: float, asked_ms: int) -> None:
        """Wait after some work, for as long as this node's pacer or the peer's asks."""
        if pause_ms := max(self._pacer.charge_ms(units), asked_ms):
            await asyncio.sleep(min(pause_ms / 1000, PAUSE_S_MAX))

    async def _merged(
        self, peer: NodeId, keys: Sequence[bytes], request: Request[Any]
    ) -> tuple[list[bytes], int]:
        """The states that came, once they are on disk, and the pause that the peer asks for."""
        ended = asyncio.Event()
        errors: list[DynamoError] = []
        page = StatesHeld([], 0)
        awaited = 1

        def stored(error: StorageError | None) -> None:
            nonlocal awaited
            awaited -= 1
            if error is not None:
                errors.append(error)
            if not awaited:
                ended.set()

        def on_reply(_node: NodeId, reply: Held | StatesHeld | DynamoError) -> None:
            nonlocal page, awaited
            try:
                page = _page_in(reply, len(keys))
                for key, state in zip(keys, page.states, strict=False):
                    if state != MISSING:
                        self._objects.merge(key, state, stored)
                        awaited += 1
            except DynamoError as error:
                errors.append(error)
            stored(None)

        self._send(peer, request, self._call_timeout_s, on_reply)
        await ended.wait()
        if errors:
            raise errors[0]
        return page.states, page.pause_ms


def _page_in(reply: Held | StatesHeld | DynamoError, keys: int) -> StatesHeld:
    if isinstance(reply, DynamoError):
        raise reply
    if isinstance(reply, Held):
        return StatesHeld([reply.data], 0)
    if len(reply.states) > keys:
        raise ProtocolError(f"{len(reply.states)} states are no answer for {keys} keys")
    return reply


def _units(states: Sequence[bytes]) -> float:
    return page_units(len(states), sum(map(len, states)))


def page_units(keys: int, size_bytes: int) -> float:
    """The units of the pacer for reading or storing so many keys, of this size together."""
    return max(keys / PAGE_KEYS_MAX, size_bytes / UNIT_BYTES)
