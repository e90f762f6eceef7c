"""Reports of slow and failed requests are rate limited."""

from dynamo.errors import DeadlineExceeded
from dynamo.node.requests.observers import NOTABLE_PER_S_MAX, RequestObservers


def test_slow_request_reporting_is_rate_limited_but_failures_are_not():
    now_s = 5.0
    observers = RequestObservers(None, None, lambda: now_s, None)
    assert (
        sum(observers.count_and_check_report_limit(None) for _ in range(1000)) == NOTABLE_PER_S_MAX
    )
    assert observers.count_and_check_report_limit(DeadlineExceeded())
    now_s += 1
    assert observers.count_and_check_report_limit(None)
