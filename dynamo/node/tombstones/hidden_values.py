"""Drops the values that a delete hides, in keys that were written without their conflict policy.

Such a key, written by a release up to 0.5.0, reads as deleted only while its bucket has no siblings
(`core/objects/conflicts.py`). Its hidden values are therefore marked as replaced. Repair spreads
that, and the key then counts as deleted under every policy, and is collected. No new dot is minted,
so writes that this node has not seen are unaffected.

The conversion of such data (`old_data.py`) requests a sweep of all keys, which the node completes
before it talks to peers or clients, and so before it can learn of a new policy. The scrubber's
daily scan finds the keys whose value and delete meet later.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from dynamo.core.encoding.codec import decode_siblings, encode_siblings, has_one_sibling
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.ids import decode_key
from dynamo.core.objects.conflicts import context_of_hidden_values
from dynamo.errors import CodecError, Overloaded, StorageError
from dynamo.node.calls import await_commit
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.storage.engine import DeleteRow, Engine, PutRow
from dynamo.storage.objects import ObjectStore
from dynamo.storage.tables import Table

log = logging.getLogger(__name__)

POLICIES_RECORDED_LEVEL: Final = 6
"""Every release that can run this feature level records the conflict policy of its writes."""

SWEEP_REQUEST: Final = PutRow(Table.META, b"sweep hidden values", b"1")
"""The row that exists until the sweep is complete."""

_KEYS_AT_ONCE: Final = 256


async def drop_hidden_values(
    view: ClusterView,
    now_ms: Callable[[], int],
    objects: ObjectStore,
    key: bytes,
    encoded: bytes | None,
) -> None:
    """Mark a key's values as replaced if they have lost to one that is dead at `now_ms`.

    Raises the errors of `ObjectStore.merge`.
    """
    if not encoded or has_one_sibling(encoded):
        return
    with suppress(CodecError):  # reads report a malformed value
        state = decode_siblings(encoded)
        properties = view.properties.properties_of(decode_key(key)[:2])
        hidden = properties and context_of_hidden_values(state, properties.conflicts, now_ms())
        if hidden and objects.newest_state(key) == encoded:
            await await_commit(
                partial(objects.merge, key, encode_siblings(state.supersede(hidden)))
            )


async def sweep_hidden_values(view: ClusterView, engine: Engine, objects: ObjectStore) -> None:
    """If a sweep was requested, drop all values that have lost to a delete or an expiring value.

    A full or failing disk does not prevent the start, but postpones the sweep to the next one.
    """
    try:
        if engine.get(Table.META, SWEEP_REQUEST.key) is None:
            return
        log.info("checking all keys for values that a delete hides")
        for partition in range(view.ring.partitions):
            await _sweep_partition(view, objects, partition)
        await await_commit(partial(engine.commit, [DeleteRow(Table.META, SWEEP_REQUEST.key)]))
    except (StorageError, Overloaded) as error:
        log.warning(
            "failed to drop the values that deletes hide; check the disk and restart the node"
            " before you enable allow_mult on an existing bucket",
            extra={"reason": str(error)},
        )


async def _sweep_partition(view: ClusterView, objects: ObjectStore, partition: int) -> None:
    after = b""
    while storage_keys := objects.storage_keys(partition, after, _KEYS_AT_ONCE):
        for key in objects.keys_at(storage_keys):
            await drop_hidden_values(view, lambda: NEVER_MS - 1, objects, key, objects.get(key))
        after = storage_keys[-1]
        await asyncio.sleep(0)  # let a signal stop the node
