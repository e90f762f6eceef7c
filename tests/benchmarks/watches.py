"""Measures watches on five real nodes, during faults and beside abusive clients.

    python -m tests.benchmarks.watches [SCENARIO ...] [--load 0.4] [--keys 10000] [--unwatched]

    capacity    one node accepts 10,000 watches, rejects the next, and still serves requests
    restart     a rolling restart, in which each node is taken out of the rotation first
    partition   the relay holds back all bytes between n1,n2 and n3,n4,n5 for ten seconds
    abuse       one key is written 1,000 times a second, and 1,000 clients never read their streams

In `restart` and `partition`, watches of 100 keys each cover all keys, and move to a random node
when their stream ends. Requests for those keys are sent on a fixed schedule, and are not retried.
Half of them are writes. The peak is measured without watches. The load stops when the fault ends,
and five seconds later, the last event of each key must equal a read of all replicas.

In `abuse`, each stalled client watches the hot key and 20 keys of 50 kB, which keep changing. The
delay is from sending a write of another key until its event, on the node of the stalled clients.
The three seconds in which they are sent their initial states are reported, but not judged.

A write that is being forwarded when the partition begins can fail, even with `--unwatched`.

Exits with status 1 if a scenario fails. Requires Linux, and an otherwise idle machine.
"""

import argparse
import asyncio
import gc
import json
import math
import os
import random
import re
import resource
import socket
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from itertools import count
from pathlib import Path

import uvloop

from dynamo.bench.schedule import PlannedRequest
from dynamo.core.watch_limits import WATCHES_MAX
from dynamo.local.node_process import COMMAND
from tests.benchmarks.availability import ConnectionPool
from tests.benchmarks.figures import memory_mb, percentile, tell
from tests.benchmarks.partition_onset import (
    NODES,
    PEAK_S,
    SUCCESSES,
    Scenario,
    relayed_cluster,
    saturate,
)
from tests.benchmarks.tail_latency import uniform_mix
from tests.support.processes import eventually

KEYS_PER_WATCH = 100
PARTITION_S = 10.0
CURRENT_S_MAX = 5.0
STALLED_CLIENTS = 1000
LARGE_KEYS = [f"large{number}" for number in range(20)]
HOT_WRITES_PER_S = 1000
OPENING_S = 3.0
ABUSE_S = 10.0
ADDED_DELAY_S_MAX = 0.05
KEPT_MB_MAX = 20
RELEASE_S_MAX = 30.0
WAIT_S = 60.0


def watch_request(keys):
    query = "&".join(f"key={key}" for key in keys)
    return f"GET /buckets/b/watch?{query} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode()


def report(name, text, *, has_passed):
    verdict = "passed" if has_passed else "FAILED"
    tell(f"{name}: {text}; load average {os.getloadavg()[0]:.1f}; {verdict}")
    return has_passed


class Watcher:
    """Follows some keys, and reconnects to a random node when its stream ends."""

    def __init__(self, ports, keys):
        self.ports = ports
        self.keys = keys
        self.values = {}
        self.changed_s = -math.inf
        self.changed = asyncio.Event()
        self.synced = asyncio.Event()

    async def follow(self):
        rng = random.Random(self.keys[0])
        while True:
            port = rng.choice(self.ports)
            with suppress(OSError, EOFError):
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                with closing(writer):
                    writer.write(watch_request(self.keys))
                    if b" 200 " in await reader.readuntil(b"\r\n\r\n"):
                        async for line in reader:
                            self._apply(json.loads(line))
            await asyncio.sleep(0.1)

    def _apply(self, event):
        if "synced" in event:
            self.synced.set()
        elif "key" in event and self.values.get(event["key"]) != values_in(event):
            self.values[event["key"]] = values_in(event)
            self.changed_s = time.monotonic()
            self.changed.set()


def values_in(state):
    """The values of an event or a read, or None after an error."""
    return sorted(value["value"] for value in state["values"]) if "values" in state else None


@asynccontextmanager
async def following(watchers):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(watcher.follow()) for watcher in watchers]
        async with asyncio.timeout(WAIT_S):
            for watcher in watchers:
                await watcher.synced.wait()
        yield
        for task in tasks:
            task.cancel()


@asynccontextmanager
async def sending(rate, send):
    """Call `send` with successive numbers at a fixed rate, and finally wait for the last call."""

    async def schedule():
        began_s = time.monotonic()
        for number in count():
            if (left_s := began_s + number / rate - time.monotonic()) > 0:
                await asyncio.sleep(left_s)
            group.create_task(send(number))

    async with asyncio.TaskGroup() as group:
        scheduler = group.create_task(schedule())
        yield
        scheduler.cancel()


async def wait_until_unwatched(ports):
    async def has_no_watches():
        await asyncio.sleep(0.2)
        _, body = await pool.request("n1", "GET", "/admin/traffic")
        return json.loads(body)["watches"] == 0

    with closing(ConnectionPool(ports)) as pool:
        await eventually(has_no_watches, within_s=WAIT_S, what="all watches have ended")


# -- capacity ------------------------------------------------------------------------------------


async def measure_capacity(relayed):
    async def open_watch(number):
        reader, writer = await asyncio.open_connection("127.0.0.1", relayed.ports["n1"])
        stack.callback(writer.transport.abort)
        writer.write(watch_request([f"k{number}"]))
        status = int((await reader.readline()).split()[1])
        if status == 200:
            await reader.readuntil(b'"synced"')
        return status

    statuses = Counter()
    with ExitStack() as stack, closing(ConnectionPool(relayed.ports)) as pool:
        async with asyncio.timeout(WAIT_S):
            for first in range(0, WATCHES_MAX, 200):
                statuses.update(await asyncio.gather(*map(open_watch, range(first, first + 200))))
            further = await open_watch(WATCHES_MAX)
        write, _ = await pool.request("n1", "PUT", "/buckets/b/keys/k0", "x")
    text = f"{statuses[200]} watches accepted, then status {further}; a write got {write}"
    has_passed = (statuses[200], further, write) == (WATCHES_MAX, 503, 204)
    return report("capacity", text, has_passed=has_passed)


# -- faults --------------------------------------------------------------------------------------


class Load:
    """Reads and writes through the nodes in `rotation`. Each write has a new value."""

    def __init__(self, ports, keys):
        self.pool = ConnectionPool(ports)
        self.rotation = list(NODES)
        self.count = 0
        self.failures = Counter()
        self._running = Counter()
        self._requests = uniform_mix(keys)

    async def send(self, number):
        node = self.rotation[number % len(self.rotation)]
        request = next(self._requests)
        method, body = ("PUT", f"{time.monotonic():<100}") if request.is_write else ("GET", "")
        self._running[node] += 1
        status, text = await self.pool.request(
            node, method, f"/buckets/b/keys/k{request.key}", body
        )
        self._running[node] -= 1
        self.count += 1
        if status not in SUCCESSES:
            self.failures[f"{status} {re.sub(r'[0-9]+', '#', text[:60]).strip()}"] += 1

    @asynccontextmanager
    async def avoiding(self, node):
        self.rotation.remove(node)
        await eventually(lambda: not self._running[node], within_s=WAIT_S, what="requests end")
        self.pool.disconnect(node)
        yield
        self.rotation.append(node)


async def restart_each_node(relayed, load):
    for name in NODES:
        await asyncio.sleep(1.0)
        async with load.avoiding(name):
            await relayed.cluster.nodes[name].restart()
            await relayed.cluster.wait_until_connected(WAIT_S)


async def partition(relayed, _load):
    await relayed.set_fault(Scenario(), is_active=True)
    await asyncio.sleep(PARTITION_S)
    await relayed.set_fault(Scenario(), is_active=False)


FAULTS = {"restart": restart_each_node, "partition": partition}


async def count_outdated(ports, shown):
    """The number of keys whose values in `shown` differ from a read of all replicas."""
    keys = iter(shown)

    async def compare(node):
        outdated = 0
        for key in keys:
            status, body = await pool.request(node, "GET", f"/buckets/b/keys/{key}/versions?r=all")
            if status != 200 or values_in(json.loads(body)) != shown[key]:
                outdated += 1
        return outdated

    with closing(ConnectionPool(ports)) as pool:
        return sum(await asyncio.gather(*map(compare, NODES * 4)))


async def measure_fault(relayed, name, options):
    peak = await saturate(relayed.ports, "default", uniform_mix(options.keys), PEAK_S)
    tell(f"peak: {peak:.0f} requests/s; load average {os.getloadavg()[0]:.1f}")
    keys = [] if options.unwatched else [f"k{number}" for number in range(options.keys)]
    ports = list(relayed.ports.values())
    starts = range(0, len(keys), KEYS_PER_WATCH)
    watchers = [Watcher(ports, keys[start : start + KEYS_PER_WATCH]) for start in starts]
    load = Load(relayed.ports, options.keys)
    async with following(watchers):
        with closing(load.pool):
            async with sending(options.load * peak, load.send):
                await asyncio.sleep(2.0)
                await FAULTS[name](relayed, load)
                ended_s = time.monotonic()
        await asyncio.sleep(ended_s + CURRENT_S_MAX - time.monotonic())
        current_s = max([ended_s, *(watcher.changed_s for watcher in watchers)]) - ended_s
        shown = {key: values for watcher in watchers for key, values in watcher.values.items()}
        await relayed.wait_until_recovered()
        outdated = await count_outdated(relayed.ports, shown)
    failures = dict(load.failures)
    text = (
        f"{load.count} requests, failures {failures}; last event after"
        f" {current_s:.1f} s, {outdated} of {len(shown)} keys outdated"
    )
    return report(name, text, has_passed=not (failures or outdated) and current_s <= CURRENT_S_MAX)


# -- abuse ---------------------------------------------------------------------------------------


async def measure_delays(pool, watcher, duration_s):
    """The median and the 99th percentile of the time from a write until its event, in seconds."""
    delays_s = []
    until_s = time.monotonic() + duration_s
    while (began_s := time.monotonic()) < until_s:
        watcher.changed.clear()
        await pool.request("n2", "PUT", "/buckets/b/keys/quiet", str(began_s))
        await asyncio.wait_for(watcher.changed.wait(), WAIT_S)
        delays_s.append(watcher.changed_s - began_s)
        await asyncio.sleep(0.06)
    return percentile(delays_s, 50), percentile(delays_s, 99)


def open_stalled_watch(port):
    stalled = socket.socket()
    stalled.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    stalled.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)  # as on a real network
    stalled.connect(("127.0.0.1", port))
    stalled.sendall(watch_request(["hot", *LARGE_KEYS]))
    return stalled


async def measure_abuse(relayed):
    pid = relayed.cluster.nodes["n1"].pid
    port = relayed.ports["n1"]
    statuses = Counter()

    def usage():
        return round(memory_mb(pid)["Anon"]), len(list(Path(f"/proc/{pid}/fd").iterdir()))

    async def write_hot(number):
        node = NODES[1 + number % (len(NODES) - 1)]
        status, _ = await pool.request(node, "PUT", "/buckets/b/keys/hot", str(number))
        statuses[status] += 1

    async def write_large(number):
        path = f"/buckets/b/keys/{LARGE_KEYS[number % len(LARGE_KEYS)]}"
        await pool.request("n2", "PUT", path, f"{number:<50000}")

    def has_recovered():
        used_mb, files = usage()
        return used_mb <= before[0] + KEPT_MB_MAX and files <= before[1] + len(NODES)

    before = usage()
    watcher = Watcher([port], ["quiet"])
    with closing(ConnectionPool(relayed.ports)) as pool, ExitStack() as stalled:
        async with (
            following([watcher]),
            sending(HOT_WRITES_PER_S, write_hot),
            sending(len(LARGE_KEYS), write_large),
        ):
            alone_s = await measure_delays(pool, watcher, ABUSE_S / 2)
            for _ in range(STALLED_CLIENTS):
                stalled.enter_context(open_stalled_watch(port))
                await asyncio.sleep(0.001)
            _, opening_s = await measure_delays(pool, watcher, OPENING_S)
            beside_s = await measure_delays(pool, watcher, ABUSE_S)
            during = usage()
    left_s = time.monotonic()
    # A node returns free memory to the system only after it has been idle for some seconds.
    while not has_recovered() and time.monotonic() < left_s + RELEASE_S_MAX:  # noqa: ASYNC110
        await asyncio.sleep(0.5)
    text = (
        f"median and p99 delay {1e3 * alone_s[0]:.0f} and {1e3 * alone_s[1]:.0f} ms with the writes"
        f" alone, {1e3 * beside_s[0]:.0f} and {1e3 * beside_s[1]:.0f} ms with stalled watches, and"
        f" p99 {1e3 * opening_s:.0f} ms while they open; hot writes by status {dict(statuses)};"
        f" (MB, open files) {before} before, {during} during,"
        f" {usage()} after {time.monotonic() - left_s:.0f} s"
    )
    is_prompt = beside_s[0] <= alone_s[0] + ADDED_DELAY_S_MAX
    return report("abuse", text, has_passed=is_prompt and has_recovered())


async def measure(directory, options):
    results = []
    async with relayed_cluster(directory, COMMAND) as relayed:
        if FAULTS.keys() & options.names:
            writes = (PlannedRequest(True, key) for key in range(options.keys))
            await saturate(relayed.ports, "default", writes)
        for name in options.names:
            await relayed.wait_until_recovered()
            await wait_until_unwatched(relayed.ports)
            gc.collect()
            if name in FAULTS:
                results.append(await measure_fault(relayed, name, options))
            elif name == "abuse":
                results.append(await measure_abuse(relayed))
            else:
                results.append(await measure_capacity(relayed))
    return all(results)


def main():
    names = ["abuse", *FAULTS, "capacity"]
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="SCENARIO", default=names)
    parser.add_argument("--load", type=float, default=0.4, help="the share of the peak to send")
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--unwatched", action="store_true", help="run the faults without watches")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in names]:
        parser.error(f"unknown scenario {unknown[0]!r}; choose from {', '.join(names)}")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    gc.disable()
    with tempfile.TemporaryDirectory() as directory:
        sys.exit(0 if uvloop.run(measure(Path(directory), options)) else 1)


if __name__ == "__main__":
    main()
