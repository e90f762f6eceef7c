"""Coordinates many writes of a client with one commit here, and without a task for each.

A page takes the writes that this node coordinates from its own copies. Each is a `Write` as any
other, with its own tally, stand-ins and hints; `peers/put_batches.py` joins their messages. If the
page cannot begin, nothing was stored, and each write is left to be made alone, with its own error.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from dynamo.core.siblings import Heads
from dynamo.errors import DynamoError
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.writes.client_write import ClientWrite
from dynamo.node.requests.writes.version_generator import VersionGenerator
from dynamo.node.requests.writes.write import Write
from dynamo.node.requests.writes.writer import Writer

PAGE_KEYS_MAX: Final = 256
"""So many keys take the event loop for about 10 ms."""

_VALUE_BYTES_MAX: Final = 16 * 2**10
"""Larger values gain nothing from a page, and would make its commit large."""

Finish = Callable[[ClientWrite], Awaitable[object]]
"""Takes a write to its end. Raises as `Coordinator.put`."""


class WritePages:
    """Begins pages of writes."""

    def __init__(
        self, env: Environment, writer: Writer, versions: VersionGenerator, replica: Replica
    ) -> None:
        self._env = env
        self._writer = writer
        self._versions = versions
        self._replica = replica

    async def write(self, puts: Sequence[ClientWrite], until_s: float) -> list[Finish | None]:
        """Make the writes that can share a page. None for each that has met its quorum."""
        env, writer, fetcher = self._env, self._writer, self._replica.fetcher
        await fetcher.for_page((put.key for put in puts), until_s)
        left: list[Finish | None] = [writer.write] * len(puts)
        if env.loop.time() >= until_s:
            return left
        sends_until_s = env.loop.time() + env.stragglers_s_max
        bytes_max = min(_VALUE_BYTES_MAX, writer.state_bytes_max)
        own = [
            (at, put, route)
            for at, put in enumerate(puts)
            if (route := writer.route_of(put)).is_coordinator(env.me)
            and len(put.value) <= bytes_max
            and not isinstance(put.context, Heads)
            and not fetcher.would_wait(put.key)
        ]
        if not own:
            return left
        try:
            writes = [writer.attempt(put, route, sends_until_s) for _, put, route in own]
            states = self._versions.change_own_copies(
                [(put.key, partial(self._versions.state_after, put)) for _, put, _ in own],
                partial(self._stored, writes),
            )
        except DynamoError:
            return left
        if states is None:
            return left
        del own[len(states) :], writes[len(states) :]
        for write, state in zip(writes, states, strict=True):
            write.start(state, stored_by=env.me)
        await _until_done(writes, until_s)
        for (at, _, route), write, state in zip(own, writes, states, strict=True):
            left[at] = None
            if write.done.exception() is not None:
                left[at] = partial(
                    writer.until_met,
                    route=route,
                    sends_until_s=sends_until_s,
                    write=write,
                    state=state,
                )
        return left

    def _stored(self, writes: list[Write], error: DynamoError | None) -> None:
        me, outcome = self._env.me, self._replica.outcome(error)
        for write in writes:
            write.on_reply(me, outcome)


async def _until_done(writes: list[Write], until_s: float) -> None:
    """Wait until each write has met its quorum or failed."""

    def expire() -> None:
        for write in writes:
            write.expire()

    timer = asyncio.get_running_loop().call_at(until_s, expire)
    try:
        for write in writes:
            if not write.done.done():
                with suppress(DynamoError):
                    await write.done
    except asyncio.CancelledError:
        for write in writes:
            write.done.cancel()
        raise
    finally:
        timer.cancel()
