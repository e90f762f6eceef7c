"""Binds each causal context that a client gets to the key that it was read from.

An actor has one counter for its writes of all keys (`Siblings.write`). So the context of one key
also covers earlier writes of other keys, which its reader has never seen. A *bound* context carries
a hash of its key, and replaces nothing in a write of another key. Such a write is not refused,
because applications copy an object with all its headers.

The hash covers only the names of bucket type, bucket and key. So a context stays valid through
FLUSHDB and restores, and in other regions: dots are never used twice, so it covers no later write
of its key.
"""

from typing import Final

import mmh3
import msgspec

from dynamo.core.cluster.features import Feature
from dynamo.core.encoding.codec import KEY_HASH_BYTES, BoundContext, bind_context_to_key
from dynamo.core.ids import Key, encode_key
from dynamo.core.support.warning_codes import WarningCode
from dynamo.core.versioning.siblings import Context
from dynamo.node.node import Node

FOREIGN_CONTEXT: Final = (
    f"{WarningCode.FOREIGN_CONTEXT}: the context belongs to a different key, so no values are"
    " replaced or removed"
)
"""The warning for a write with another key's context. Clients match on its code."""

_BINDING_FEATURE_LEVEL: Final = Feature.BOUND_CONTEXTS.level
_pack = msgspec.msgpack.encode


class ContextBinder:
    """Adds a hash of its key to a causal context, so that it replaces nothing in other keys.

    It does so only if the feature level of all nodes involved allows it.
    """

    def __init__(self, node: Node) -> None:
        self._view = node.view

    def key_hash_to_bind(self, key: Key) -> bytes:
        """The hash of `key` to add to its causal contexts, which ties them to that key.

        Returns b"" while some node, here or in a region that shares the key, may not accept such
        contexts.
        """
        regions = self._view.regions
        config = regions.region_config
        if self._view.level < _BINDING_FEATURE_LEVEL or (
            config.prefixes
            and (share := config.share_of(encode_key(key)))
            and any(
                regions.levels.get(other, 0) < _BINDING_FEATURE_LEVEL
                for other in config.other_regions_of(share)
            )
        ):
            return b""
        return mmh3.hash_bytes(_pack(key))[:KEY_HASH_BYTES]

    def bind_to_key(self, key: Key, encoded: bytes | None) -> bytes | None:
        """Return a report's encoded context with the hash of `key` added, as a read adds it."""
        return encoded and bind_context_to_key(encoded, self.key_hash_to_bind(key))


def is_context_of_other_key(context: Context | None, key: Key) -> bool:
    """Whether a client's context was read from another key."""
    return isinstance(context, BoundContext) and not mmh3.hash_bytes(_pack(key)).startswith(
        context.key_hash
    )


def context_for_key(key: Key, context: Context) -> Context:
    """The dots of `key` that a client's context covers; none if it is another key's context."""
    if not isinstance(context, BoundContext):
        return context
    return {} if is_context_of_other_key(context, key) else context.unbound
