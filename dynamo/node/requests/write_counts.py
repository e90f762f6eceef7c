"""Counts and times the writes of clients, and tells observers of them."""

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from dynamo.core.ids import Key
from dynamo.errors import DynamoError
from dynamo.node.pacing import Pacer
from dynamo.node.requests.slow_requests import SLOW_S, Kind, Observers, notable
from dynamo.node.requests.updates.client_update import ClientUpdate
from dynamo.node.requests.writes.client_write import ClientWrite
from dynamo.node.stats import Stats

_Write = TypeVar("_Write", ClientWrite, ClientUpdate)
_Result = TypeVar("_Result")


class WriteCounts:
    """What a node notes of the writes that clients send to it."""

    def __init__(
        self, stats: Stats, pacer: Pacer, observers: Observers, stopwatch_s: Callable[[], float]
    ) -> None:
        self._stats = stats
        self._pacer = pacer
        self._observers = observers
        self._stopwatch_s = stopwatch_s

    async def counted(
        self, key: Key, kind: Kind, put: _Write, write: Callable[[_Write], Awaitable[_Result]]
    ) -> _Result:
        """Make a write by `write`, and note it."""
        began_s, stats, observers = self._stopwatch_s(), self._stats, self._observers
        stats.counters.node_puts += 1
        stats.puts.add()
        observers.until_sample -= 1
        if not observers.until_sample:
            observers.sample(key, kind)
        stats.puts_at_work += 1
        failure = None
        try:
            return await write(put)
        except DynamoError as error:
            stats.counters.writes_unmet += 1
            failure = error
            raise
        finally:
            stats.puts_at_work -= 1
            took_s = self._stopwatch_s() - began_s
            if put.trace is None:  # otherwise the time includes the wait for the receipt
                stats.put_latency.add(took_s)
                self._pacer.observe(took_s)
            if (failure or took_s >= SLOW_S) and observers.allows(failure):
                observers.report(notable(key, kind, took_s, failure, put.account))
            del failure  # its traceback holds this frame, and with it the value

    def page(self, keys: Sequence[Key], began_s: float) -> None:
        """Note the writes that have met their quorums in a page. It counts as one latency."""
        if keys:
            took_s = self._stopwatch_s() - began_s
            self._stats.counters.node_puts += len(keys)
            self._stats.puts.add(len(keys))
            self._stats.put_latency.add(took_s)
            self._pacer.observe(took_s)
            self._observers.sample_page(keys, "put")
