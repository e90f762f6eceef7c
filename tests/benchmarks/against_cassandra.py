"""Measures three nodes of this store and three of Cassandra, in turns, and prints one table.

    python -m tests.benchmarks.against_cassandra [--keys 1000000] [--rounds 3]

Needs Linux, Java 17, Maven and 12 GB of memory. The files are in `$TMPDIR`, which must be on a real
disk. It takes more than half an hour on two idle cores, which are fewer than Cassandra is made for.

Both stores keep three replicas, wait for two, and sync their logs before they answer. They get the
same 1 KiB JSON values from the same load generator, each while the other is at rest.

1. All keys are written once. The data files are then counted without the logs, at rest.
2. Cassandra is warmed up until its CPU per request stands still, since its compiler takes minutes.
3. Closed loop: PUT and GET on 5,000 keys, and YCSB's workload A on all; medians of the rounds.
4. Open loop: workload A at a fixed rate through two nodes, while the third is well, paused for the
   middle third of the time, or killed after the first third.

Percentiles are those of the answered requests. Failed ones are counted beside them.
"""

import argparse
import os
import signal
import sys
import tempfile
import time
from collections import deque
from functools import partial
from itertools import cycle
from pathlib import Path
from statistics import median

from dynamo.bench.cpu import cpu_s
from dynamo.bench.report import interpreter
from dynamo.bench.schedule import NextRequest
from tests.benchmarks.cassandra_store import VERSION, cassandra_cluster, fetch_jars
from tests.benchmarks.figures import tell
from tests.benchmarks.http_store import dynamo_cluster
from tests.benchmarks.socket_load import Clients, zipfian_mix
from tests.cluster.harness import free_base_port

CLIENTS = 48
HOT_KEYS = 5000
OPEN_LOOP_CLIENTS = 256  # so that a few stuck requests delay no others

_ALL_NODES = 0, 1, 2
_LINES = ("PUT", CLIENTS), ("GET", CLIENTS), ("PUT", 1), ("GET", 1), ("Zipfian mix", CLIENTS)
_FAULTS = {  # signals for the third node, by the fraction of the time
    "calm": {},
    "one node paused": {1 / 3: signal.SIGSTOP, 2 / 3: signal.SIGCONT},
    "one node killed": {1 / 3: signal.SIGKILL},
}
_RATE, _CPU, _FAILED = "requests/s", "CPU us/request", "failed"

_LOAD_BATCH_KEYS = 100_000
_LOAD_TRIES_MAX = 20
_REST_CORES_MAX = 0.12  # three idle nodes of Cassandra take nearly this much
_REST_SAMPLES = 6  # half a second apart, which outlasts our nodes' wait for an idle checkpoint
_STILL_GAIN_MAX = 1.05


def _living_cpu_s(store):
    return sum(cpu_s([pid]) or 0 for pid in store.pids)


def rest(store, within_s=15):
    """Wait until the store takes next to no CPU, or say that it does."""
    samples = deque(maxlen=_REST_SAMPLES)
    deadline_s = time.monotonic() + within_s
    while True:
        samples.append(_living_cpu_s(store))
        cores = (samples[-1] - samples[0]) / (0.5 * (_REST_SAMPLES - 1))
        if len(samples) == _REST_SAMPLES and cores <= _REST_CORES_MAX:
            return
        if time.monotonic() > deadline_s:
            tell(f"{store.name} is NOT at rest after {within_s} s: it takes {cores:.2f} cores")
            return
        time.sleep(0.5)


def load(store, keys):
    """Write each key, again if that fails. Returns the seconds that it took."""
    began_s, retried = time.monotonic(), 0
    for first in range(0, keys, _LOAD_BATCH_KEYS):
        end = min(keys, first + _LOAD_BATCH_KEYS)
        requests = (NextRequest(True, key) for key in range(first, end))
        for pause_s in range(_LOAD_TRIES_MAX):
            time.sleep(pause_s)
            with Clients(store, CLIENTS, _ALL_NODES) as clients:
                failures = clients.run(requests).failures
            if not failures:
                break
            requests = [request for request, _ in failures]
            retried += len(requests)
        else:
            raise SystemExit(f"{store.name} keeps refusing writes: {failures[0][1]!r}")
        took_s = time.monotonic() - began_s
        tell(f"{store.name}: {end:,} keys loaded in {took_s:.0f} s, {retried} writes retried")
    return took_s


def disk_use(store, keys):
    store.flush()
    rest(store, within_s=120)
    allocated = sum(path.stat().st_blocks * 512 for path in store.data_files())
    return {"bytes/key and node": allocated / keys / len(_ALL_NODES)}


def _summary(store, outcome, *percents):
    if outcome.failures:
        tell(f"{store.name}: the first failure was {outcome.failures[0][1]!r}")
    latencies = {f"p{percent} ms": outcome.percentile_ms(percent) for percent in percents}
    return latencies | {_FAILED: len(outcome.failures)}


def closed_loop(store, line, keys, duration_s, seed):
    work, count = line
    if work in ("PUT", "GET"):
        requests = cycle([NextRequest(work == "PUT", key) for key in range(min(keys, HOT_KEYS))])
    else:
        requests = zipfian_mix(keys, seed)
    with Clients(store, count, _ALL_NODES) as clients:
        before_s = cpu_s(store.pids)
        outcome = clients.run(requests, duration_s=duration_s)
        used_s = cpu_s(store.pids) - before_s
    answered = len(outcome.latencies_s)
    costs = {_RATE: answered / outcome.duration_s, _CPU: 1e6 * used_s / max(1, answered)}
    return costs | _summary(store, outcome, 50, 99)


def open_loop(store, fault, keys, duration_s, rate):
    events = [
        (fraction * duration_s, partial(os.kill, store.pids[2], number))
        for fraction, number in _FAULTS[fault].items()
    ]
    with Clients(store, OPEN_LOOP_CLIENTS, _ALL_NODES[:2]) as clients:
        requests = zipfian_mix(keys, fault)
        outcome = clients.run(requests, duration_s=duration_s, rate=rate, events=events)
    return _summary(store, outcome, 50, 99, 99.9)


def warm_up(store, keys, window_s, within_s):
    """Run all lines until three windows have made none cheaper. Returns whether that happened.

    The best figures are compared, because a noisy machine only adds to them.
    """
    deadline_s, windows = time.monotonic() + within_s, []
    while True:
        seed = f"warm-up {len(windows)}"
        windows.append([closed_loop(store, line, keys, window_s, seed)[_CPU] for line in _LINES])
        tell(f"{store.name} warms up, {_CPU}: {', '.join(map(_number, windows[-1]))}")
        by_line = zip(*windows, strict=True)
        if len(windows) > 3 and all(min(us[:-3]) <= _STILL_GAIN_MAX * min(us) for us in by_line):
            return True
        if time.monotonic() >= deadline_s:
            return False


def _number(value):
    return f"{value:,.0f}" if value >= 100 or isinstance(value, int) else f"{value:.2f}"


def _described(figures):
    return ", ".join(f"{name} {_number(value)}" for name, value in figures.items())


def in_turns(stores, title, measure):
    """Measure each store while the other rests. Returns the figures of both."""
    both = []
    for store, other in (stores, stores[::-1]):
        rest(other)
        began_s, before_s = time.monotonic(), _living_cpu_s(other)
        both.append(measure(store))
        cores = (_living_cpu_s(other) - before_s) / (time.monotonic() - began_s)
        tell(f"{title}, {store.name}: {_described(both[-1])} ({other.name} took {cores:.2f} cores)")
    return both


def _over_rounds(rounds):
    return {
        name: (sum if name == _FAILED else median)(figures[name] for figures in rounds)
        for name in rounds[0]
    }


def compare(ours, cassandra, options):
    """Yields the title of each line, with the figures of both stores."""
    stores, keys = (ours, cassandra), options.keys
    load(ours, keys)
    load_s = load(cassandra, keys)
    title = f"disk, {keys:,} keys"
    yield title, in_turns(stores, title, partial(disk_use, keys=keys))

    warm_up(ours, keys, options.round_s / 2, within_s=0)
    # Loading runs no code of reads, so it counts for at most half of the time.
    began_s, left_s = time.monotonic(), options.warm_s_max - min(load_s, options.warm_s_max / 2)
    is_still = warm_up(cassandra, keys, 2 * options.round_s, left_s)
    tell(
        f"Cassandra's CPU per request {'stood' if is_still else 'did NOT stand'} still after"
        f" {load_s:.0f} s of loading and {time.monotonic() - began_s:.0f} s of warm-up"
    )
    rest(cassandra, within_s=120)

    rounds = {line: [] for line in _LINES}
    titles = {line: f"{line[0]}, {line[1]} client{'s' * (line[1] > 1)}" for line in _LINES}
    for number in range(1, options.rounds + 1):
        for line, so_far in rounds.items():
            run = partial(
                closed_loop, line=line, keys=keys, duration_s=options.round_s, seed=number
            )
            so_far.append(in_turns(stores, f"round {number}, {titles[line]}", run))
    for line, pairs in rounds.items():
        yield titles[line], [_over_rounds(of_store) for of_store in zip(*pairs, strict=True)]

    for fault in _FAULTS:
        title = f"{options.rate:g} a second, {fault}"
        run = partial(
            open_loop, fault=fault, keys=keys, duration_s=options.fixed_rate_s, rate=options.rate
        )
        yield title, in_turns(stores, title, run)


def table(lines):
    rows = [
        f"| work | figure | dynamo | Cassandra {VERSION} | ratio | ahead |",
        "|---|---|--:|--:|--:|---|",
    ]
    for title, (of_ours, of_cassandra) in lines:
        for name, ours in of_ours.items():
            theirs = of_cassandra[name]
            ratio = f"{ours / theirs:.2f}" if theirs else ""
            lead = ours - theirs if name == _RATE else theirs - ours
            ahead = "dynamo" if lead > 0 else "Cassandra" if lead < 0 else ""
            cells = title, name, _number(ours), _number(theirs), ratio, ahead
            rows.append(f"| {' | '.join(cells)} |")
    return "\n".join(rows)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--round-s", type=float, default=5.0)
    parser.add_argument("--warm-s-max", type=float, default=900.0)
    parser.add_argument("--rate", type=float, default=500.0)
    parser.add_argument("--fixed-rate-s", type=float, default=30.0)
    options = parser.parse_args()
    if min(vars(options).values()) <= 0:
        parser.error("all options must be above 0")
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is signal.SIG_DFL:  # nohup ignores SIGHUP
            signal.signal(number, lambda number, _: sys.exit(128 + number))
    jars, port, lines = fetch_jars(), free_base_port(8), []
    tell(f"{interpreter()}; {len(os.sched_getaffinity(0))} cores; {_described(vars(options))}")
    with (
        tempfile.TemporaryDirectory() as directory,
        dynamo_cluster(Path(directory, "dynamo"), port) as ours,
        cassandra_cluster(jars, Path(directory, "cassandra"), port + 3) as cassandra,
    ):
        try:
            for line in compare(ours, cassandra, options):
                lines.append(line)  # noqa: PERF402  a failure keeps the lines before it
        finally:
            tell(f"\n{table(lines)}")


if __name__ == "__main__":
    main()
