"""Answers a query within one group from the hints that this node holds for a primary.

Every row is `UNSURE`, so the coordinator reads its key. A deleted key therefore has a row too.
Hints have no secondary index, so an index query reads all hints of the group.
"""

import asyncio

from dynamo.core.ids import NodeId
from dynamo.core.queries.query import RangeQuery, boundary_between
from dynamo.core.queries.rows import KEYS, stored_term_prefixes
from dynamo.rpc.messages.coverage import ROWS_BYTES_MAX, UNSURE, GroupRowsPage
from dynamo.storage.candidates import storage_key_bounds
from dynamo.storage.hints.hint_format import hint_prefix
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.records import CUT_BYTES, next_storage_key


async def find_hinted_rows(
    hints: HintStore, target: NodeId, partition: int, query: RangeQuery, limit: int
) -> GroupRowsPage:
    """The query's first `limit` rows. Raises `StorageError` if the disk cannot be read."""
    names = query
    if query.field != KEYS:
        names = RangeQuery(query.bucket).in_group(query.group[-1:], query.group[:-1])
    prefix = hint_prefix(target, partition)
    start, stop = storage_key_bounds(names, prefix + query.bucket, CUT_BYTES)
    rows: list[bytes] = []
    while start < stop:
        storage_keys, keys = await hints.steps.run(
            hints.keys_between, prefix, start, stop, limit + 1, query.reverse
        )
        for key in keys:
            name = key.removeprefix(query.bucket)
            if name == key:
                continue
            terms = {b""}
            if query.field != KEYS:
                state = await hints.fetch_summary(target, key)
                terms = set(stored_term_prefixes(query.field, state)) if state else set()
            rows += filter(query.contains_row, (term + name for term in terms))
        rows = query.in_order(set(rows))[: limit + 1]
        if len(storage_keys) <= limit:
            break
        last = storage_keys[-1]
        # Truncated storage keys are not in the order of their names.
        if query.field == KEYS and len(rows) > limit and len(last) < CUT_BYTES:
            break
        if not start <= last < stop:
            break  # a storage key is corrupt
        start, stop = (start, last) if query.reverse else (next_storage_key(last), stop)
        await asyncio.sleep(0)
    count = min(limit, max(1, ROWS_BYTES_MAX // max(map(len, rows), default=1)))
    until = boundary_between(rows[count - 1], rows[count]) if len(rows) > count else b""
    return GroupRowsPage(rows[:count], [UNSURE] * len(rows[:count]), until, [])
