"""Combines the transactions that have waited for the same keys, so that they run as one.

Each key's operations are concatenated in order of arrival, which has the effect of running the
transactions one after another. After an error without effect, the queue runs each alone, so none
fails because of another client's keys.
"""

import asyncio
import math
from copy import copy
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Final

from msgspec.structs import replace

from dynamo.core.datatypes.operations import Operation
from dynamo.core.ids import Key
from dynamo.errors import DynamoError, NotReady, Overloaded
from dynamo.node.requests.sources import TASK_SOURCE, RequestSource
from dynamo.node.transactions.attempt import AttemptDeadlines, Outcomes, Transaction

COMBINED_COUNT_MAX: Final = 64
COMBINED_KEYS_MAX: Final = 256
COMBINED_BYTES_MAX: Final = 2**18
"""The size limit for the operations of a batch, and separately for their results."""

UNREQUESTED_S_MAX: Final = 1.0
"""How long writes that need no atomicity may try to lock their keys, before they run separately."""

_COMBINED_TIME_FRACTION: Final = 1 / 3  # the rest is left for running each transaction alone
_WAITING_TIME_FRACTION: Final = 3 / 4  # the rest is left for committing and applying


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

    async def confirm(self, remaining_s: float) -> float:
        """See `Transaction.confirm`."""
        confirm = self.transaction.confirm
        return self.deadline_s if confirm is None else await confirm(remaining_s)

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
                first.transaction,
                reserve=first.reserve,
                require_wanted=first.require_wanted,
                confirm=first.confirm,
            )
        operations: dict[Key, list[Operation]] = {}
        for request in self.requests:
            starts = {}
            for key, some in request.transaction.operations.items():
                starts[key] = len(operations.setdefault(key, []))
                operations[key] += some
            self._starts.append(starts)
        return Transaction(
            operations,
            reserve=require_small_results,
            require_wanted=self._require_wanted,
            confirm=self._confirm,
            locked_bytes_max=min(each.transaction.locked_bytes_max for each in self.requests),
        )

    def deadlines(self, now_s: float) -> AttemptDeadlines:
        """The time limits for the batch's attempts, which begin now."""
        transaction = self.requests[0].transaction
        deadline_s = min(request.deadline_s for request in self.requests)
        if len(self.requests) > 1:
            until_s = now_s + _COMBINED_TIME_FRACTION * (deadline_s - now_s)
        elif transaction.on_key_failed is not None:
            until_s = min(self.requests[0].queued_s + UNREQUESTED_S_MAX, deadline_s)
        elif transaction.overtime_s_max:  # it needs no time in reserve for the commit
            return AttemptDeadlines(deadline_s, deadline_s, deadline_s + transaction.overtime_s_max)
        else:
            until_s = now_s + _WAITING_TIME_FRACTION * (deadline_s - now_s)
        return AttemptDeadlines(until_s, until_s, until_s)

    async def _confirm(self, remaining_s: float) -> float:
        confirmations = [request.confirm(remaining_s) for request in self.requests]
        deadline_s = math.inf
        for outcome in await asyncio.gather(*confirmations, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
            deadline_s = min(deadline_s, outcome)
        return deadline_s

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
        for request in self.unanswered():
            request.done.set_exception(copy(error))  # callers modify the error that they get

    def fail_unless_separable(self, error: DynamoError) -> None:
        """As `fail`, but leave the transactions unanswered if each can still run alone."""
        if len(self.requests) == 1 or not error.definite:
            self.fail(error)

    def unanswered(self) -> list[Pending]:
        """The transactions whose clients are still waiting."""
        return [request for request in self.requests if not request.done.done()]


def require_small_results(size_bytes: int) -> None:
    """Refuse large results, for which no client's memory has been reserved."""
    if size_bytes > COMBINED_BYTES_MAX:
        raise Overloaded("the results are too large for a combined or forwarded transaction")
