"""The CPU time of everyday operations, each compared with the nearest cheap operation.

    python -m tests.benchmarks.survey [--sizes 10 1000] [--only REGEX] [--rounds 3]

At a size of N, collections and bulk requests have N items of about 100 bytes, and a value is a
document of N such items. A transaction has a tenth as many keys, but at least two. Requests go to
one of three nodes, one at a time. HTTP and Redis rows count the nodes, and the other rows also
count the client. Each figure is the least of all rounds. Requires Linux and Node.js.

Background work from earlier rows can inflate a figure, so confirm an outlier with `--only`.
"""

import argparse
import asyncio
import http.client
import re
import resource
import subprocess
import tempfile
import time
from contextlib import closing
from functools import cache
from pathlib import Path
from urllib.parse import urlsplit

import redis

from dynamo import SyncClient
from dynamo.bench.report import describe_interpreter
from dynamo.local.cluster import REDIS_PORT_OFFSET, LocalCluster
from tests.benchmarks import survey_operations as operations
from tests.benchmarks.figures import tell
from tests.support.processes import free_base_port

ROUND_S = 0.1

IDLE_CORES = 0.05

SETTLE_S = 0.01
"""The time for the slowest replica to finish its work after the last reply."""

BUCKET_TYPES = {
    "consistent": {"consistent": True},
    "counters": {"datatype": "counter"},
    "sets": {"datatype": "set"},
    "maps": {"datatype": "map"},
    "hlls": {"datatype": "hll"},
}

JAVASCRIPT_EVALUATOR = """
import { createInterface } from "node:readline";
import { Client } from "./dynamo.mjs";
globalThis.client = new Client(process.argv[1]);
const compiled = {};
for await (const line of createInterface({ input: process.stdin })) {
  await (compiled[line] ??= (0, eval)(`async () => { ${line} }`))();
  console.log("done");
}
"""


def _processes_cpu_s(pids):
    """Unlike `dynamo.bench.cpu.cpu_s`, this is not rounded to clock ticks."""
    clock_ids = [~pid << 3 | 2 for pid in pids]  # as from clock_getcpuclockid(3), on Linux
    return sum(map(time.clock_gettime, clock_ids))


def _children_cpu_s():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _wait_until_idle(pids):
    """Wait for the background work of earlier rows, such as the collection of tombstones."""
    for _ in range(10):
        before_s = _processes_cpu_s(pids)
        time.sleep(ROUND_S)
        if _processes_cpu_s(pids) - before_s < IDLE_CORES * ROUND_S:
            return


def _round_ms(work, pids, client_cpu_s):
    nodes_before_s = _processes_cpu_s(pids)
    client_before_s = client_cpu_s()
    ends_s = time.monotonic() + ROUND_S
    count = 0
    while time.monotonic() < ends_s:
        work()
        count += 1
    client_s = client_cpu_s() - client_before_s
    time.sleep(SETTLE_S)
    return 1000 * (client_s + _processes_cpu_s(pids) - nodes_before_s) / count


def _compare(interface, size, rows, pids, client_cpu_s, options):
    """Yield the ratio and the line of each row that has a baseline."""

    @cache
    def cost_ms(name):
        work, _ = rows[name]
        _wait_until_idle(pids)
        work()
        return min(_round_ms(work, pids, client_cpu_s) for _ in range(options.rounds))

    for name, (_, baseline) in rows.items():
        title = f"{interface} {name} ({size})"
        if baseline is not None and re.search(options.only, title):
            ratio = cost_ms(name) / cost_ms(baseline)
            figures = f"{cost_ms(name):8.2f} ms {ratio:6.1f} x {baseline}"
            yield ratio, f"{title:52}{figures} ({cost_ms(baseline):.2f} ms)"


def _survey(url, pids, directory, options):
    address = urlsplit(url)
    with (
        closing(http.client.HTTPConnection(address.hostname, address.port, timeout=60)) as link,
        redis.Redis(address.hostname, address.port + REDIS_PORT_OFFSET) as resp,
        SyncClient(url) as client,
    ):
        for name, properties in BUCKET_TYPES.items():
            client.ensure_bucket_type(name, properties)
        (directory / "dynamo.mjs").write_bytes(operations.request(link, "GET", "/dynamo.js"))
        with subprocess.Popen(
            ["node", "--input-type=module", "--eval", JAVASCRIPT_EVALUATOR, url],
            cwd=directory,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        ) as script:
            interfaces = {
                "HTTP": (operations.http_rows, link, pids, lambda: 0),
                "Redis": (operations.redis_rows, resp, pids, lambda: 0),
                "Python": (operations.python_rows, client, pids, time.process_time),
                "JavaScript": (operations.javascript_rows, script, [*pids, script.pid], lambda: 0),
                "Command": (operations.command_rows, url, pids, _children_cpu_s),
            }
            results = []
            for size in options.sizes:
                data = operations.store_data(client, size)
                for interface, (rows_of, target, *clocks) in interfaces.items():
                    for result in _compare(
                        interface, size, rows_of(target, data), *clocks, options
                    ):
                        results.append(result)
                        tell(result[1])
    tell("\nThe ten highest ratios:")
    for _, line in sorted(results, reverse=True)[:10]:
        tell(line)


async def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 1000], help="from 2 to 1000")
    parser.add_argument("--only", default="", metavar="REGEX", help="measure only matching rows")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    tell(describe_interpreter())
    with tempfile.TemporaryDirectory() as name:
        async with LocalCluster(
            Path(name) / "data", nodes=3, base_port=free_base_port(3), serves_redis=True
        ) as cluster:
            pids = [node.pid for node in cluster.nodes.values()]
            await asyncio.to_thread(_survey, cluster.urls[0], pids, Path(name), options)


if __name__ == "__main__":
    asyncio.run(main())
