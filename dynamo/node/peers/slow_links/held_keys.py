"""Finds the keys whose tombstones must not be collected while a message waits for a slow link."""

from collections.abc import Iterable, Sequence
from typing import Protocol

from dynamo.rpc.messages.base import Message


class KeyHolder(Protocol):
    """Postpones tombstone collection. `node/stores/removal_tracker.py` implements it.

    Attributes:
        process: a random number that identifies this process.
    """

    process: int

    def record_keys_in_transit(self, keys: Iterable[bytes], change: int) -> None:
        """Record that a message with these keys has begun to wait (1), or has ended (-1)."""


def keys_in(message: Message) -> Sequence[bytes]:
    """The encoded keys whose states a message, or the reply to it, may contain."""
    key = getattr(message, "key", None)
    return getattr(message, "keys", ()) if key is None else [key]
