"""What a coordinator tells observers: requests that failed or were slow, and a sample of all."""

import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import cycle
from typing import Literal, NamedTuple

from dynamo.core.ids import Key, NodeId
from dynamo.core.receipts import Account, Receipt
from dynamo.errors import DynamoError

SLOW_S = 0.05

NOTABLE_PER_S_MAX = 20
"""Of slow requests and of failed ones. Under overload all are slow, and receipts add to it."""

SAMPLE_EVERY = 16
"""One in so many requests is sampled, on average."""

Kind = Literal["get", "put", "delete"]

# With equal gaps, a client that goes round its keys would seem to use only a few of them.
_GAPS = [*range(1, 2 * SAMPLE_EVERY)] * 32 + [SAMPLE_EVERY - 1]
random.Random(0).shuffle(_GAPS)


class Notable(NamedTuple):
    """A request that failed, or took at least `SLOW_S`.

    Attributes:
        kind: the read before a delete or a conditional write is a request of its own.
        receipt: as far as known at the answer. A forwarded write is told by both nodes, and only
            its coordinator knows the replicas.
    """

    key: Key
    kind: Kind
    duration_s: float
    error: DynamoError | None
    receipt: Receipt


class Observers:
    """Those who are told of requests. They must not raise.

    Attributes:
        on_notable: called with the first `NOTABLE_PER_S_MAX` slow and failed ones of each second.
        on_sample: called with a sample of all requests.
        until_sample: each request counts it down, and calls `sample` at 0. This saves a call.
    """

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self._clock_s = clock_s
        self._second = 0
        self._told = [0, 0]
        self._gaps = cycle(_GAPS)
        self.until_sample = next(self._gaps)
        self.on_notable: list[Callable[[Notable], None]] = []
        self.on_sample: list[Callable[[Key, Kind], None]] = []

    def allows(self, error: DynamoError | None) -> bool:
        """Count a request that ended so. Returns whether it may be told."""
        if (second := int(self._clock_s())) != self._second:
            self._second, self._told = second, [0, 0]
        self._told[error is None] += 1
        return self._told[error is None] <= NOTABLE_PER_S_MAX

    def report(self, request: Notable) -> None:
        """Tell of a request that `allows` has let through."""
        for noted in self.on_notable:
            noted(request)

    def sample_page(self, keys: Sequence[Key], kind: Kind) -> None:
        """Count down for each of these requests."""
        at = 0
        while (at := at + self.until_sample) <= len(keys):
            self.sample(keys[at - 1], kind)
        self.until_sample = at - len(keys)

    def sample(self, key: Key, kind: Kind) -> None:
        """Tell of a request as one of the sample."""
        self.until_sample = next(self._gaps)
        for sampled in self.on_sample:
            sampled(key, kind)


def notable(
    key: Key,
    kind: Kind,
    duration_s: float,
    error: DynamoError | None,
    account: Callable[[], Account] | None,
    forwarded_by: NodeId | None = None,
) -> Notable:
    """The report of a request; `account` is None if no node was asked."""
    receipt = Receipt()
    if account is not None:
        took_ms = round(duration_s * 1000, 3)
        known = replace(account(), took_ms=took_ms, met_ms=None if error else took_ms)
        if forwarded_by is not None:
            known = replace(known, forwarded_by=forwarded_by)
        receipt = Receipt(read=known) if kind == "get" else Receipt(write=known)
    return Notable(key, kind, duration_s, error, receipt)
