"""Metrics of the pauses that delay every request in a node's process."""

import gc
import resource
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

from dynamo.core.support.metrics import CounterMetric, Metric


@contextmanager
def pause_metrics(clock_s: Callable[[], float] = time.perf_counter) -> Iterator[list[Metric]]:
    """Time garbage collections until the context exits, and count major page faults."""
    total_s = began_s = 0.0
    faults_before = _major_faults()

    def on_collection(phase: str, _details: Mapping[str, int]) -> None:
        nonlocal total_s, began_s
        if phase == "start":
            began_s = clock_s()
        else:
            total_s += clock_s() - began_s

    gc.callbacks.append(on_collection)
    try:
        yield [
            CounterMetric(
                "gc_pause_seconds", "time spent in Python's garbage collector", lambda: total_s
            ),
            CounterMetric(
                "major_page_faults",
                "memory pages that the process had to wait for the disk to read",
                lambda: _major_faults() - faults_before,
            ),
        ]
    finally:
        gc.callbacks.remove(on_collection)


def _major_faults() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_majflt
