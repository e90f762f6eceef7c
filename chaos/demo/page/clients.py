"""The demo page's strict or sloppy clients: one on each side of a split, sharing their keys."""

import itertools
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from random import Random
from typing import Final

import msgspec

from chaos.checkers.predictions.availability import READ, WRITE
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.clusters.real.conflicts import LOAD_BUCKET
from chaos.demo.page.score import Writes
from dynamo.client.buckets import BucketClient
from dynamo.client.values import Found
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Key, encode_key
from dynamo.errors import DynamoError

BUCKET: Final = LOAD_BUCKET
KEYS: Final = 64


def keys_of(kind: str) -> list[str]:
    """The keys of the "strict" or the "sloppy" clients, one in each partition of the demo's ring.

    So one side of a split can serve the same fraction of these keys as of all keys.
    """
    ring, keys = Ring(KEYS), dict[int, str]()
    names = (f"{kind}-{index}" for index in itertools.count())
    while len(keys) < KEYS:
        name = next(names)
        encoded = encode_key(Key(DEFAULT_BUCKET_TYPE, BUCKET.encode(), name.encode()))
        keys.setdefault(ring.partition_of(encoded), name)
    return list(keys.values())


class Clients:
    """The strict or the sloppy clients, one on each side of a network split.

    Each write replaces the values that its client last saw, so a key has about one sibling per
    side.
    """

    def __init__(self, kind: str) -> None:
        self._turns = defaultdict[int, Iterator[tuple[str, str]]](lambda: _turns(keys_of(kind)))
        self._writes = defaultdict[str, Writes](Writes)
        self._shown: dict[tuple[int, str], Found] = {}
        self._must_read: set[tuple[int, str]] = set()
        # Write numbers start at the time, so that they exceed those of earlier runs of the demo.
        self._numbers = itertools.count(time.time_ns() // 1000)

    def forget_writes(self) -> None:
        """Forget the writes made with earlier quorums, so that missing them is not a stale read."""
        self._writes.clear()

    def next_request(self, side: int) -> tuple[str, str]:
        """The key and the action of a client's next request."""
        key, action = next(self._turns[side])
        return key, READ if (side, key) in self._must_read else action

    async def read(self, bucket: BucketClient, mode: ConsistencyMode, side: int, key: str) -> bool:
        """Read a key, and return whether the result was stale. Raises the client's errors."""
        writes = self._writes[key]
        expected = writes.acknowledged()
        self._shown[side, key] = found = await bucket.get(key, r=mode.r, sloppy_quorum=mode.sloppy)
        self._must_read.discard((side, key))
        return writes.is_stale(expected, _listed(found))

    async def write(self, bucket: BucketClient, mode: ConsistencyMode, side: int, key: str) -> None:
        """Write a key. Raises the client's errors."""
        writes, number = self._writes[key], next(self._numbers)
        shown = self._shown.get((side, key), Found(siblings=(), context=None))
        try:
            self._shown[side, key] = await bucket.put_returning(
                key,
                msgspec.json.encode(writes.begin(number, _listed(shown))),
                content_type="application/json",
                context=shown.context,
                w=mode.w,
                dw=mode.w,
                sloppy_quorum=mode.sloppy,
            )
        except DynamoError as error:
            # The write may have been stored. Read first, or each write with the old context adds a
            # sibling.
            if not error.definite:
                self._must_read.add((side, key))
            raise
        writes.acknowledge(number)


def _turns(keys: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Endless (key, action) pairs. Each pass reads and writes every key once, in random order.

    So the measured percentages settle sooner than with independent draws.
    """
    turns, rng = list(itertools.product(keys, (READ, WRITE))), Random()
    while True:
        yield from rng.sample(turns, len(turns))


def _listed(found: Found) -> set[int]:
    numbers = set[int]()
    for value in found.values:
        with suppress(msgspec.DecodeError):  # a user may write to this bucket too
            numbers |= msgspec.json.decode(value.body, type=set[int])
    return numbers
