"""Reads the keys that support transactions, so that a dump has all writes of each one or none.

1. Before the first page, every node begins to record the keys on which it stores a lock.
2. The pages are read into a spool. A key that a page finds locked is *stale*.
3. The recorded keys are collected, and are stale too. Each stale key is read again, which
   supersedes its earlier record. It stays stale if it is locked.
4. Step 3 is repeated until no key is stale after a collection.
5. If transactions never pause, nodes hold new ones back for a second. That affects only progress.

Suppose that the dump has a transaction's write to key a. The transaction had locked key b before
that, and so before the last collection. It did not lock b after b's last read, or b would be stale.
That read found no lock, so the write to b had been applied. `../node/change_collector.py` checks
that absent nodes cannot have hidden the lock.

A flush removes a transaction's keys together, so the records from before a flush are dropped. The
chunks of a large collection never change, so they are fetched only once, after step 4.
"""

import asyncio
import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.ids import decode_key, generation_of, type_prefix, without_tag
from dynamo.errors import DynamoError, NotReady
from dynamo.features.dumps.commands.page_source import PageSource
from dynamo.features.dumps.commands.page_spool import PageSpool
from dynamo.features.dumps.rules.contents import DumpCursor, DumpPage, KeySelection, PartlyDumpedKey
from dynamo.features.dumps.rules.tracking import ChangesRequest, TrackingState
from dynamo.node.coverage.bulk_replica_client import PAGE_BYTES
from dynamo.node.transactions.hold import HOLD_GAP_S, HOLD_S_MAX

CATCH_UP_S_MIN: Final = 20.0
"""How long the last rounds may take, unless `--retry` is longer."""

COLLECT_EVERY_S: Final = 1.0
REREAD_KEYS: Final = 500

REREAD_BYTES_MAX: Final = 2**27
"""Reread states stay in memory up to this size, so that a busy key does not fill the spool."""

_LOCK_PAUSE_S: Final = 0.01
_ROUND_PAUSE_S: Final = 0.25
_END_S_MAX: Final = 2.0


class PartialTransactions(NotReady):
    """The dump could hold part of a transaction."""

    def __init__(self, reason: str, *, may_be_repeated: bool) -> None:
        super().__init__(
            f"the dump could hold part of a transaction: {reason}. To accept that, pass"
            " --best-effort."
        )
        self.reason = reason
        self.may_be_repeated = may_be_repeated


class DumpMustRestart(NotReady):
    """What has been written of the dump could hold part of a transaction."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"{reason}, so the dump could hold part of one; run the command again")
        self.reason = reason


class TrackedPass:
    """One pass over the keys of some bucket types. Its keys are encoded with their generations.

    Attributes:
        problem: with `best_effort`, why the result may hold part of a transaction.
    """

    def __init__(self, source: PageSource, bucket_types: Sequence[bytes], spool: PageSpool) -> None:
        self.problem = ""
        self._source = source
        self._spool = spool
        selection = source.request.selection
        if len(bucket_types) == 1 and not selection.bucket_type:
            selection = KeySelection(bucket_types[0])  # nodes then list no other keys
        self._request = replace(
            source.request, selection=selection, bucket_types=list(bucket_types), is_tracked=True
        )
        self._prefixes = tuple(map(type_prefix, bucket_types))
        self._clock_s = asyncio.get_running_loop().time
        self._state = TrackingState()
        self._collected_s = 0.0
        self._stale: set[bytes] = set()
        self._read_number = 0
        self._last_reads: dict[bytes, int] = {}  # for the keys that were read more than once
        self._rereads: dict[bytes, bytes] = {}  # states that are not spooled yet; b"" if absent
        self._reread_bytes = 0
        self._without_chunks: dict[bytes, PartlyDumpedKey] = {}
        self._generations: dict[bytes, tuple[int, int]] = {}  # of the flushed buckets

    async def run(self) -> None:
        """Fill the spool. Raises `PartialTransactions`."""
        await self._collect()
        try:
            async for page in self._source.read_pages(self._request, DumpCursor()):
                self._add(page)
                if self._clock_s() >= self._collected_s + COLLECT_EVERY_S:
                    await self._collect()
            await self._catch_up()
            self._spool_rereads()
        finally:
            with suppress(DynamoError, TimeoutError):  # the sessions also expire
                async with asyncio.timeout(_END_S_MAX):
                    await self._source.collect(self._changes_request(is_last=True))

    def current_pages(self) -> Iterator[DumpPage]:
        """The pages without superseded and flushed keys, and without generations."""
        for number, page in self._spool:
            kept = [self._is_current(key, number) for key in page.keys]
            pieces = [piece for piece in page.pieces if self._is_current(piece.key, number)]
            if any(kept) or pieces or page.may_lack or page.gaps:
                yield replace(page, pieces=pieces).only_keys(kept).without_generations()

    def _is_current(self, key: bytes, read_number: int) -> bool:
        if self._last_reads.get(key, 0) != read_number:
            return False
        if not self._generations:
            return True
        bucket, generation = generation_of(key)
        return bucket not in self._generations or self._generations[bucket][1] == generation

    async def _catch_up(self) -> None:
        """Steps 3 to 5."""
        clock_s = self._clock_s
        held_s = -math.inf
        until_s = previous_count = math.inf
        while True:
            await self._collect(verifies=True, holds=clock_s() < held_s + HOLD_S_MAX)
            if not self._stale and await self._fetch_chunks():
                return
            count = len(self._stale)
            if clock_s() >= until_s:
                name = b"/".join(decode_key(without_tag(min(self._stale))))
                self._give_up(
                    f"the key {name.decode(errors='backslashreplace')!r:.200} stays locked, or"
                    " transactions change it faster than it can be read; pause them, or raise"
                    " --retry",
                    may_be_repeated=False,
                )
                await self._fetch_chunks()
                return
            if count > previous_count / 2:  # further rounds would hardly be shorter
                until_s = min(until_s, clock_s() + max(self._source.retry_s, CATCH_UP_S_MIN))
                if clock_s() >= held_s + HOLD_S_MAX + HOLD_GAP_S + _ROUND_PAUSE_S:
                    held_s = clock_s()
                    await self._collect(holds=True)
                else:
                    is_held = clock_s() < held_s + HOLD_S_MAX
                    await asyncio.sleep(_LOCK_PAUSE_S if is_held else _ROUND_PAUSE_S)
            previous_count = count
            await self._reread_stale_keys(held_s + HOLD_S_MAX)

    async def _reread_stale_keys(self, held_until_s: float) -> None:
        unread = sorted(self._stale, reverse=True)
        while unread:
            asked = unread[: -REREAD_KEYS - 1 : -1]
            page = await self._source.reread(self._request, asked)
            read = [key for key in asked if key <= page.cursor.after]
            del unread[-len(read) :]
            self._stale.difference_update(read)
            self._add(page.only_keys([]))
            states = dict(zip(page.keys, page.states, strict=True))
            for key in read:
                state = states.get(key, b"")
                self._reread_bytes -= len(self._rereads.pop(key, b""))
                self._without_chunks.pop(key, None)
                if roots := state and root_chunk_ids_in_encoded(state):
                    self._without_chunks[key] = PartlyDumpedKey(key, state, roots)
                else:
                    self._rereads[key] = state
                    self._reread_bytes += len(state)
            if self._reread_bytes > REREAD_BYTES_MAX:
                self._spool_rereads()
            if self._clock_s() >= max(self._collected_s + COLLECT_EVERY_S, held_until_s):
                await self._collect()

    def _spool_rereads(self) -> None:
        self._read_number += 1
        self._last_reads |= dict.fromkeys(self._rereads, self._read_number)
        page = DumpPage([], [], DumpCursor())
        size_bytes = 0
        for key in filter(self._rereads.get, self._rereads):
            page.keys.append(key)
            page.states.append(self._rereads[key])
            size_bytes += len(self._rereads[key])
            if len(page.keys) >= REREAD_KEYS or size_bytes >= PAGE_BYTES:
                self._add(page)
                page = DumpPage([], [], DumpCursor())
                size_bytes = 0
        self._add(page)
        self._rereads.clear()
        self._reread_bytes = 0

    async def _fetch_chunks(self) -> bool:
        """Add the large collections that were read again. Returns False if one has changed."""
        if self._without_chunks:
            await self._collect(is_needed=False)  # ends the hold
        while self._without_chunks:
            key, unfinished = self._without_chunks.popitem()
            self._read_number += 1
            page = DumpPage([], [], DumpCursor(open=unfinished))
            while page.cursor.open:
                page = await self._source.reread(replace(self._request, cursor=page.cursor), [])
                self._add(page)
                if self._clock_s() >= self._collected_s + COLLECT_EVERY_S:
                    await self._collect(is_needed=False)
            if not page.keys:
                self._stale.add(key)
                return False
            self._last_reads[key] = self._read_number
        return True

    def _add(self, page: DumpPage) -> None:
        self._spool.append(self._read_number, page)
        self._stale.update(page.locked or ())
        if page.gaps is not UNSET and page.gaps.nodes not in self._state.gaps:
            self._state = replace(self._state, gaps=[*self._state.gaps, page.gaps.nodes])

    async def _collect(
        self, *, verifies: bool = False, holds: bool = False, is_needed: bool = True
    ) -> None:
        """Mark the keys that nodes have recorded as stale. Without `is_needed`, step 4 is over."""
        found = await self._source.collect(self._changes_request(verifies=verifies, holds=holds))
        self._state = found.state
        self._collected_s = self._clock_s()
        self._stale.update(key for key in found.keys if key.startswith(self._prefixes))
        for bucket, era, number in found.flushed:
            self._generations[bucket] = max(self._generations.get(bucket, (0, 0)), (era, number))
        has_other_keys = not all(key.startswith(self._prefixes) for key in found.keys)
        if (found.has_new_types or has_other_keys) and is_needed:
            reason = "transactions may have used a bucket type that is newer than the dump"
            if not self._request.best_effort:
                raise DumpMustRestart(reason)
            self.problem = self.problem or reason
        if found.problem and is_needed:
            self._give_up(found.problem, may_be_repeated=True)

    def _changes_request(self, **options: bool) -> ChangesRequest:
        request = self._request
        return ChangesRequest(
            origin=request.origin,
            selection=request.selection,
            state=self._state,
            bucket_types=None
            if self._source.header.selection.bucket_type
            else request.bucket_types,
            best_effort=request.best_effort,
            **options,
        )

    def _give_up(self, reason: str, *, may_be_repeated: bool) -> None:
        if not self._request.best_effort:
            raise PartialTransactions(reason, may_be_repeated=may_be_repeated)
        self.problem = self.problem or reason
