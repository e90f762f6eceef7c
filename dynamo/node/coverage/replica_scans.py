"""Buffers the keys that one replica has listed of a partition, until the scan merges them.

A primary lists a partition in the order of the storage keys on its disk, and each page is merged
with those of the others. A stand-in lists hints, whose storage keys begin with a node's name, so
that keys of more than 420 bytes may be in another order. Its pages are merged once the last of them
is here.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable
from typing import Final

from dynamo.core.cluster.preference_list import Slot
from dynamo.errors import DynamoError
from dynamo.rpc.messages.coverage import KeysPage
from dynamo.storage.hints.hint_format import hint_storage_key
from dynamo.storage.records import PARTITION_BYTES, storage_key_of

HINTED_BYTES_MAX: Final = 16 * 2**20
"""The most bytes of keys that a stand-in may list for one partition; beyond that its scan fails.
At 256 partitions that is 4 GiB of keys in all."""

_ANY_PARTITION = bytes(PARTITION_BYTES)


class ReplicaScan:
    """One replica's progress in a scan.

    Attributes:
        slot: the node, and the primary that it stands in for, if any.
        after: the last key that it has listed; its next page starts after that.
        is_asked: its answer is awaited.
        has_page: there are keys to merge.
        has_failed: it is asked no more.
        last: the last key of its buffered page; b"" if that page ends the partition.
    """

    __slots__ = (
        "_begin",
        "_dead_keys",
        "_hinted_bytes",
        "_live_keys",
        "after",
        "has_failed",
        "has_page",
        "is_asked",
        "last",
        "slot",
    )

    def __init__(self, slot: Slot, begin: bytes) -> None:
        """Start the scan after the encoded key `begin`."""
        self.slot = slot
        self.after = begin if slot.stands_in_for is None else b""
        self.is_asked = False
        self.has_page = False
        self.has_failed = False
        self.last = b""
        self._begin = begin
        self._hinted_bytes = 0
        self._live_keys: list[bytes] = []
        self._dead_keys: list[bytes] = []

    def add_reply(
        self, reply: KeysPage | DynamoError, is_valid: Callable[[KeysPage], bool]
    ) -> None:
        """Buffer a page of keys from the replica, or mark the replica as failed.

        A page that does not advance past the previous one counts as a failure.
        """
        self.is_asked = False
        if isinstance(reply, DynamoError) or not is_valid(reply) or not self._goes_on(reply):
            self.has_failed = True
        elif self.slot.stands_in_for is None:
            self._live_keys = reply.keys
            self._dead_keys = reply.dead
            self.last = reply.last
            self.has_page = True
        else:
            self._gather_hints(reply)

    def _goes_on(self, page: KeysPage) -> bool:
        return not page.last or self._storage_key(page.last) > self._storage_key(self.after)

    def _storage_key(self, key: bytes) -> bytes:
        """The sort key of `key` in this replica's listing, which differs for hints."""
        target = self.slot.stands_in_for
        return merge_sort_key(key) if target is None else hint_storage_key(target, 0, key)

    def _gather_hints(self, page: KeysPage) -> None:
        """Buffer a page of keys from a stand-in's hints. They are sorted after the last page."""
        self._live_keys += page.keys
        self._dead_keys += page.dead
        self._hinted_bytes += sum(map(len, page.keys)) + sum(map(len, page.dead))
        if self._hinted_bytes > HINTED_BYTES_MAX:
            self.has_failed = True
        elif page.last:
            self.after = page.last
        else:
            self._live_keys, self._dead_keys = (
                self._wanted_keys(self._live_keys),
                self._wanted_keys(self._dead_keys),
            )
            self.has_page = True

    def _wanted_keys(self, keys: Iterable[bytes]) -> list[bytes]:
        """The keys after `begin`, sorted."""
        keys = sorted(keys, key=merge_sort_key)
        return keys[_count_up_to(self._begin, keys) :] if self._begin else keys

    def pop_keys_until(self, until: bytes | None) -> tuple[list[bytes], list[bytes]]:
        """Remove and return the live and the dead keys up to and including `until` (None: all)."""
        live = self._live_keys
        dead = self._dead_keys
        if until is None:
            self._live_keys = []
            self._dead_keys = []
            return live, dead
        live_end = _count_up_to(until, live)
        dead_end = _count_up_to(until, dead)
        self._live_keys, self._dead_keys = live[live_end:], dead[dead_end:]
        if self.last and merge_sort_key(self.last) <= merge_sort_key(until):
            self.after = self.last
            self.has_page = False
        return live[:live_end], dead[:dead_end]


def merge_sort_key(key: bytes) -> bytes:
    """The sort key for merging: the storage key that the key has in the table of objects."""
    return storage_key_of(_ANY_PARTITION, key)


def _count_up_to(key: bytes, keys: list[bytes]) -> int:
    """How many of these sorted keys come before `key` or equal it."""
    return bisect_right(keys, merge_sort_key(key), key=merge_sort_key)
