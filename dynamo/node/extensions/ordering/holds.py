"""Lets the other ordered updates of a key wait while a RENAME copies it (`api/renames.py`).

Without this, a busy key would always have changed before it could be deleted. A hold ends with its
term or after `HOLD_S_MAX`, and the RENAME then finds any change by the key's version.
"""

import asyncio
from typing import Final, NamedTuple

from dynamo.core.stamps import term_of

HOLD_S_MAX: Final = 1.0


class _Hold(NamedTuple):
    holder: int
    stamp: bytes
    timer: asyncio.TimerHandle


class Holds:
    """The held keys of one term. Keys are encoded, and `holder` is that of `Hold`."""

    def __init__(self) -> None:
        self.by_key: dict[bytes, _Hold] = {}

    def take(self, key: bytes, holder: int, stamp: bytes) -> None:
        """Hold a key that no other holder has, from the update with this stamp on."""
        self.release(key, holder)
        timer = asyncio.get_running_loop().call_later(HOLD_S_MAX, self.release, key, holder)
        self.by_key[key] = _Hold(holder, stamp, timer)

    def release(self, key: bytes, holder: int) -> None:
        """End this holder's hold, if it has one."""
        if key in self.by_key and self.by_key[key].holder == holder:
            self.by_key.pop(key).timer.cancel()

    def is_overwritten(self, key: bytes, base: bytes) -> bool:
        """Whether `base` is the stamp of a plain SET that has replaced a value still held."""
        return key in self.by_key and base > self.by_key[key].stamp and not term_of(base)
