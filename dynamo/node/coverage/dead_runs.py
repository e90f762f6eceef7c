"""Reads ahead from a deleted or expired key, and records the run of dead keys that it begins.

Reading the keys in bulk costs a fraction of examining each as a candidate of a query.
`storage/dead_spans.py` keeps the result.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Final

from dynamo.core.objects.dead_keys import death_ms
from dynamo.core.queries.query import RangeQuery
from dynamo.core.queries.rows import KEYS, key_name_in_row
from dynamo.errors import NotReady
from dynamo.storage.dead_spans import DeadSpans
from dynamo.storage.engine import KEY_BYTES_MAX, Engine
from dynamo.storage.objects import ObjectStore
from dynamo.storage.records import PARTITION_BYTES, next_storage_key, prefix_range_end
from dynamo.storage.secondary_index import field_prefix

RUN_KEYS_MAX: Final = 64

_FIRST_BATCH_KEYS: Final = 8
"""A run begins with a small batch, because most dead keys are followed by a live one."""


class DeadRunRecorder:
    """Records runs of dead keys for one page of a query.

    Attributes:
        read_keys, read_bytes: the number and the total size of the states that were read.
    """

    def __init__(
        self,
        engine: Engine,
        objects: ObjectStore,
        spans: DeadSpans,
        query: RangeQuery,
        now_ms: Callable[[], int],
    ) -> None:
        self.read_keys = self.read_bytes = 0
        self._engine = engine
        self._objects = objects
        self._spans = spans
        self._query = query
        self._now_ms = now_ms

    def record_from(self, storage_key: bytes) -> None:
        """Record the dead keys from this one on, within its index, or its partition and bucket."""
        query = self._query
        reverse = query.reverse
        if query.field == KEYS:
            prefix = storage_key[:PARTITION_BYTES] + query.bucket
        else:
            prefix = field_prefix(query.bucket, query.field, query.group)
        start = prefix if reverse else storage_key
        stop = next_storage_key(storage_key) if reverse else prefix_range_end(prefix)
        listed = self._engine.keys(self._spans.table, start, stop, RUN_KEYS_MAX, reverse=reverse)
        if listed[:1] != [storage_key] or listed != query.in_order(listed):
            return  # a storage key is corrupt
        deaths_ms = self._leading_deaths_ms(listed[:_FIRST_BATCH_KEYS], len(prefix))
        if len(deaths_ms) == _FIRST_BATCH_KEYS:
            deaths_ms += self._leading_deaths_ms(listed[_FIRST_BATCH_KEYS:], len(prefix))
        if deaths_ms:
            first, last = sorted([storage_key, listed[len(deaths_ms) - 1]])
            self._spans.add(first, last, max(deaths_ms))

    def _leading_deaths_ms(self, storage_keys: Sequence[bytes], row_at: int) -> list[int]:
        """The `death_ms` of each row's object, up to the first one that is not certainly dead."""
        query = self._query
        keys = []
        for storage_key in storage_keys:
            key = query.bucket + key_name_in_row(query.field, storage_key[row_at:])
            if len(storage_key) == KEY_BYTES_MAX or key in self._objects.unverified.keys:
                break
            keys.append(key)
        deaths_ms = self._read_while_dead(list(dict.fromkeys(keys)))
        return [deaths_ms[key] for key in takewhile(deaths_ms.__contains__, keys)]

    def _read_while_dead(self, keys: Sequence[bytes]) -> dict[bytes, int]:
        states: Iterable[bytes | None] | None = self._objects.try_get_states_in_bulk(keys)
        if states is None:
            states = map(self._objects.summary, keys)
        deaths_ms = {}
        with suppress(NotReady):
            for key, state in zip(keys, states, strict=True):
                self.read_keys += 1
                self.read_bytes += len(state or b"")
                at_ms = death_ms(state) if state else None
                if at_ms is None or (at_ms and at_ms > self._now_ms()):
                    break
                deaths_ms[key] = at_ms
        return deaths_ms
