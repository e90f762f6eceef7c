"""Measures what a request costs a node in this process, the same on every machine.

Memory is the peak that `tracemalloc` sees. Work is the number of function calls, of Python and of
C, in the longest turn of the loop.
"""

import asyncio
import sys
import tracemalloc
from itertools import repeat
from operator import length_hint
from typing import NamedTuple

_PIECE_BYTES = 2**16
_SYNCED = b'{"synced":'
"""A watch never ends, so it is measured until it has sent the current keys."""


class Cost(NamedTuple):
    """Of one request. `answer` is the beginning of what came back."""

    memory_bytes: int
    turn_calls: int
    answer: bytes


async def exchange(port, request, end=None):
    """Send bytes, and drop the answer up to `end` or a close. Returns its beginning."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    first = last = b""
    try:
        while piece := await reader.read(_PIECE_BYTES):
            first, last = first or piece[:200], (last + piece)[-200:]
            if (end and last.endswith(end)) or _SYNCED in piece or _SYNCED in last:
                break
    except ConnectionError:
        pass
    finally:
        writer.transport.abort()
    assert not end or last.endswith(end), "the answer was cut short, so it was not measured"
    return first


async def cost_of(answered):
    """The cost of awaiting an `exchange`."""
    loop, most = asyncio.get_running_loop(), 0
    # Counts without making an `int` for each call, which `tracemalloc` would be slow to trace.
    countdown = repeat(None, sys.maxsize)

    def count(_frame, event, _argument):
        if event in {"call", "c_call"}:
            next(countdown)

    def most_calls():
        return max(most, sys.maxsize - length_hint(countdown))

    def end_turn():
        nonlocal countdown, most, next_turn
        most, countdown = most_calls(), repeat(None, sys.maxsize)
        next_turn = loop.call_soon(end_turn)

    next_turn = loop.call_soon(end_turn)
    tracemalloc.start()
    sys.setprofile(count)
    try:
        answer = await answered
        return Cost(tracemalloc.get_traced_memory()[1], most_calls(), answer)
    finally:
        sys.setprofile(None)
        tracemalloc.stop()
        next_turn.cancel()
