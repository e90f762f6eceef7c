"""Retention of a node's hidden write counts."""

from types import SimpleNamespace

from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.ids import Key, encode_key
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.reports.hidden_writes import KEPT_S
from dynamo.core.values import Value
from dynamo.node.reports.hidden_write_log import HiddenWriteLog

KEY = encode_key(Key(b"default", b"b", b"k"))
VALUE, TOMBSTONE = Value(body=b"v"), Value(body=b"", deleted=True)


def log_of(eviction, clock_s, *, consistent=False):
    properties = SimpleNamespace(
        conflicts=Conflicts.LATEST, eviction=eviction, consistent=consistent
    )
    view = SimpleNamespace(properties=SimpleNamespace(properties_of=lambda _: properties))
    return HiddenWriteLog(view, clock_s, lambda: 0)


def test_bucket_is_dropped_from_report_after_one_day():
    now_s = 0
    log = log_of(EvictionPolicy.NONE, lambda: now_s)
    log.count_hidden_writes(KEY, [VALUE, TOMBSTONE])
    now_s = KEPT_S - 1
    assert [one.writes for one in log.report()] == [2]
    now_s = KEPT_S
    assert log.report() == []
    log.count_hidden_writes(KEY, [VALUE])
    assert [one.writes for one in log.report()] == [1]
    assert log.metrics()[0].read() == 3


def test_hidden_tombstone_is_not_counted_in_cache_bucket():
    log = log_of(EvictionPolicy("allkeys-random"), lambda: 0)
    log.count_hidden_writes(KEY, [TOMBSTONE])
    assert log.report() == []
    log.count_hidden_writes(KEY, [VALUE])
    assert [one.writes for one in log.report()] == [1]


def test_consistent_bucket_counts_no_hidden_writes():
    log = log_of(EvictionPolicy.NONE, lambda: 0, consistent=True)
    log.count_hidden_writes(KEY, [VALUE])
    assert (log.report(), log.metrics()[0].read()) == ([], 0)
