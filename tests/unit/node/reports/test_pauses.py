"""The metrics of process-wide pauses."""

import gc
from itertools import count

from dynamo.core.support.metrics import values_by_name
from dynamo.node.reports.pauses import pause_metrics


def test_garbage_collections_are_timed_until_the_context_exits():
    clock = count(step=0.25)
    with pause_metrics(clock.__next__) as metrics:
        gc.collect(0)
    paused_s = values_by_name(metrics)["gc_pause_seconds_total"]
    assert paused_s == next(clock) / 2 > 0
    gc.collect(0)
    assert values_by_name(metrics)["gc_pause_seconds_total"] == paused_s
