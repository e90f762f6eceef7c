"""A bound on concurrent reads of large values.

A read holds its value until the other replicas have answered, and blocks the event loop for 0.1 s
at 50 MiB. Dozens at once would delay all other requests and hold all those values in memory. The
size of a value is known only after it was read or stored once, so keys of large values are
remembered.
"""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from dynamo.core.ids import Key
from dynamo.errors import Overloaded

VALUE_BYTES: Final = 2**20
"""A longer value is large."""

AT_ONCE_MAX: Final = 2
WAIT_S_MAX: Final = 5.0
_KEYS_MAX: Final = 4096


class LargeReads:
    """Remembers the keys of large values, and limits the reads of them."""

    def __init__(self) -> None:
        self._keys: OrderedDict[Key, None] = OrderedDict()
        self._turns = asyncio.Semaphore(AT_ONCE_MAX)

    def expects(self, key: Key) -> bool:
        """Whether the value of a key was large when it was last read or stored here."""
        return bool(self._keys) and key in self._keys

    def note(self, key: Key) -> None:
        """Remember that the value of a key is large; the key noted longest ago may be dropped."""
        self._keys[key] = None
        self._keys.move_to_end(key)
        if len(self._keys) > _KEYS_MAX:
            self._keys.popitem(last=False)

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait until fewer than `AT_ONCE_MAX` large values are being read.

        Raises:
            Overloaded: not within `WAIT_S_MAX`.
        """
        try:
            async with asyncio.timeout(WAIT_S_MAX):
                await self._turns.acquire()
        except TimeoutError:
            raise Overloaded("too many large values are being read") from None
        try:
            yield
        finally:
            self._turns.release()
