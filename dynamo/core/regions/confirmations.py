"""Finds the time up to which other regions have *confirmed* the writes to a shared bucket.

A write is confirmed once every region has received it, and every update that was made without
seeing it has arrived here. Only then may the record of a counter reset be dropped
(`core/datatypes/merging/resets.py`). The proof takes two ping replies from each region:

1. At its time T, the region reports that it has every region's writes from before the time R. Every
   update whose read begins there after T therefore sees those writes.
2. An update whose read began before T is stored within `stragglers_s_max`, or never. Later, the
   region reports that it has delivered all its writes up to that deadline. This confirms R.

R is a minimum over the clocks of all regions, and T is compared only with the same region's clock,
so clock skew between regions can only delay a confirmation.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from dynamo.core.datatypes.updates import SETTLED_MS


class DeliveryReport(NamedTuple):
    """A region's report, at its time `at_ms`, that it has all writes from before `received_ms`."""

    at_ms: int
    received_ms: int


@dataclass(slots=True)
class RegionConfirmation:
    """What one other region has confirmed of one shared bucket.

    Attributes:
        confirmed_ms: it has confirmed the writes that were stored before this time.
        stragglers_ms: the larger `stragglers_s_max` of that region and this one.
        pending: the receipt that waits for the region's concurrent updates to arrive.
    """

    confirmed_ms: int = 0
    stragglers_ms: int = 0
    pending: DeliveryReport | None = None

    def record(self, receipt: DeliveryReport, delivered_ms: int, stragglers_ms: int) -> None:
        """Apply a ping reply, by which the region's writes before `delivered_ms` have arrived."""
        self.stragglers_ms = stragglers_ms
        pending = self.pending
        if pending is None or receipt.at_ms < pending.at_ms:  # its clock may have been set back
            self.pending = receipt
        elif pending.at_ms + stragglers_ms + SETTLED_MS <= delivered_ms:
            self.confirmed_ms = pending.received_ms
            self.pending = receipt


def confirmed_by_all_ms(confirmations: Iterable[RegionConfirmation], at_ms: int) -> int:
    """The time, at most `at_ms`, up to which all these regions have confirmed updates.

    An update records the time at which it was applied, and is stored up to `stragglers_s_max`
    later.
    """
    margin_ms = 0
    for confirmation in confirmations:
        at_ms = min(at_ms, confirmation.confirmed_ms)
        margin_ms = max(margin_ms, confirmation.stragglers_ms)
    return max(at_ms - margin_ms, 0)
