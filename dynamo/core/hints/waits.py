"""The times of a read's wait for hints. `node/repair/awaited_hints.py` has the rules."""

from collections import Counter, OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from dynamo.core.quorums.timing import OVERDUE_DELIVERY, PROBE_FRACTION, RESERVED_DELAYS

_SHARE_OF_SHORT_TIMEOUT: Final = 0.25
"""A read can wait in up to three steps: for the local copy, in a batch, and in a task."""

_DELIVERY_ROUND_TRIPS: Final = 3
"""A delivery takes two round trips. The third allows for their variation."""


def hint_wait_ms(time_left_s: float, hedge_delay_s: float) -> int:
    """How long the next step of a read may wait, so that waiting never makes it fail.

    As in the wait for primaries, a reserve is kept. Unlike that wait, this one is needed in a
    healthy cluster, so a timeout that is shorter than the reserve does not disable it.
    """
    if time_left_s <= 0:
        return 0
    spare_s = time_left_s - RESERVED_DELAYS * hedge_delay_s
    return int(1000 * max(spare_s, _SHARE_OF_SHORT_TIMEOUT * time_left_s))


def overdue_after_s(hedge_delay_s: float, round_trip_s: float) -> float:
    """How long a holder may leave its deliveries unfinished before it counts as a straggler."""
    return OVERDUE_DELIVERY * hedge_delay_s + _DELIVERY_ROUND_TRIPS * round_trip_s


def limit_without_grace_ms(hedge_delay_s: float, greatest_round_trip_s: float) -> int:
    """A coordinator's own limit for a read without a grace period.

    A replica normally gives up slightly sooner. But if all of its own connections are slow, it
    takes the cluster to be busy, and would wait for much longer.
    """
    overdue_s = overdue_after_s(hedge_delay_s, greatest_round_trip_s)
    return int(1000 * (overdue_s + PROBE_FRACTION * hedge_delay_s))


@dataclass(frozen=True, slots=True, eq=False)
class DeliveryRequest:
    """One request to a holder.

    Attributes:
        is_repeated: an earlier request for one of its keys was unanswered. The holder lets them
            share a delivery, so the reply says nothing about how long a delivery takes.
    """

    keys: Sequence[bytes]
    asked_s: float
    is_repeated: bool


class UnfinishedDeliveries:
    """The deliveries that a replica has requested from one holder, as evidence that it is slow.

    A delivery that a later one has overtaken is merely large, and is no longer evidence.

    Attributes:
        was_overdue: a waiting read has found them to be overdue.
    """

    def __init__(self) -> None:
        self.was_overdue = False
        self._evidence = OrderedDict[DeliveryRequest, None]()
        self._request_counts = Counter[bytes]()

    @property
    def oldest_s(self) -> float | None:
        """When the oldest of them was requested."""
        return next(iter(self._evidence)).asked_s if self._evidence else None

    def record_request(self, keys: Sequence[bytes], now_s: float) -> DeliveryRequest:
        """Record that the hints of these keys were requested."""
        is_repeated = not self._request_counts.keys().isdisjoint(keys)
        request = DeliveryRequest(keys, now_s, is_repeated)
        self._evidence[request] = None
        self._request_counts.update(keys)
        return request

    def record_end(self, request: DeliveryRequest, *, has_delivered: bool) -> None:
        """Record a reply or a failure. A reply that found no hints has not delivered anything."""
        for key in request.keys:
            self._request_counts[key] -= 1
            if not self._request_counts[key]:
                del self._request_counts[key]
        if has_delivered and not request.is_repeated:
            while request in self._evidence:
                self._evidence.popitem(last=False)
        self._evidence.pop(request, None)
        if not self._evidence:
            self.was_overdue = False
