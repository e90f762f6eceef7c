"""The loads that `against_cassandra.py` puts on one store, and their figures."""

import os
import signal
import time
from collections import deque
from functools import partial
from itertools import cycle, islice
from typing import NamedTuple

from dynamo.bench.cpu import cpu_s
from dynamo.bench.schedule import PlannedRequest
from tests.benchmarks.figures import tell
from tests.benchmarks.page_cache import cache_files, disk_read_bytes, evict_files
from tests.benchmarks.socket_load import Clients, Outcome, zipfian_mix

CLIENTS = 48
HOT_KEYS = 5000
OPEN_LOOP_CLIENTS = 256  # so that a few stuck requests delay no others
REPLICAS = 3

FAULTS = {  # signals for the last node, by the fraction of the time
    "calm": {},
    "paused": {1 / 3: signal.SIGSTOP, 2 / 3: signal.SIGCONT},
    "killed": {1 / 3: signal.SIGKILL},
}

_REST_CORES_PER_NODE_MAX = 0.04  # an idle Cassandra node uses nearly this much
_REST_SAMPLES = 7  # half a second apart, which outlasts our nodes' wait for an idle checkpoint


class Run(NamedTuple):
    """One load on one store. Its nodes' costs are for each answered request; None after a kill."""

    outcome: Outcome
    cpu_us: float | None = None
    disk_read_bytes: float | None = None


def living_cpu_s(store):
    return sum(cpu_s([pid]) or 0 for pid in store.pids)


def rest(store, within_s=60):
    """Wait until the store takes next to no CPU, or say that it does not."""
    samples = deque(maxlen=_REST_SAMPLES)
    deadline_s = time.monotonic() + within_s
    while True:
        samples.append(living_cpu_s(store))
        cores = (samples[-1] - samples[0]) / (0.5 * (_REST_SAMPLES - 1))
        if len(samples) == _REST_SAMPLES and cores <= _REST_CORES_PER_NODE_MAX * len(store.nodes):
            return
        if time.monotonic() > deadline_s:
            tell(f"{store.name} is NOT at rest after {within_s} s: it takes {cores:.2f} cores")
            return
        time.sleep(0.5)


def hot_requests(keys, *, is_write):
    return cycle([PlannedRequest(is_write, key) for key in range(min(keys, HOT_KEYS))])


def mixed_requests(keys, count, seed):
    return [*islice(zipfian_mix(keys, seed), count)]


def make_warm(store, requests):
    """Read the store's files, and then the keys, so that the nodes have also mapped their pages."""
    cache_files(store.data_files())
    with Clients(store, CLIENTS, store.nodes) as clients:
        clients.run(PlannedRequest(False, key) for key in {key for _, key in requests})
    time.sleep(1.5)  # a node of ours counts as cold for a second


def make_cold(store):
    store.flush()
    rest(store)
    evict_files(store.data_files(), store.pids)


def run_load(store, count, nodes, requests, *, rests=True, **schedule):
    """Send requests as `Clients.run` does. With `rests`, return only when the store is at rest.

    A store that `finishes_writes_at_rest` is charged with that work too.
    """
    with Clients(store, count, nodes) as clients:
        before = living_cpu_s(store), disk_read_bytes(store.pids)
        outcome = clients.run(requests, **schedule)
    if outcome.failures:
        tell(f"{store.name}: the first failure was {outcome.failures[0][1]!r}")
    if rests and store.finishes_writes_at_rest:
        rest(store)
    answered = max(1, len(outcome.latencies_s))
    used_s, read_bytes = living_cpu_s(store) - before[0], disk_read_bytes(store.pids) - before[1]
    if rests and not store.finishes_writes_at_rest:
        rest(store)
    return Run(outcome, 1e6 * used_s / answered, read_bytes / answered)


def run_with_fault(store, fault, requests, rate):
    """Send requests at a fixed rate to all nodes but the last, which suffers one of `FAULTS`."""
    *healthy, faulty = store.nodes
    events = [
        (fraction * len(requests) / rate, partial(os.kill, store.pids[faulty], number))
        for fraction, number in FAULTS[fault].items()
    ]
    if fault != "killed":
        return run_load(store, OPEN_LOOP_CLIENTS, healthy, requests, rate=rate, events=events)
    with Clients(store, OPEN_LOOP_CLIENTS, healthy) as clients:
        outcome = clients.run(requests, rate=rate, events=events)
    store.restart(faulty)
    rest(store)
    return Run(outcome)


def bytes_per_key(store, keys):
    """The space of the data files on one node, without the logs and the space reserved for them."""
    stats = [path.stat() for path in store.data_files()]
    allocated = sum(min(stat.st_size, stat.st_blocks * 512) for stat in stats)
    return allocated / keys / REPLICAS
