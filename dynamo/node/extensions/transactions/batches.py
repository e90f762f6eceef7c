"""Combines the transactions that have waited for the same keys, so that they run as one.

Each key's operations are concatenated in order of arrival, which has the effect of running the
transactions one after another. After an error without effect, the driver runs each alone, so none
fails because of another client's keys.
"""

import asyncio
from copy import copy
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Final

from msgspec.structs import replace

from dynamo.core.datatypes.operations import Operation
from dynamo.core.ids import Key
from dynamo.errors import DynamoError, NotReady, Overloaded
from dynamo.node.extensions.transactions.attempt import Outcomes, Transaction
from dynamo.node.requests.sources import TASK_SOURCE, RequestSource

COMBINED_COUNT_MAX: Final = 64
COMBINED_KEYS_MAX: Final = 256
COMBINED_BYTES_MAX: Final = 2**18
"""The size limit for the operations of a batch, and separately for their results."""


@dataclass(slots=True, eq=False)
class Pending:
    """One client's transaction, from its arrival until its result is in `done`."""

    transaction: Transaction
    written: list[Key]
    size_bytes: int
    queued_s: float
    deadline_s: float
    done: asyncio.Future[Outcomes | None]
    source: RequestSource | None = field(default_factory=TASK_SOURCE.get)

    def require_wanted(self) -> None:
        """Raise an error if the client has given up."""
        if self.done.done():
            raise NotReady("the client has disconnected")
        self.transaction.require_wanted()

    def reserve(self, size_bytes: int) -> None:
        """Charge the outcomes to the client, unless it has left and released its memory."""
        if not self.done.done():
            self.transaction.reserve(size_bytes)


@dataclass(slots=True, eq=False)
class Batch:
    """Transactions that run as one.

    Attributes:
        awaited_count: once it has begun to answer, how many more clients may soon send another.
        has_released_keys: set once it no longer holds up this node's other transactions.
    """

    requests: list[Pending] = field(default_factory=list)
    key_count: int = 0
    size_bytes: int = 0
    awaited_count: int | None = None
    has_released_keys: asyncio.Event = field(default_factory=asyncio.Event)
    _starts: list[dict[Key, int]] = field(default_factory=list)  # of each request's outcomes

    def add(self, request: Pending) -> bool:
        """Add a transaction if the batch is empty, or it fits. Returns whether it did."""
        key_count = self.key_count + len(request.transaction.operations)
        size_bytes = self.size_bytes + request.size_bytes
        if self.requests and not (
            len(self.requests) < COMBINED_COUNT_MAX
            and key_count <= COMBINED_KEYS_MAX
            and size_bytes <= COMBINED_BYTES_MAX
            and request.transaction.can_be_combined
            and self.requests[0].transaction.can_be_combined
        ):
            return False
        self.requests.append(request)
        self.key_count = key_count
        self.size_bytes = size_bytes
        return True

    @property
    def written(self) -> list[Key]:
        """The keys that any of the transactions writes."""
        return list(dict.fromkeys(key for request in self.requests for key in request.written))

    def as_transaction(self) -> Transaction:
        """The one transaction that has the effect of all."""
        first = self.requests[0]
        if len(self.requests) == 1:
            return replace(
                first.transaction, reserve=first.reserve, require_wanted=first.require_wanted
            )
        operations: dict[Key, list[Operation]] = {}
        for request in self.requests:
            starts = {}
            for key, some in request.transaction.operations.items():
                starts[key] = len(operations.setdefault(key, []))
                operations[key] += some
            self._starts.append(starts)
        return Transaction(
            operations, reserve=require_small_results, require_wanted=self._require_wanted
        )

    def _require_wanted(self) -> None:
        for request in self.requests:
            request.require_wanted()

    def succeed(self, outcomes: Outcomes | None, applied: set[Key] | None = None) -> bool:
        """Give each transaction its part of the outcomes, if its keys are among the `applied`.

        Returns whether any has got its result.
        """
        has_answered = False
        for request, starts in zip_longest(self.requests, self._starts):
            if request.done.done() or not (applied is None or applied.issuperset(request.written)):
                continue
            own = outcomes
            if outcomes is not None and starts is not None:
                own = {
                    key: outcomes[key][starts[key] : starts[key] + len(operations)]
                    for key, operations in request.transaction.operations.items()
                }
            request.done.set_result(own)
            has_answered = True
        return has_answered

    def fail(self, error: DynamoError) -> None:
        """End every transaction that has no result yet with this error."""
        for request in self.requests:
            if not request.done.done():
                request.done.set_exception(copy(error))  # callers modify the error that they get


def require_small_results(size_bytes: int) -> None:
    """Refuse large results, for which no client's memory has been reserved."""
    if size_bytes > COMBINED_BYTES_MAX:
        raise Overloaded("the results are too large for a combined or forwarded transaction")
