"""Copies a range of a partition in storage order, in large pages of keys with their states.

That takes a fraction of the work of listing keys and fetching them by name. A stream need not be
complete: it may leave out any key, because a comparison follows (`partition_copier.py`).

Unless the node is idle and its data in memory, a thread reads each page from the disk first. The
event loop then reads it from the page cache and sends it in the same iteration, as
`state_puller.py` requires. A record that fails its checksum is left out.
"""

import asyncio
from collections.abc import Iterable
from functools import partial
from itertools import compress
from typing import Final

from dynamo.core.ids import NodeId, bucket_and_type_prefixes
from dynamo.errors import DynamoError, ProtocolError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.streaming.copy_budget import (
    BUSY_PAGE_BYTES_MAX,
    PAGE_BYTES_MAX,
    PAGE_BYTES_MIN,
    CopyBudget,
)
from dynamo.node.streaming.primaries import is_primary_per_key
from dynamo.node.streaming.state_puller import StatePuller, state_cost_units
from dynamo.rpc.messages.anti_entropy import RangePage, ReadRange
from dynamo.rpc.messages.replicas import MISSING
from dynamo.storage.engine import KEY_BYTES_MAX
from dynamo.storage.objects import ObjectStore
from dynamo.storage.ranges import StorageKeyRange
from dynamo.storage.records import (
    PARTITION_BYTES,
    next_storage_key,
    partition_prefix,
    prefix_range_end,
    storage_key_of,
)

_KEY_BYTES: Final = 2048
"""Merging a small key costs about as much as this many bytes, so a page has 128 to 512 keys."""

_GAIN_MIN: Final = 1 / 16
"""A range is streamed if its missing keys outnumber its present ones by this share of the sample.

A smaller difference is probably chance.
"""


def range_to_stream(partition: int, sample: Iterable[tuple[bytes, bool]]) -> StorageKeyRange | None:
    """The range of storage keys to copy in bulk, estimated from a sample of a partition's keys.

    It is the range in which the keys missing here most outnumber those present; None if the lead is
    small. That is all of a new partition, or the rest of one whose bulk copy was interrupted.

    Args:
        partition: the partition to copy.
        sample: a random sample of its encoded keys, each with a flag for whether it is missing
            here.
    """
    prefix = partition_prefix(partition)
    rows = sorted((storage_key_of(prefix, key), is_lacking) for key, is_lacking in sample)
    stops = [*(storage_key for storage_key, _ in rows), prefix_range_end(prefix) or b""][1:]
    best = None
    best_gain = _GAIN_MIN * len(rows)
    start = prefix
    gain = 0
    for (storage_key, is_lacking), stop in zip(rows, stops, strict=True):
        gain += 1 if is_lacking else -1
        if gain < 0:
            start = next_storage_key(storage_key)
            gain = 0
        elif gain > best_gain:
            best = StorageKeyRange(start, stop)
            best_gain = gain
    return best


class RangeStreamer(Part):
    """Fetches ranges from peers, and serves their requests for ranges."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        objects: ObjectStore,
        puller: StatePuller,
        budget: CopyBudget,
    ) -> None:
        self._view = view
        self._objects = objects
        self._puller = puller
        self._budget = budget
        self._page_bytes_max = min(PAGE_BYTES_MAX, ctx.config.siblings_bytes_max // 2)
        self._asked_bytes = PAGE_BYTES_MIN  # doubles with each page that arrives
        self._needed_bytes = 0.0

    def handlers(self) -> Handlers:
        return {ReadRange: self._on_read}

    def _paced(self, partition: int, size_bytes: int, needed_bytes: float = 0.0) -> int:
        """Limit a page size to what the pacer allows at once, but not below `PAGE_BYTES_MIN`."""
        allowed_bytes = self._budget.page_bytes(partition, needed_bytes=needed_bytes)
        return max(min(size_bytes, allowed_bytes), PAGE_BYTES_MIN)

    # -- the source ------------------------------------------------------------------------------

    def _on_read(self, request: ReadRange, incoming: IncomingCall) -> None:
        start, stop = request.start[:KEY_BYTES_MAX], request.stop or None
        partition = int.from_bytes(start[:PARTITION_BYTES])
        asked_bytes = request.bytes_max
        limits = (
            max(self._paced(partition, asked_bytes), BUSY_PAGE_BYTES_MAX) // _KEY_BYTES,
            min(self._paced(partition, asked_bytes, asked_bytes), self._page_bytes_max),
        )

        def read() -> RangePage:
            return self._page(partition, *self._objects.read_range(start, stop, *limits))

        respond = partial(self._objects.steps.run_and_respond, read, incoming.respond)
        if self._budget.has_clients or self._objects.fetcher.is_fetch_needed:
            self._objects.prefetch_range(start, stop, *limits, respond)
        else:
            respond()

    def _page(
        self, partition: int, keys: list[bytes], states: list[bytes], rest: bytes
    ) -> RangePage:
        pause_ms = self._budget.charge_and_get_pause_ms(partition, state_cost_units(states))
        if states and len(states[-1]) > self._page_bytes_max:
            states[-1] = MISSING  # too large for a page; the receiver fetches it separately
        return RangePage(keys, states, rest, pause_ms)

    # -- the receiver ----------------------------------------------------------------------------

    async def fetch_page(
        self, source: NodeId, key_range: StorageKeyRange
    ) -> tuple[int, StorageKeyRange | None]:
        """Fetch the first page of a range of keys from `source`, and store it durably.

        Returns the number of keys stored, and the rest of the range; None if nothing is left.

        Raises:
            DynamoError: the source or the disk failed.
        """
        partition = int.from_bytes(key_range.start[:PARTITION_BYTES])
        link_bytes = self._puller.pipeline.page_bytes(source, self._asked_bytes)
        size_bytes = self._paced(partition, link_bytes, self._needed_bytes)
        request = ReadRange(*key_range, size_bytes, self._view.ring.epoch)
        clock_s = asyncio.get_running_loop().time
        began_s = clock_s()
        pace = self._budget.transfer_kind_of(partition)
        own: list[tuple[bytes, bytes]] = []

        def states_in(page: RangePage) -> list[tuple[bytes, bytes]]:
            self._truncate_at_second_large_object(page, partition)
            own[:] = self._own_states(page)
            return own

        try:
            page = await self._puller.ask_and_merge(source, request, states_in, pace)
        except DynamoError:
            self._asked_bytes = PAGE_BYTES_MIN
            raise
        self._asked_bytes = min(2 * self._asked_bytes, PAGE_BYTES_MAX)
        if page.rest:
            # To keep the minimum rate, ask for larger pages, but at most twice this one's size.
            # Small keys gain nothing from that: their time goes into merging, not round trips.
            needed_bytes = self._budget.min_rate_page_bytes(clock_s() - began_s)
            self._needed_bytes = min(needed_bytes, 2 * sum(map(len, page.states)))
        states = [state for _, state in own]
        rest = page.rest
        if last := page.keys[-1:]:
            if not all(
                is_primary_per_key(self._view, last)
            ):  # skip the rest of a bucket not held here
                bucket = key_range.start[:PARTITION_BYTES] + bucket_and_type_prefixes(last[0])[0]
                rest = rest and max(rest, prefix_range_end(bucket) or b"")
            elif page.states[-1] == MISSING:
                states.append(await self._puller.pull_large(source, last[0], pace))
        await self._budget.charge_page_and_pause(partition, state_cost_units(states), page.pause_ms)
        # A damaged storage key at the source may point backwards. The stream then ends, and the
        # comparison that follows fetches the remaining keys.
        return len(states), StorageKeyRange(
            rest, key_range.stop
        ) if rest > key_range.start else None

    def _truncate_at_second_large_object(self, page: RangePage, partition: int) -> None:
        """A merge reads the local copies, so leave further large ones to the next page."""
        large = self._objects.large.among(page.keys)
        if len(large) > 1:
            end = sorted(map(page.keys.index, large))[1]
            page.rest = storage_key_of(partition_prefix(partition), page.keys[end])
            del page.keys[end:], page.states[end:]

    def _own_states(self, page: RangePage) -> list[tuple[bytes, bytes]]:
        if len(page.keys) != len(page.states):
            raise ProtocolError("invalid reply: expected a page of keys with one state per key")
        rows = compress(
            zip(page.keys, page.states, strict=True), is_primary_per_key(self._view, page.keys)
        )
        return [row for row in rows if row[1] != MISSING]
