"""The names and quoted errors that `NameFilter` withholds."""

from dynamo.core.reports.name_filter import NameFilter
from dynamo.core.reports.node_health import LocalHealthReport
from dynamo.core.reports.regions import Regions, RegionStatus, ShareStatus, SlowKey

ERROR = "bucket type secret is not active"


def carts_only():
    return NameFilter(lambda bucket: bucket == (b"default", b"carts"), lambda _: False)


def share(bucket_type, bucket):
    return ShareStatus(
        bucket_type=bucket_type, bucket=bucket, among=[], claims="", stage="serving", problem=ERROR
    )


def test_regions_name_only_permitted_buckets():
    slow = SlowKey(bucket="default/secret", key="secret", size_bytes=1, waited_ms=1, problem=ERROR)
    report = Regions(
        regions=[RegionStatus(name="us", state="linked", slow_key=slow, waits_for=ERROR)],
        shares=[share("default", "carts"), share("default", "secret"), share("secret", "")],
        fenced=["secret is fenced in the words of another release"],
    )
    shown = carts_only().apply(report)
    assert "secret" not in repr(shown)
    assert [one.name for one in shown.shares] == ["default/carts", "<withheld 1>", "<withheld 2>"]
    assert shown.regions[0].slow_key.bucket == "<withheld 1>"
    assert shown.fenced
    assert all(one.problem for one in shown.shares)


def test_blocked_transactions_are_counted_without_their_errors():
    blocked = {f"a key cannot be unlocked: {ERROR}": 2, "a key cannot be unlocked: timed out": 1}
    local_health = LocalHealthReport(held_bytes=0, room_bytes=0, blocked_transactions=blocked)
    assert carts_only().vitals(local_health).blocked_transactions == {"a key cannot be unlocked": 3}
