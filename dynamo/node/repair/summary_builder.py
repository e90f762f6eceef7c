"""Rebuilds the missing and outdated summaries of large objects (`storage/large_objects.py`).

The scrubber does the same, but takes a day. Until an object has a summary, every listing reads it.
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from dynamo.errors import DynamoError
from dynamo.node.part import Job, Part
from dynamo.storage.objects import ObjectStore

log = logging.getLogger(__name__)

BYTES_PER_S_MAX: Final = 32 * 2**20
FETCH_S_MAX: Final = 60.0


class SummaryBuilder(Part):
    """Reads large objects in a thread, one at a time, and stores their summaries."""

    def __init__(self, objects: ObjectStore) -> None:
        self._objects = objects
        self._is_needed = asyncio.Event()
        self._is_needed.set()
        objects.large.on_rebuild_needed = self._is_needed.set

    def jobs(self) -> Mapping[str, Job]:
        return {"summaries": self.rebuild_when_needed}

    async def rebuild_when_needed(self) -> None:
        """Wait until summaries are found missing or outdated, and rebuild them."""
        await self._is_needed.wait()
        self._is_needed.clear()
        keys = self._objects.large.keys_to_rebuild
        while keys:
            key, _ = keys.popitem()
            read_bytes = 0
            try:
                read_bytes = await self._rebuild(key)
            except DynamoError as error:  # the next listing or scrub finds the key again
                log.warning("failed to summarize a large object", extra={"reason": str(error)})
            await asyncio.sleep(read_bytes / BYTES_PER_S_MAX)

    async def _rebuild(self, key: bytes) -> int:
        """Rebuild one summary if that is still necessary. Returns the number of bytes read."""
        objects = self._objects
        if await objects.steps.run(objects.large.is_up_to_date, key):
            return 0
        until_s = asyncio.get_running_loop().time() + FETCH_S_MAX
        if not await objects.fetcher.fetch_for_write([key], until_s):
            return 0
        state = await objects.steps.run(objects.get_and_repair_summary, key)
        return len(state or b"")
