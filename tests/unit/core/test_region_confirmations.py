"""The time up to which other regions have confirmed writes."""

from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.regions.confirmations import (
    DeliveryReport,
    RegionConfirmation,
    confirmed_by_all_ms,
)


def test_receipt_is_confirmed_only_after_concurrent_updates_are_delivered():
    region = RegionConfirmation()
    region.record(DeliveryReport(100_000, 98_000), 99_000, 10_000)
    region.record(DeliveryReport(200_000, 198_000), 110_000, 10_000)
    assert region.confirmed_ms == 0
    region.record(DeliveryReport(201_000, 199_000), 111_000, 10_000)
    assert region.confirmed_ms == 98_000


def test_confirmations_resume_after_remote_clock_is_set_back():
    region = RegionConfirmation()
    region.record(DeliveryReport(9_000_000, 50_000), 0, 10_000)
    region.record(DeliveryReport(100_000, 98_000), 99_000, 10_000)
    region.record(DeliveryReport(120_000, 118_000), 119_000, 10_000)
    assert region.confirmed_ms == 98_000


def test_slowest_region_and_longest_straggler_limit_determine_confirmed_time():
    regions = [RegionConfirmation(90_000, 1000), RegionConfirmation(99_000, 10_000)]
    assert confirmed_by_all_ms(regions, NEVER_MS) == 80_000
    assert confirmed_by_all_ms([*regions, RegionConfirmation()], NEVER_MS) == 0
    assert confirmed_by_all_ms([], NEVER_MS) == NEVER_MS
