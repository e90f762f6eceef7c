"""Measures this store and Cassandra in turns, and prints Markdown tables.

    python -m tests.benchmarks.against_cassandra [LINE ...] [--keys 1000000] [--directory DIRECTORY]

Needs Linux, Java 17, Maven and 18 GB of memory, and root for the line `cold`. All lines take over
an hour on two idle cores, which are fewer than Cassandra is made for. The files are in `$TMPDIR`,
which must be on a real disk. A `--directory` is kept instead, and a later run loads no keys.

Both stores keep three replicas, wait for two, and sync their logs before they answer. They get the
same 1 KiB JSON values from the same load generator, each while the other is at rest. Cassandra is
first warmed up until its CPU per request stands still, since its compiler takes minutes.

    put, get                48 clients on 5,000 keys, as fast as they can
    lone-put, lone-get      the same with one client
    warm, cold              48 clients with YCSB's workload A on all keys. The data files are in the
                            page cache when a run begins, or none of them is
    sweep                   the warm load on all nodes, in one long run at each of `--rates`.
                            `--chart` draws its p99
    calm, paused, killed    the warm load at a fixed rate on all nodes but one, which is healthy,
                            paused for the middle third of a run, or killed after the first third
    disk                    the data files, before and after each store's own full compaction

`calm`, `paused` and `killed` use five nodes, so that some requests arrive at a node that is not a
replica of their key. The other lines use three nodes. `--nodes` overrides both sizes.

Our CPU time includes the checkpoint after a run. Cassandra's includes only the flushes and
compactions that fall into the run. Percentiles are those of the answered requests.
"""

import argparse
import json
import os
import shlex
import signal
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import nullcontext
from pathlib import Path

from dynamo.bench.report import describe_interpreter
from dynamo.local.node_process import COMMAND
from tests.benchmarks import cassandra_tables as tables
from tests.benchmarks import store_loads as loads
from tests.benchmarks.cassandra_store import VERSION, cassandra_cluster, fetch_jars
from tests.benchmarks.figures import tell
from tests.benchmarks.http_store import dynamo_cluster
from tests.benchmarks.load_chart import draw_p99_by_load
from tests.benchmarks.socket_load import zipfian_mix
from tests.benchmarks.store_loads import CLIENTS, FAULTS
from tests.support.processes import free_base_port

TITLES = {
    "put": f"PUT, {CLIENTS} clients",
    "get": f"GET, {CLIENTS} clients",
    "lone-put": "PUT, one client",
    "lone-get": "GET, one client",
    "warm": f"mixed load, {CLIENTS} clients, warm",
    "cold": f"mixed load, {CLIENTS} clients, cold",
    "sweep": "",
    "calm": "all nodes are well",
    "paused": "one node is paused",
    "killed": "one node is killed",
    "disk": "",
}
_HOT_LINES = {  # whether they write, and their clients
    "put": (True, CLIENTS),
    "get": (False, CLIENTS),
    "lone-put": (True, 1),
    "lone-get": (False, 1),
}
_STILL_GAIN_MAX = 1.05


class Comparison:
    """Runs lines on both stores, and keeps their figures by title."""

    def __init__(self, ours, cassandra, options):
        self._stores = ours, cassandra
        self._options = options
        self._closed_loop, self._open_loop, self._disk, self.sweep = {}, {}, {}, {}

    def tables(self):
        found = (
            tables.closed_loop_table(self._closed_loop),
            tables.open_loop_table(self._open_loop, self._options.rate),
            tables.sweep_table(self.sweep),
            tables.disk_table(self._disk),
        )
        return "\n".join(filter(None, found))

    def load(self):
        """Write each key once. Returns the seconds that Cassandra took."""
        for store in self._stores:
            began_s = time.monotonic()
            store.load(self._options.keys)
            store.flush()
            tell(f"{store.name}: loaded in {(took_s := time.monotonic() - began_s):.0f} s")
        return took_s

    def run(self, lines, load_s):
        rounds = range(1, self._options.rounds + 1)
        if timed := [line for line in lines if line != "disk"]:
            self._warm_up(timed, load_s)
        for number in rounds:
            for line in timed:
                if line not in (*FAULTS, "sweep"):
                    self._run_in_turns(self._closed_loop, line, number)
        if "sweep" in lines:
            self._run_sweep()
        for line in timed:
            for number in rounds if line in FAULTS else ():
                self._run_in_turns(self._open_loop, line, number)
        if "disk" in lines:
            self._measure_disks()

    def _warm_up(self, lines, load_s):
        (ours, cassandra), options = self._stores, self._options
        kinds = [*dict.fromkeys(line if line in _HOT_LINES else "warm" for line in lines)]
        self._warm_up_store(ours, kinds, options.round_s / 2, within_s=0)
        loads.rest(ours)
        # Loading runs no code of reads, so it counts for at most half of the time.
        began_s, left_s = time.monotonic(), options.warm_s_max - min(load_s, options.warm_s_max / 2)
        is_still = self._warm_up_store(cassandra, kinds, 10 * options.round_s / len(kinds), left_s)
        tell(
            f"Cassandra's CPU per request {'stood' if is_still else 'did NOT stand'} still after"
            f" {load_s:.0f} s of loading and {time.monotonic() - began_s:.0f} s of warm-up"
        )
        loads.rest(cassandra, within_s=120)

    def _warm_up_store(self, store, lines, window_s, within_s):
        """Run the lines until three windows have made none cheaper. Returns whether that happened.

        The best figures are compared, because a noisy machine only adds to them.
        """
        deadline_s, windows = time.monotonic() + within_s, []
        while True:
            runs = [self._run_for(store, line, window_s, rests=False) for line in lines]
            windows.append([run.cpu_us for run in runs])
            tell(f"{store.name} warms up, µs: {', '.join(f'{us:.0f}' for us in windows[-1])}")
            by_line = zip(*windows, strict=True)
            if len(windows) > 3 and all(
                min(us[:-3]) <= _STILL_GAIN_MAX * min(us) for us in by_line
            ):
                return True
            if time.monotonic() >= deadline_s:
                return False

    def _run_for(self, store, line, duration_s, *, rests):
        if line in _HOT_LINES:
            is_write, clients = _HOT_LINES[line]
            requests = loads.hot_requests(self._options.keys, is_write=is_write)
        else:
            requests, clients = zipfian_mix(self._options.keys, time.monotonic()), CLIENTS
        return loads.run_load(
            store, clients, store.nodes, requests, rests=rests, duration_s=duration_s
        )

    def _run_in_turns(self, table, line, number):
        runs = []
        for store, other in (self._stores, self._stores[::-1]):
            began_s, before_s = time.monotonic(), loads.living_cpu_s(other)
            runs.append(run := self._run_line(store, line, number))
            cores = (loads.living_cpu_s(other) - before_s) / (time.monotonic() - began_s)
            cpu = f", {run.cpu_us:.0f} µs" if run.cpu_us else ""
            tell(
                f"round {number}, {line}, {store.name}: {len(run.outcome.latencies_s):,} requests,"
                f" p99 {run.outcome.percentile_ms(99):.1f} ms,"
                f" p99.9 {run.outcome.percentile_ms(99.9):.1f} ms{cpu}"
                f" ({other.name} took {cores:.2f} cores)"
            )
        for so_far, run in zip(table.setdefault(TITLES[line], ([], [])), runs, strict=True):
            so_far.append(run)

    def _run_line(self, store, line, number):
        options = self._options
        if line in _HOT_LINES:
            return self._run_for(store, line, options.round_s, rests=True)
        count = options.fixed_rate_requests if line in FAULTS else options.mixed_requests
        requests = loads.mixed_requests(options.keys, count, f"{line} {number}")
        if line == "killed" and number > 1 and store is self._stores[1]:
            # The restarted node must compile its code anew.
            self._run_for(store, "warm", options.warm_s_max / 10, rests=True)
        if line == "cold":
            loads.make_cold(store)
        else:
            loads.make_warm(store, requests)
        if line in FAULTS:
            return loads.run_with_fault(store, line, requests, options.rate)
        return loads.run_load(store, CLIENTS, store.nodes, requests)

    def _run_sweep(self):
        ours, options = self._stores[0], self._options
        for rate in options.rates:
            requests = loads.mixed_requests(options.keys, options.sweep_requests, f"sweep {rate}")
            checkpoints, both = ours.checkpoint_count(), []
            for store in self._stores:
                loads.make_warm(store, requests)
                clients = loads.OPEN_LOOP_CLIENTS
                both.append([loads.run_load(store, clients, store.nodes, requests, rate=rate)])
            self.sweep[rate] = both
            tell(tables.sweep_table({rate: both}).splitlines()[-1])
            tell(f"{ours.name}: {ours.checkpoint_count() - checkpoints:.1f} checkpoints per node")

    def _measure_disks(self):
        before, after = [], []
        for store in self._stores:
            store.flush()
            loads.rest(store)
            before.append(loads.bytes_per_key(store, self._options.keys))
            store.compact()
            after.append(loads.bytes_per_key(store, self._options.keys))
        self._disk = {"in use": before, "after a full compaction": after}


def _parse_options():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("lines", nargs="*", default=[*TITLES], metavar="LINE")
    parser.add_argument("--directory", type=Path, help="keeps the loaded stores for later runs")
    parser.add_argument("--node-command", type=shlex.split, default=COMMAND)
    parser.add_argument("--nodes", type=int, choices=(3, 5), help="the cluster size for all lines")
    parser.add_argument("--rates", type=int, nargs="+", default=[500, 1000, 2000, 3000, 4000])
    parser.add_argument("--chart", type=Path, metavar="PNG")
    numbers = (
        parser.add_argument("--sweep-requests", type=int, default=60_000, help="at each rate"),
        parser.add_argument("--keys", type=int, default=1_000_000),
        parser.add_argument("--rounds", type=int, default=tables.P999_RUNS_MIN),
        parser.add_argument("--round-s", type=float, default=5.0, help="of a run on 5,000 keys"),
        parser.add_argument("--mixed-requests", type=int, default=10_000, help="in each run"),
        parser.add_argument("--fixed-rate-requests", type=int, default=34_000, help="in each run"),
        parser.add_argument("--rate", type=float, default=500.0),
        parser.add_argument("--warm-s-max", type=float, default=900.0),
    )
    options = parser.parse_args()
    if min(*options.rates, *(getattr(options, number.dest) for number in numbers)) <= 0:
        parser.error("all numbers must be above 0")
    if not TITLES.keys() >= {*options.lines}:
        parser.error(f"the lines are {', '.join(TITLES)}")
    if options.chart and "sweep" not in options.lines:
        parser.error("--chart requires the line sweep")
    return options


def compare(directory, nodes, lines, options):
    directory.mkdir(parents=True, exist_ok=True)
    record = directory / "loaded.json"
    loaded = json.loads(record.read_text()) if record.exists() else None
    if loaded["keys"] != options.keys if loaded else any(directory.iterdir()):
        raise SystemExit(f"{directory} has no stores with {options.keys:,} keys: name an empty one")
    # Cassandra's nodes remember each other's ports.
    jars, port = fetch_jars(), loaded["port"] if loaded else free_base_port(2 * nodes + 2)
    with (
        dynamo_cluster(directory / "dynamo", port, options.node_command, nodes) as ours,
        cassandra_cluster(jars, directory / "cassandra", port + nodes, nodes) as cassandra,
    ):
        comparison = Comparison(ours, cassandra, options)
        load_s = 0 if loaded else comparison.load()
        record.write_text(json.dumps({"keys": options.keys, "port": port}))
        try:
            comparison.run(lines, load_s)
        finally:  # a failure keeps the lines before it
            tell(f"\nThis store; Cassandra {VERSION}. {options.keys:,} keys, {nodes} nodes.\n")
            tell(comparison.tables())
    if options.chart and comparison.sweep:
        p99_ms = {
            rate: [tables.pooled(runs).percentile_ms(99) for runs in both]
            for rate, both in comparison.sweep.items()
        }
        draw_p99_by_load(p99_ms, (ours.name, f"Cassandra {VERSION}"), nodes, options.chart)


def main():
    options = _parse_options()
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is signal.SIG_DFL:  # nohup ignores SIGHUP
            signal.signal(number, lambda number, _: sys.exit(128 + number))
    tell(
        f"{describe_interpreter()}; {len(os.sched_getaffinity(0))} cores;"
        f" {shlex.join(sys.argv[1:])}"
    )
    kept = options.directory
    with nullcontext(kept) if kept else tempfile.TemporaryDirectory() as directory:
        lines_by_size = defaultdict(list)
        for line in TITLES:
            if line in options.lines:
                lines_by_size[options.nodes or (5 if line in FAULTS else 3)].append(line)
        for nodes, lines in lines_by_size.items():
            compare(Path(directory, f"{nodes}-nodes").resolve(), nodes, lines, options)


if __name__ == "__main__":
    main()
