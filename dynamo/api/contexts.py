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

from dynamo.core.encoding.codec import (
    KEY_HASH_BYTES,
    BoundContext,
    bind_context_to_key,
    encode_context,
)
from dynamo.core.ids import Key
from dynamo.core.versioning.siblings import Context
from dynamo.errors import BadRequest

_FOREIGN_CONTEXT: Final = (
    "the context was read from a different key: read this key and send its context, or omit the"
    " context to copy a value"
)
_ONE_SIBLING: Final = (
    "the context was read with only one of the key's siblings, and cannot replace that one alone:"
    " read the key without vtag, merge all siblings, and send the context of that response"
)
_ONE_SIBLING_SEED: Final = 1

_pack = msgspec.msgpack.encode


def key_hash_for(key: Key) -> bytes:
    """The hash of `key` to add to its causal contexts, which ties them to that key."""
    return mmh3.hash_bytes(_pack(key))[:KEY_HASH_BYTES]


def bind_to_key(key: Key, encoded: bytes | None) -> bytes | None:
    """Return a report's encoded context with the hash of `key` added, as a read adds it."""
    return encoded and bind_context_to_key(encoded, key_hash_for(key))


def context_of_one_sibling(key: Key) -> bytes:
    """The encoded context for a read that shows only one of a key's siblings. Writes reject it.

    A context that covers a dot also covers its actor's earlier dots, so it could discard siblings
    that the read did not show. Without any context, the client's write would be an overwrite.
    """
    return bind_context_to_key(encode_context({}), _one_sibling_hash(key))


def _one_sibling_hash(key: Key) -> bytes:
    return mmh3.hash_bytes(_pack(key), _ONE_SIBLING_SEED)[:KEY_HASH_BYTES]


def context_for_key(key: Key, context: Context) -> Context:
    """The dots of `key` that a client's context covers.

    Raises:
        BadRequest: the context was read from another key, or with only one sibling.
    """
    if not isinstance(context, BoundContext):
        return context
    if not mmh3.hash_bytes(_pack(key)).startswith(context.key_hash):
        is_of_one_sibling = context.key_hash == _one_sibling_hash(key)
        raise BadRequest(_ONE_SIBLING if is_of_one_sibling else _FOREIGN_CONTEXT)
    return context.unbound
