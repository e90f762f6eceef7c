"""The demo's load clients of one kind (consistent, strict or sloppy), one per side of a split."""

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
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome
from chaos.clusters.real.conflicts import LOAD_BUCKET
from chaos.demo.consistent_type import CONSISTENT_TYPE
from chaos.demo.page.key import NOTHING_SEEN, shorten_value
from chaos.demo.page.score import RecentOperations
from dynamo.client.buckets import BucketClient
from dynamo.client.errors import ConditionFailed
from dynamo.client.values import Context, Found
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import Key, encode_key
from dynamo.errors import DynamoError

BUCKET: Final = LOAD_BUCKET
KEYS_PER_KIND: Final = 64

BUCKET_TYPES: Final = {"consistent": CONSISTENT_TYPE, "strict": "default", "sloppy": "default"}
"""The kinds of client, and the bucket type of each."""


def choose_keys(kind: str) -> list[str]:
    """The keys of one kind of client, one in each partition of the demo's ring.

    One side of a partition can therefore serve the same fraction of these keys as of all keys.
    """
    ring = Ring(KEYS_PER_KIND)
    keys = dict[int, str]()
    names = (f"{kind}-{index}" for index in itertools.count())
    while len(keys) < KEYS_PER_KIND:
        name = next(names)
        encoded = encode_key(Key(BUCKET_TYPES[kind].encode(), BUCKET.encode(), name.encode()))
        keys.setdefault(ring.partition_of(encoded), name)
    return list(keys.values())


class LoadClients:
    """The consistent, strict or sloppy clients: one on each side of a split, on the same keys.

    Each write replaces the values that its client last saw, so a key has about one sibling per
    side. In a consistent bucket, the write has no effect if the client has missed a value.
    """

    def __init__(self, kind: str) -> None:
        self._requests = defaultdict[int, Iterator[tuple[str, str]]](
            lambda: _draw_requests(choose_keys(kind))
        )
        self._histories = defaultdict[str, RecentOperations](RecentOperations)
        self._last_answers: dict[tuple[int, str], tuple[int, Context | None]] = {}
        self._must_read: set[tuple[int, str]] = set()
        # A write stores its index, which must differ from those of earlier runs of the demo.
        self._indexes = itertools.count(time.time_ns() // 1000)

    def forget_writes(self) -> None:
        """Forget the writes made with earlier quorums, so that missing them is not a stale read."""
        self._histories.clear()

    def next_key_and_action(self, side: int) -> tuple[str, str]:
        """The key and the action of a client's next request."""
        key, action = next(self._requests[side])
        return key, READ if (side, key) in self._must_read else action

    async def read(
        self, bucket: BucketClient, mode: ConsistencyMode, side: int, key: str
    ) -> bool | None:
        """Read a key, and return whether it was stale, if known. Raises the client's errors."""
        history = self._histories[key]
        read = self._begin(Action.GET, mode, side, key)
        found = await bucket.get(
            key,
            r=None if mode.linearizable else mode.r,
            sloppy_quorum=mode.sloppy,
            allow_partial=True,
        )
        self._must_read.discard((side, key))
        history.record(read := self._finish(read, side, found))
        return history.is_stale(read)

    async def write(self, bucket: BucketClient, mode: ConsistencyMode, side: int, key: str) -> None:
        """Write a key. Raises the client's errors."""
        history = self._histories[key]
        write = self._begin(Action.PUT, mode, side, key)
        based_on, context = self._last_answers.get((side, key), (None, None))
        if context is None and not mode.linearizable:
            # Without a context, the write would replace values that the history cannot name.
            context = NOTHING_SEEN
        w = None if mode.linearizable else mode.w
        history.record(write := replace(write, written=str(write.index), based_on=based_on))
        try:
            found = await bucket.put_returning(
                key,
                str(write.index).encode(),
                content_type="text/plain",
                context=context,
                w=w,
                dw=w,
                sloppy_quorum=mode.sloppy,
            )
        except DynamoError as error:
            outcome = RequestOutcome.FAIL if error.definite else RequestOutcome.INFO
            history.record(replace(write, outcome=outcome, returned_s=time.monotonic()))
            # The context may be outdated. Read first, or each write adds a sibling or fails.
            if not error.definite or isinstance(error, ConditionFailed):
                self._must_read.add((side, key))
            if not isinstance(error, ConditionFailed):  # a failed condition counts as answered
                raise
        else:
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
            outcome=RequestOutcome.INFO,
        )

    def _finish(self, operation: Operation, side: int, found: Found) -> Operation:
        self._last_answers[side, operation.key] = operation.index, found.context
        texts = tuple(shorten_value(value.body) for value in found.values)
        return replace(
            operation, outcome=RequestOutcome.OK, returned_s=time.monotonic(), shown=texts
        )


def _draw_requests(keys: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Endless (key, action) pairs. Each pass reads and writes every key once, in random order.

    The measured percentages therefore settle sooner than with independent random choices.
    """
    requests = list(itertools.product(keys, (READ, WRITE)))
    rng = Random()
    while True:
        yield from rng.sample(requests, len(requests))
