"""Measures the latency tail of a healthy cluster, and shows what coincides with slow requests.

    python -m tests.benchmarks.tail_latency [--loads 30 60 80] [--timeline | --against 'OLD_DYNAMO']

Half of the requests are reads, and keys are uniform. They go to all nodes at a fixed rate, and
latency counts from when a request was due. Linux only, on an otherwise idle machine.
`--loads` replaces `--rate` with percentages of the peak throughput, which is measured first.

Before each run, a control measures the machine alone: one process per node appends to a file and
syncs it, as often as a node does. Its tail is the floor for the latency of writes.

With `--timeline`, the nodes record their pauses (`traced_node.py`), which slows them a little.
With `--against`, runs of another build alternate with those of this one.
"""

import argparse
import gc
import os
import shlex
import sys
import tempfile
import time
from bisect import bisect
from collections import Counter, defaultdict
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from itertools import accumulate
from math import ceil
from pathlib import Path
from random import Random
from typing import NamedTuple

from dynamo.bench.cpu import rss_bytes
from dynamo.bench.schedule import PlannedRequest
from dynamo.local.node_process import COMMAND
from tests.benchmarks.figures import percentile, tell
from tests.benchmarks.http_store import dynamo_cluster
from tests.benchmarks.socket_load import Clients
from tests.benchmarks.store_loads import OPEN_LOOP_CLIENTS, REPLICAS, living_cpu_s, rest
from tests.support.processes import free_base_port

BLOCK = bytes(4096)
SLOWEST_SHARE = 0.001
PEAK_S = 20.0


class Answer(NamedTuple):
    due_s: float
    latency_s: float
    is_write: bool


def describe(latencies_s):
    return ", ".join(
        f"{name} {1e3 * percentile(latencies_s, percent):.1f}"
        for name, percent in (("median", 50), ("p99", 99), ("p99.9", 99.9), ("max", 100))
    )


def append_and_sync(path, rate, duration_s):
    """The latencies of synced writes at a fixed rate, into a preallocated file like a log's."""
    count, latencies_s = int(rate * duration_s), []
    path.write_bytes(BLOCK * count)
    file = os.open(path, os.O_WRONLY | os.O_DSYNC)
    os.fsync(file)
    time.sleep(0.5)  # until the other processes have allocated their files too
    began_s = time.monotonic()
    while len(latencies_s) < count:
        time.sleep(max(0, began_s + len(latencies_s) / rate - time.monotonic()))
        due = range(len(latencies_s), min(count, int((time.monotonic() - began_s) * rate) + 1))
        os.pwrite(file, BLOCK, len(latencies_s) * len(BLOCK))
        latencies_s += [time.monotonic() - began_s - number / rate for number in due]
    os.close(file)
    return latencies_s


def run_control(directory, request_rate, options):
    rate = request_rate / 2 * REPLICAS / options.nodes
    with ProcessPoolExecutor(options.nodes) as processes:
        runs = [
            processes.submit(append_and_sync, directory / f"control-{n}", rate, options.control_s)
            for n in range(options.nodes)
        ]
        tell(f"control, ms: {describe([s for run in runs for s in run.result()])}")


def written_bytes(directory):
    """The bytes written to a directory's disk. Linux overstates what each process writes."""
    device = directory.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text()
    return 512 * int(counters.split()[6])


def uniform_mix(keys):
    rng = Random(1)
    return iter(lambda: PlannedRequest(rng.random() < 0.5, rng.randrange(keys)), None)


@contextmanager
def loaded_cluster(command, directory, options):
    port = free_base_port(options.nodes)
    with dynamo_cluster(directory / "cluster", port, command, options.nodes) as store:
        store.load(options.keys)
        rest(store)
        yield store


def measure_peak_rate(options):
    with (
        tempfile.TemporaryDirectory() as scratch,
        loaded_cluster(COMMAND, Path(scratch), options) as store,
        Clients(store, OPEN_LOOP_CLIENTS, store.nodes) as clients,
    ):
        outcome = clients.run(uniform_mix(options.keys), duration_s=PEAK_S)
    rate = len(outcome.latencies_s) / outcome.duration_s
    tell(f"peak: {rate:,.0f} requests/s, {len(outcome.failures)} failed")
    return rate


def run_load(name, command, directory, rate, options):
    requests, answers = uniform_mix(options.keys), []

    def record(request, due_s, latency_s):
        answers.append(Answer(due_s, latency_s, request.is_write))

    with loaded_cluster(command, directory, options) as store:
        checkpoints = store.checkpoint_count()
        cpu_s, disk_bytes = living_cpu_s(store), written_bytes(directory)
        with Clients(store, OPEN_LOOP_CLIENTS, store.nodes) as clients:
            outcome = clients.run(
                requests, duration_s=options.duration_s, rate=rate, on_answer=record
            )
        checkpoints = store.checkpoint_count() - checkpoints
        memory_bytes = max(map(rss_bytes, store.pids))
        rest(store)  # includes the last checkpoint, so that postponing work gains nothing
        cpu_s, disk_bytes = living_cpu_s(store) - cpu_s, written_bytes(directory) - disk_bytes
    writes = [one.latency_s for one in answers if one.is_write]
    tell(f"{name}, all requests, ms: {describe(outcome.latencies_s)}")
    tell(f"{name}, writes, ms: {describe(writes)}")
    tell(
        f"{name}: {len(outcome.failures)} failed, {1e6 * cpu_s / len(answers):.0f} µs of CPU per"
        f" request, {disk_bytes / len(writes):.0f} bytes written per PUT,"
        f" {memory_bytes / 2**20:.0f} MiB in the largest node,"
        f" {checkpoints:.1f} checkpoints per node"
    )
    return answers


def attribute(answers, timelines):
    """Print how often each kind of event overlaps the slowest requests, and the worst seconds."""
    events, began_s, ended_s = defaultdict(list), min(answers).due_s, max(answers).due_s
    for path in timelines.iterdir():
        for line in path.read_text().splitlines():
            start_s, end_s, name = line.split(" ", 2)
            if began_s <= float(end_s) and float(start_s) <= ended_s:
                events[name].append((float(start_s), float(end_s)))
    slowest = sorted(answers, key=lambda one: -one.latency_s)[: ceil(len(answers) * SLOWEST_SHARE)]
    overlaps, by_second = Counter(), defaultdict(Counter)
    for name, spans in events.items():
        spans.sort()
        latest_ends_s = [*accumulate((end_s for _, end_s in spans), max)]
        for one in slowest:
            # An event counts if it is in progress halfway through the request.
            middle_s = one.due_s + one.latency_s / 2
            started = bisect(spans, (middle_s,))
            if started and latest_ends_s[started - 1] >= middle_s:
                overlaps[name] += 1
                by_second[int(one.due_s - began_s)][name] += 1
    tell(f"\n{'event':42}{'count':>7}{'max ms':>8}{'share of the slowest 0.1%':>27}")
    for name in sorted(events, key=lambda name: -overlaps[name]):
        longest_ms = 1e3 * max(end_s - start_s for start_s, end_s in events[name])
        share = overlaps[name] / len(slowest)
        tell(f"{name:42}{len(events[name]):7}{longest_ms:8.1f}{share:27.0%}")
    tell("\nsecond  slow requests  max ms  events")
    counts = Counter(int(one.due_s - began_s) for one in slowest)
    for second, count in sorted(counts.most_common(12)):
        worst = next(one for one in slowest if int(one.due_s - began_s) == second)
        names = "; ".join(f"{name} ({n})" for name, n in by_second[second].most_common(4))
        tell(f"{second:6}{count:15}{1e3 * worst.latency_s:8.1f}  {names}")


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--keys", type=int, default=20_000)
    load = parser.add_mutually_exclusive_group()
    load.add_argument("--rate", type=float, default=500.0)
    load.add_argument("--loads", type=float, nargs="+", metavar="PERCENT")
    parser.add_argument("--duration-s", type=float, default=120.0)
    parser.add_argument("--control-s", type=float, default=10.0, help="0 skips the control")
    parser.add_argument("--rounds", type=int, default=1)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--timeline", action="store_true")
    mode.add_argument("--against", type=shlex.split, metavar="COMMAND")
    options = parser.parse_args()
    gc.disable()  # a collection in the load generator would count as latency
    builds = {"other build": options.against} if options.against else {}
    builds["this build"] = COMMAND
    rates = [options.rate]
    if options.loads:
        peak_rate = measure_peak_rate(options)
        rates = [peak_rate * percent / 100 for percent in options.loads]
    for rate in rates * options.rounds:
        tell(f"\n{rate:,.0f} requests/s")
        for name, command in builds.items():
            with tempfile.TemporaryDirectory() as scratch:
                directory = Path(scratch)
                if options.control_s:
                    run_control(directory, rate, options)
                if options.timeline:
                    (timelines := directory / "timelines").mkdir()
                    traced = [sys.executable, "-m", "tests.benchmarks.traced_node", str(timelines)]
                    attribute(run_load(name, traced, directory, rate, options), timelines)
                else:
                    run_load(name, command, directory, rate, options)


if __name__ == "__main__":
    main()
