"""Binds each causal context that a client gets to the key that it was read from.

An actor has one counter for its writes of all keys (`Siblings.write`). So the context of one key
also covers earlier writes of other keys, which its reader has never seen. A *bound* context carries
a hash of its key, and a write of another key is rejected: without the context, it would not replace
or remove what its client expects.

The hash covers only the names of bucket type, bucket and key. So a context stays valid through
FLUSHDB and restores, and in other regions: dots are never used twice, so it covers no later write
of its key.
"""

from typing import Final

import mmh3
import msgspec

from dynamo.core.encoding.codec import KEY_HASH_BYTES, BoundContext, bind_context_to_key
from dynamo.core.ids import Key
from dynamo.core.versioning.siblings import Context
from dynamo.errors import BadRequest

_FOREIGN_CONTEXT: Final = (
    "the context was read from a different key: read this key and send its context, or omit the"
    " context to copy a value"
)

_pack = msgspec.msgpack.encode


def key_hash_for(key: Key) -> bytes:
    """The hash of `key` to add to its causal contexts, which ties them to that key."""
    return mmh3.hash_bytes(_pack(key))[:KEY_HASH_BYTES]


def bind_to_key(key: Key, encoded: bytes | None) -> bytes | None:
    """Return a report's encoded context with the hash of `key` added, as a read adds it."""
    return encoded and bind_context_to_key(encoded, key_hash_for(key))


def context_for_key(key: Key, context: Context) -> Context:
    """The dots of `key` that a client's context covers.

    Raises:
        BadRequest: the context was read from another key.
    """
    if not isinstance(context, BoundContext):
        return context
    if not mmh3.hash_bytes(_pack(key)).startswith(context.key_hash):
        raise BadRequest(_FOREIGN_CONTEXT)
    return context.unbound
