"""Drops the values that a delete hides, in keys that were written without their conflict policy.

Such a key, written by a release up to 0.5.0, reads as deleted only while its bucket has no siblings
(`core/objects/conflicts.py`). The scrubber's daily scan finds it, and marks the hidden values as
replaced. Repair spreads that, and the key then counts as deleted under every policy, and is
collected. No new dot is minted, so writes that this node has not seen are unaffected.
"""

from contextlib import suppress
from functools import partial

from dynamo.core.encoding.codec import decode_siblings, encode_siblings, has_one_sibling
from dynamo.core.ids import decode_key
from dynamo.core.objects.conflicts import context_of_hidden_values
from dynamo.errors import CodecError
from dynamo.node.calls import await_commit
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.storage.objects import ObjectStore


async def drop_hidden_values(
    view: ClusterView, time: ClusterTime, objects: ObjectStore, key: bytes, encoded: bytes | None
) -> None:
    """Mark a key's values as replaced if they have lost to a delete under last-write-wins.

    Raises the errors of `ObjectStore.merge`.
    """
    if not encoded or has_one_sibling(encoded):
        return
    with suppress(CodecError):  # reads report a malformed value
        state = decode_siblings(encoded)
        properties = view.properties.properties_of(decode_key(key)[:2])
        hidden = properties and context_of_hidden_values(
            state, properties.conflicts, time.majority_lower_bound_ms()
        )
        if hidden and objects.newest_state(key) == encoded:
            await await_commit(
                partial(objects.merge, key, encode_siblings(state.supersede(hidden)))
            )
