"""The demo page's strict or sloppy clients: one on each side of a split, sharing their keys."""

import itertools
import math
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from msgspec.structs import replace

from chaos.checkers.predictions.availability import READ, WRITE
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, Operation, Outcome
from chaos.clusters.real.conflicts import LOAD_BUCKET
from chaos.demo.page.key import text_of
from chaos.demo.page.score import KeyHistory
from dynamo.client.buckets import BucketClient
from dynamo.client.values import Context, Found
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
        self._histories = defaultdict[str, KeyHistory](KeyHistory)
        self._last_answers: dict[tuple[int, str], tuple[int, Context | None]] = {}
        self._must_read: set[tuple[int, str]] = set()
        # A write stores its index, which must differ from those of earlier runs of the demo.
        self._indexes = itertools.count(time.time_ns() // 1000)

    def forget_writes(self) -> None:
        """Forget the writes made with earlier quorums, so that missing them is not a stale read."""
        self._histories.clear()

    def next_request(self, side: int) -> tuple[str, str]:
        """The key and the action of a client's next request."""
        key, action = next(self._turns[side])
        return key, READ if (side, key) in self._must_read else action

    async def read(self, bucket: BucketClient, mode: ConsistencyMode, side: int, key: str) -> bool:
        """Read a key, and return whether the result was stale. Raises the client's errors."""
        history, read = self._histories[key], self._begin(Action.GET, mode, side, key)
        found = await bucket.get(key, r=mode.r, sloppy_quorum=mode.sloppy)
        self._must_read.discard((side, key))
        history.record(read := self._finish(read, side, found))
        return history.is_stale(read)

    async def write(self, bucket: BucketClient, mode: ConsistencyMode, side: int, key: str) -> None:
        """Write a key. Raises the client's errors."""
        history, write = self._histories[key], self._begin(Action.PUT, mode, side, key)
        based_on, context = self._last_answers.get((side, key), (None, None))
        history.record(write := replace(write, written=str(write.index), based_on=based_on))
        try:
            found = await bucket.put_returning(
                key,
                str(write.index).encode(),
                content_type="text/plain",
                context=context,
                w=mode.w,
                dw=mode.w,
                sloppy_quorum=mode.sloppy,
            )
        except DynamoError as error:
            outcome = Outcome.FAIL if error.definite else Outcome.INFO
            history.record(replace(write, outcome=outcome, returned_s=time.monotonic()))
            # The write may have been stored. Read first, or each write with the old context adds a
            # sibling.
            if not error.definite:
                self._must_read.add((side, key))
            raise
        history.record(self._finish(write, side, found))

    def _begin(self, action: Action, mode: ConsistencyMode, side: int, key: str) -> Operation:
        now_s = time.monotonic()
        return Operation(
            index=next(self._indexes),
            workload="",
            mode=mode.name,
            client=str(side),
            side=str(side),
            node="",
            action=action,
            bucket=BUCKET,
            key=key,
            intended_s=now_s,
            invoked_s=now_s,
            returned_s=math.inf,
            outcome=Outcome.INFO,
        )

    def _finish(self, operation: Operation, side: int, found: Found) -> Operation:
        self._last_answers[side, operation.key] = operation.index, found.context
        texts = tuple(text_of(value.body) for value in found.values)
        return replace(operation, outcome=Outcome.OK, returned_s=time.monotonic(), shown=texts)


def _turns(keys: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Endless (key, action) pairs. Each pass reads and writes every key once, in random order.

    So the measured percentages settle sooner than with independent draws.
    """
    turns, rng = list(itertools.product(keys, (READ, WRITE))), Random()
    while True:
        yield from rng.sample(turns, len(turns))
