"""Binds the contexts that clients get to their keys.

An actor counts its writes over all keys together (`Siblings.write`). So the context of one key
covers earlier writes of other keys, which its reader has never seen. A bound context carries a hash
of its key, and replaces nothing elsewhere. It is not refused there, because programs copy an object
with all its headers.

The hash is of the names alone. So a context stays valid through flushes and restores, and in other
regions: dots are never used twice, and it covers no later write of its key.
"""

from typing import Final

import mmh3
import msgspec

from dynamo.core.codec import KEY_HASH_BYTES, BoundContext, bind_context
from dynamo.core.features import Feature
from dynamo.core.ids import Key, encode_key
from dynamo.core.siblings import Context
from dynamo.node.node import Node

FOREIGN_CONTEXT: Final = "foreign-context: it is of another key, so it replaces and removes nothing"
"""The warning of such a write. Clients match on its first word."""

_LEVEL: Final = Feature.BOUND_CONTEXTS.level
_pack = msgspec.msgpack.encode


class Contexts:
    """Decides which contexts are bound."""

    def __init__(self, node: Node) -> None:
        self._view = node.view

    def binding(self, key: Key) -> bytes:
        """The hash for a key's contexts; b"" while a node that serves the key might refuse it."""
        regions = self._view.regions
        config = regions.region_config
        if self._view.level < _LEVEL or (
            config.prefixes
            and (share := config.share_of(encode_key(key)))
            and any(regions.levels.get(other, 0) < _LEVEL for other in config.others(share))
        ):
            return b""
        return mmh3.hash_bytes(_pack(key))[:KEY_HASH_BYTES]

    def bound(self, key: Key, encoded: bytes | None) -> bytes | None:
        """The encoded context of a report, as a read of the key would give it."""
        return encoded and bind_context(encoded, self.binding(key))


def is_foreign(context: Context | None, key: Key) -> bool:
    """Whether a client's context was read from another key."""
    return isinstance(context, BoundContext) and not mmh3.hash_bytes(_pack(key)).startswith(
        context.key_hash
    )


def covered_in(key: Key, context: Context) -> Context:
    """The dots of this key that a client's context covers."""
    if not isinstance(context, BoundContext):
        return context
    return {} if is_foreign(context, key) else context.unbound
