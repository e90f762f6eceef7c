"""Locks a key against other ordered updates while a RENAME copies it (`api/renames.py`).

Without this lock (a *hold*), a busy key would always have changed before the RENAME could delete
it. A hold expires with the coordinator's Paxos term or after `HOLD_S_MAX`. The RENAME then detects
any change by checking the key's version.
"""

import asyncio
from typing import Final, NamedTuple

from dynamo.core.versioning.stamps import term_of

HOLD_S_MAX: Final = 1.0


class _Hold(NamedTuple):
    holder: int
    stamp: bytes
    timer: asyncio.TimerHandle


class RenameLocks:
    """The encoded keys that RENAMEs have locked in one Paxos term. `holder` identifies a RENAME."""

    def __init__(self) -> None:
        self.by_key: dict[bytes, _Hold] = {}

    def acquire(self, key: bytes, holder: int, stamp: bytes) -> None:
        """Lock a key that no other RENAME has locked. `stamp` is the locking update's stamp."""
        self.release(key, holder)
        timer = asyncio.get_running_loop().call_later(HOLD_S_MAX, self.release, key, holder)
        self.by_key[key] = _Hold(holder, stamp, timer)

    def release(self, key: bytes, holder: int) -> None:
        """Unlock the key, if `holder` has locked it."""
        if key in self.by_key and self.by_key[key].holder == holder:
            self.by_key.pop(key).timer.cancel()

    def is_overwritten(self, key: bytes, base: bytes) -> bool:
        """Whether a plain SET has overwritten a key since a RENAME locked it.

        `base` is the highest ordering stamp that the current update has read.
        """
        return key in self.by_key and base > self.by_key[key].stamp and not term_of(base)
