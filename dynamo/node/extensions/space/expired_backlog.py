"""Replaces expired values with tombstones while garbage collection is blocked.

Collection needs every node. A tombstone needs only the key's primaries (`evictor.py`), so the
expired values of other keys need not accumulate during an outage. A majority would not be enough,
because an absent primary may have acknowledged a touch with W=1.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Final

from dynamo.errors import DynamoError
from dynamo.node.extensions.space.evictor import Evictor
from dynamo.node.extensions.space.victims import VictimSelector
from dynamo.node.pacing import Pacer
from dynamo.node.part import Job, Part

log = logging.getLogger(__name__)

BLOCKED_S_MIN: Final = 180.0
"""Shorter outages, such as restarts, are left to the collector, which needs no writes."""

CHECK_S: Final = 20.0

PAUSE_FACTOR: Final = 20
"""The pause after a scan for expired values, as a multiple of the scan's duration."""

KEYS_AT_ONCE: Final = 16


class ExpiredBacklogReclaimer(Part):
    """Frees the space of expired values during an outage. It never evicts a live key."""

    def __init__(
        self,
        victims: VictimSelector,
        evictor: Evictor,
        pacer: Pacer,
        *,
        is_blocked: Callable[[], bool],
        has_expiring_keys: Callable[[], bool],
    ) -> None:
        self._victims = victims
        self._evictor = evictor
        self._pacer = pacer
        self._is_blocked = is_blocked
        self._has_expiring_keys = has_expiring_keys

    def jobs(self) -> Mapping[str, Job]:
        return {"expired backlog": self.reclaim_while_blocked}

    async def reclaim_while_blocked(self) -> None:
        """Sleep, and then reclaim expired values for as long as collection stays blocked."""
        await asyncio.sleep(CHECK_S)
        clock_s = asyncio.get_running_loop().time
        due_s, uses_ttls = clock_s() + BLOCKED_S_MIN, False
        while self._is_blocked():
            uses_ttls |= self._has_expiring_keys()  # hints may outlast the last local copy
            if uses_ttls and (began_s := clock_s()) >= due_s:
                try:
                    expired = await self._victims.choose_expired()
                    due_s = clock_s() + PAUSE_FACTOR * (clock_s() - began_s)
                    while expired and self._is_blocked():
                        batch, expired = expired[:KEYS_AT_ONCE], expired[KEYS_AT_ONCE:]
                        await self._evictor.replace_with_tombstones(batch, evicts_small=False)
                        await self._pacer.admit(len(batch))
                except DynamoError as error:
                    log.warning("failed to free disk space", extra={"reason": str(error)})
            await asyncio.sleep(CHECK_S)
