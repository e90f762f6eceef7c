"""Finds the keys below newly watched prefixes among the hints that this node already holds.

A watch's listing does not wait for hints, so it may be partial until they are delivered.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from dynamo.core.ids import without_tag
from dynamo.core.objects.dead_keys import death_ms
from dynamo.errors import Overloaded, StorageError
from dynamo.features.watches.rules.interests import Interest, InterestIndex
from dynamo.node.context import NodeContext
from dynamo.storage.hints.hint_format import HintRow
from dynamo.storage.hints.hints import HintStore

log = logging.getLogger(__name__)

ROWS_AT_ONCE: Final = 100
PAUSE_S: Final = 0.02
"""At most 5,000 hints are examined per second, however many prefixes are waiting."""


class HintSearch:
    """Makes one pass over the hints at a time, for all prefixes that were waiting at its start."""

    def __init__(
        self, ctx: NodeContext, hints: HintStore, on_found: Callable[[Interest, bytes], None]
    ) -> None:
        """`on_found` is called with a prefix and the encoded key of a hint that has a value."""
        self._tasks = ctx.tasks
        self._wall_ms = ctx.wall_ms
        self._hints = hints
        self._on_found = on_found
        self._waiting: dict[Interest, None] = {}
        self._is_running = False

    def request(self, prefix: Interest) -> None:
        """Search for the keys of a prefix in the next pass."""
        self._waiting[prefix] = None
        if not self._is_running:
            with suppress(Overloaded):  # the node is stopping
                self._tasks.spawn(self._run(), "search of hints for watched prefixes")
                self._is_running = True

    def discard(self, prefix: Interest) -> None:
        """Withdraw a request whose pass has not begun."""
        self._waiting.pop(prefix, None)

    async def _run(self) -> None:
        try:
            while self._waiting:
                prefixes = InterestIndex[Interest]()
                for prefix in self._waiting:
                    prefixes.add(prefix, prefix)
                self._waiting.clear()
                await self._search(prefixes)
        except StorageError as error:
            log.warning("failed to search hints for watches", extra={"reason": str(error)})
        finally:
            self._is_running = False

    async def _search(self, prefixes: InterestIndex[Interest]) -> None:
        last_sequence = self._hints.newest_sequence  # later hints are reported as they are stored
        oldest = self._hints.oldest_rows()
        while rows := await self._hints.steps.read_items(oldest, ROWS_AT_ONCE):
            for row in rows:
                matching = prefixes.matching(without_tag(row.key))
                if matching and await self._has_value(row):
                    for prefix in matching:
                        self._on_found(prefix, row.key)
            await asyncio.sleep(PAUSE_S)
            if rows[-1].sequence >= last_sequence:
                return

    async def _has_value(self, row: HintRow) -> bool:
        """Dead keys would count towards the prefix's limit for as long as their target is away."""
        state = await self._hints.fetch_summary(row.target, row.key)
        if state is None:
            return False
        dead_at_ms = death_ms(state)
        return dead_at_ms is None or dead_at_ms > self._wall_ms()
