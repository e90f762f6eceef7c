"""Reporting of failed requests."""

import pytest

from dynamo.core.ids import Key
from dynamo.core.receipts import Receipt
from dynamo.errors import DeadlineExceeded
from dynamo.node.reports.traffic_log import TrafficLog
from dynamo.node.requests.observers import SlowOrFailedRequest


@pytest.mark.parametrize(
    ("kind", "definite", "is_open"),
    [("put", False, True), ("delete", False, True), ("put", True, False), ("get", False, False)],
)
def test_failed_write_reports_unknown_outcome(kind, definite, is_open):
    log, error = TrafficLog(lambda: 0.0), DeadlineExceeded(definite=definite)
    log.record_slow_or_failed(
        SlowOrFailedRequest(Key(b"default", b"b", b"k"), kind, 1.0, error, Receipt())
    )
    (entry,) = log.report().notable
    assert entry.error.startswith(str(error))
    assert (entry.error != str(error)) is is_open
