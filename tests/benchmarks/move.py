"""Measures a move of data onto a new node: its time, and what requests take before and during it.

    python -m tests.benchmarks.move [--megabytes 1000] [--rate 200] [--p99-ms 20]
    python -m tests.benchmarks.move --cpu [--megabytes 90] [--node-command 'OTHER/bin/dynamo']
    python -m tests.benchmarks.move --pacer [--rate 200]

Three nodes are filled, so that a fourth has to copy the given amount. Meanwhile clients read and
write values of 1 KiB in another bucket at fixed instants, from which their latency counts. The
nodes need more than five times the amount on the disk of the temporary directory.

Each phase tells how much of the CPU was idle, and how much the host of a virtual machine took away
(Linux). Phases in which it took different shares cannot be compared.

With `--cpu` there are no clients. It tells the CPU time of all nodes for each key that moves, less
what they use at rest: for the move, and for dropping the old copies. Each phase lasts until its
changes are in LMDB. There are 16 partitions, so that each has many keys, as in a large store.

With `--pacer` there is only a pacer, on virtual time. It tells what that allows in five minutes to
a move that delays no request, and could copy 100 MB a second.
"""

import argparse
import asyncio
import gc
import itertools
import shlex
import tempfile
import time
from collections import Counter
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

from chaos.simulation.loop import simulate
from dynamo.bench.report import describe_interpreter
from dynamo.client.client import Client
from dynamo.core.cluster.backups import backup_window_s
from dynamo.errors import DynamoError
from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import COMMAND
from dynamo.node.pacing import Pacer
from dynamo.node.streaming.copy_budget import BUSY_PAGE_BYTES_MAX
from dynamo.node.streaming.state_puller import UNIT_BYTES
from dynamo.node.tasks import Tasks
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings
from tests.benchmarks.figures import bench, percentile, tell
from tests.support.processes import eventually, free_base_port

SHARE_OF_FOURTH = 3 / 4
FOREGROUND_KEYS = 1000
MOVE_S_MAX = 3600.0
KEPT_S = backup_window_s(ClusterConfig().stragglers_s_max)
QUIET_S = 5.0
"""A store that has not changed for so long has all that its log holds."""


def _cpu_ticks():
    kinds = ("user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal")
    _, *ticks = Path("/proc/stat").read_text().split(maxsplit=len(kinds) + 1)[:-1]
    return Counter(dict(zip(kinds, map(int, ticks), strict=True)))


class Foreground:
    """Reads and writes in equal parts, in an open loop."""

    def __init__(self, client, rate):
        self._bucket = client.bucket("foreground")
        self._rate = rate
        self._rng = Random(1)

    async def during(self, phase, work):
        """Load the cluster until `work` is done, tell the latencies, and return their p99."""
        taken_ms, failures, began_s = [], [], time.monotonic()
        ticks_before = _cpu_ticks()
        async with asyncio.TaskGroup() as group:
            task = group.create_task(work)
            for due_s in itertools.count(began_s, 1 / self._rate):
                # Timers are up to 1 ms late, which is not the cluster's time.
                await asyncio.sleep(due_s - time.monotonic() - 0.001)
                if task.done():
                    break
                group.create_task(self._request(min(due_s, time.monotonic()), taken_ms, failures))
        ticks = _cpu_ticks() - ticks_before
        tell(
            f"{phase}: {time.monotonic() - began_s:.1f} s, {len(taken_ms)} requests,"
            f" {len(failures)} failed; p50 {percentile(taken_ms, 50):.1f} ms,"
            f" p99 {percentile(taken_ms, 99):.1f} ms,"
            f" max {max(taken_ms):.1f} ms; CPU idle {ticks['idle'] / ticks.total():.0%},"
            f" stolen {ticks['steal'] / ticks.total():.0%}"
        )
        return percentile(taken_ms, 99)

    async def _request(self, since_s, taken_ms, failures):
        key = str(self._rng.randrange(FOREGROUND_KEYS))
        try:
            if self._rng.random() < 0.5:
                await self._bucket.get(key)
            else:
                await self._bucket.put(key, self._rng.randbytes(1024))
        except DynamoError as error:
            failures.append(error)
        taken_ms.append(1000 * (time.monotonic() - since_s))


async def _until_moved(client, node):
    """Asks seldom, so that it is no load of its own."""
    async with asyncio.timeout(MOVE_S_MAX):
        while True:
            await asyncio.sleep(0.5)
            placement = await client.placement()
            if node in placement["members"] and not placement["moving"]:
                return


async def _until_equal(client, what):
    async def is_equal():
        return (await client.divergence(keys_max=0))["equal"]

    await eventually(is_equal, within_s=300, what=what)


async def _fill(cluster, client, options):
    keys = round(options.megabytes * 1e6 / SHARE_OF_FOURTH / options.value_bytes)
    tell(f"{describe_interpreter()}\nwriting {keys} values of {options.value_bytes} bytes")
    await bench(
        cluster.urls, keys=keys, value_bytes=options.value_bytes, w="all", warmup_s=0, duration_s=1
    )
    await _until_equal(client, "all replicas are equal")
    return keys


def _is_in_lmdb(cluster):
    stores = cluster.data_dir.rglob("data.mdb")
    return all(store.stat().st_mtime < time.time() - QUIET_S for store in stores)


def _after(seconds):
    end_s = time.monotonic() + seconds
    return lambda _placement: time.monotonic() > end_s


async def _cpu_during(cluster, client, is_over):
    """The time until `is_over` holds of the placement and all is in LMDB, and its CPU time."""

    def cpu_s():  # by the CPU clock of each process, which includes threads that have ended
        return sum(time.clock_gettime(~node.pid << 3 | 2) for node in cluster.nodes.values())

    began_s, before_s = time.monotonic(), cpu_s()
    async with asyncio.timeout(MOVE_S_MAX):
        while True:
            await asyncio.sleep(1)
            if is_over(await client.placement()) and _is_in_lmdb(cluster):
                return time.monotonic() - began_s, cpu_s() - before_s


async def _measure_cpu(cluster, client, options):
    await _fill(cluster, client, options)
    await cluster.add_nodes(adjust=lambda config: replace(config, join="ask"))
    plan = await client.plan_changes({"join": ["n4"]})
    await _cpu_during(cluster, client, _after(QUIET_S))
    rest_s, resting_cpu_s = await _cpu_during(cluster, client, _after(20))
    began_s = time.monotonic()
    await client.commit_plan(plan["plan"])
    phases = {"move": await _cpu_during(cluster, client, lambda now: not now["moving"])}
    moved_s = time.monotonic()
    await asyncio.sleep(began_s + KEPT_S - time.monotonic())
    phases["drop"] = await _cpu_during(
        cluster, client, _after(moved_s + KEPT_S + QUIET_S - time.monotonic())
    )
    stats = await client.each("stats")
    assert not any(one["orphan_partitions"] for one in stats.values()), "old copies are left"
    await _until_equal(client, "n4 holds what the others hold")
    keys = stats["n4"]["move_keys_copied_total"]
    for name, (took_s, cpu_s) in phases.items():
        each_us = 1e6 * (cpu_s - took_s * resting_cpu_s / rest_s) / keys
        tell(f"{name}: {each_us:.0f} µs of CPU for each of {keys} keys")


async def _measure_latency(cluster, client, options):
    keys = await _fill(cluster, client, options)
    gc.freeze()  # a full collection in this process would count as latency
    foreground = Foreground(client, options.rate)
    await foreground.during("warm-up", asyncio.sleep(options.before_s / 2))
    before_ms = await foreground.during("before", asyncio.sleep(options.before_s))
    await foreground.during("n4 starts", cluster.add_nodes())
    began_s = time.monotonic()
    during_ms = await foreground.during("moving", _until_moved(client, "n4"))
    took_s = time.monotonic() - began_s
    await foreground.during("old copies are dropped", asyncio.sleep(options.before_s / 2))
    replicas = (await client.placement())["replicas"]
    share = sum("n4" in nodes for nodes in replicas) / len(replicas)
    megabytes = share * keys * options.value_bytes / 1e6
    tell(
        f"{megabytes:.0f} MB in {took_s:.1f} s, {megabytes / took_s:.1f} MB/s;"
        f" p99 is {during_ms / before_ms:.2f} times what it was before"
    )
    await _until_equal(client, "n4 holds what the others hold")


async def _paced_bytes_per_s(requests_per_s, loop):
    pacer, rng, copied_bytes = Pacer(loop.time, p99_s_max=0.1), Random(1), 0

    async def request():
        await asyncio.sleep(rng.expovariate(requests_per_s))
        pacer.observe_latency(rng.lognormvariate(-6, 0.5))  # p50 2.5 ms, p99 8 ms

    async def copy():
        nonlocal copied_bytes
        copied_bytes += BUSY_PAGE_BYTES_MAX
        pause_s = pacer.charge_copy_get_pause_ms(BUSY_PAGE_BYTES_MAX / UNIT_BYTES, 0) / 1000
        await asyncio.sleep(max(pause_s, BUSY_PAGE_BYTES_MAX / 100e6))

    tasks = Tasks(tasks_max=3)
    for job, duration_s in (pacer.adapt_rate_after_window, 0), (request, 30), (copy, 300):
        tasks.repeat(job, job.__name__)
        await asyncio.sleep(duration_s)
    await tasks.close()
    return copied_bytes / 300


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--megabytes", type=float, default=1000.0)
    parser.add_argument("--value-bytes", type=int, default=10_000)
    parser.add_argument("--rate", type=float, default=200.0)
    parser.add_argument("--before-s", type=float, default=60.0)
    parser.add_argument("--p99-ms", type=float, default=3.0, help="sets foreground_p99_ms_min")
    parser.add_argument("--cpu", action="store_true")
    parser.add_argument("--node-command", type=shlex.split, default=COMMAND)
    parser.add_argument("--pacer", action="store_true")
    options = parser.parse_args()
    if options.pacer:
        tell(f"{simulate(partial(_paced_bytes_per_s, options.rate)) / 1e6:.0f} MB/s")
    else:
        asyncio.run(_in_cluster(options))


async def _in_cluster(options):
    few = Settings(
        cluster=ClusterConfig(partitions=16), node=NodeConfig(node_id="any", data_dir=Path())
    )
    with tempfile.TemporaryDirectory() as directory:
        async with (
            LocalCluster(
                Path(directory),
                nodes=3,
                base_port=free_base_port(4),
                shared=few if options.cpu else None,
                command=options.node_command,
                adjust=partial(replace, foreground_p99_ms_min=options.p99_ms),
            ) as cluster,
            Client(cluster.urls, timeout_s=60) as client,
        ):
            await (_measure_cpu if options.cpu else _measure_latency)(cluster, client, options)


if __name__ == "__main__":
    main()
