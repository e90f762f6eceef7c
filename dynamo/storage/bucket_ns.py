"""Remembers the replica count (`n_val`) of each bucket in the hash trees, to notice changes."""

from collections.abc import Callable
from typing import Final

from dynamo.core.ids import Bucket

_BUCKETS_MAX: Final = 10_000


class BucketReplicaCounts:
    """The replica count (n) of each bucket that was looked up. Keys and buckets are encoded.

    Attributes:
        by_bucket: the n of each bucket.
        is_partial: there were too many buckets, so some are missing from `by_bucket`.
        seen: every distinct n that was looked up since the last `clear`.
    """

    def __init__(self, n_of: Callable[[Bucket], int]) -> None:
        self.by_bucket: dict[bytes, int] = {}
        self.is_partial = False
        self.seen: set[int] = set()
        self._n_of_bucket = n_of
        self._last = b"", 0  # the last bucket and its n: most keys repeat the bucket

    def n_of(self, key: bytes) -> int:
        """How many replicas a key has."""
        bucket_before, n_before = self._last
        if bucket_before and key.startswith(bucket_before):
            return n_before
        type_end = 1 + key[0] if key else 0
        bucket_end = type_end + 2 + int.from_bytes(key[type_end : type_end + 2], "big")
        n = self.by_bucket.get(key[:bucket_end])
        if n is None:
            if len(self.by_bucket) >= _BUCKETS_MAX:
                self.by_bucket.clear()
                self.is_partial = True
            bucket = Bucket(key[1:type_end], key[type_end + 2 : bucket_end])
            n = self.by_bucket[key[:bucket_end]] = self._n_of_bucket(bucket)
            self.seen.add(n)
        if bucket_end <= len(key):
            self._last = key[:bucket_end], n
        return n

    def reload_and_check_unchanged(self, known: dict[bytes, int]) -> bool:
        """Look up the `known` buckets again, and cache only those.

        Returns whether each of them still has the replica count that `known` gives.
        """
        self.by_bucket = {}
        self._last = (b"", 0)
        return all(self.n_of(bucket) == n for bucket, n in known.items())

    def clear(self) -> None:
        """Forget all buckets."""
        self.by_bucket = {}
        self._last = (b"", 0)
        self.is_partial = False
        self.seen = set()
