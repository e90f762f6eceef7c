"""Applies updates in each encoding, including encoding 2, which the product only reads."""

import math

from dynamo.core.datatypes import updates
from dynamo.core.datatypes.content import Claim, Kind, Text
from dynamo.core.datatypes.join import datatype_versions_of, decoded_siblings_of
from dynamo.core.datatypes.versions import encode_version
from dynamo.core.encoding.codec import encode_value


def apply_update(before, actor, minted_count, update, context, bytes_max):
    """Like `state_after_update`, but `context.encoding` may also be 2."""
    if context.encoding > 2 or any(version.encoding > 2 for version in _versions_of(before)):
        context = context._replace(encoding=max(context.encoding, 3))
        return updates.state_after_update(before, actor, minted_count, update, context, bytes_max)
    context = context._replace(encoding=3, settled_ms=math.inf)  # keeps no expired incarnations
    after = updates.state_after_update(before, actor, minted_count, update, context, bytes_max)
    if after.state is before:
        return after
    [version] = _versions_of(after.state)
    for content in version.incarnations:
        if content.kind is Kind.ZSET:  # encoding 2 has no sorted sets
            return after
        content.named_by = None
        for node in (content.root, *content.root.descendants()):
            node.entries = type(node.entries)(map(_without_claim, node.entries))
    value = encode_value(encode_version(version._replace(encoding=2), context.now_ms))
    return after._replace(state=before.write(actor, value, before.version_vector(), minted_count))


def _versions_of(state):
    return datatype_versions_of(decoded_siblings_of(state), None)


def _without_claim(entry):
    if type(entry) is not Claim:
        return entry
    return Text(entry.actor, entry.counter, entry.time_ms, entry.text)
