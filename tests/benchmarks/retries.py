"""The CPU time of a write on three real nodes, with and without an idempotency key.

    python -m tests.benchmarks.retries [--rounds 20] [--base-port 21000]

The workloads alternate in short rounds, so that other load on the machine affects them equally.
Requires Linux.
"""

import argparse
import asyncio
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, contextmanager
from pathlib import Path
from uuid import UUID

from tests.support.http_client import PLAIN, HttpClient

CLIENTS, WRITES = 16, 192
WORKLOADS = {
    # The bucket type, the number of keys, and the numbers of lanes. 0 means no idempotency key.
    "consistent": ("one", WRITES, (0, CLIENTS)),
    "consistent-hot": ("one", 1, (0, CLIENTS, 64, 10**6)),
    "ordinary": ("default", WRITES, (0, CLIENTS)),
}
SETTINGS = """
[cluster]
bucket_types = {{ one = {{ consistent = true }} }}
[node]
node_id = "n{number}"
data_dir = "{folder}/n{number}"
http_port = {http_port}
rpc_port = {rpc_port}
seeds = {seeds}
log_level = "error"
"""


@contextmanager
def three_nodes(base_port, source="."):
    """Run a cluster from the source tree in `source`, and yield its process IDs."""
    seeds = [f"n{number}@127.0.0.1:{base_port + 10 + number}" for number in range(3)]
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        nodes, pipes = [], {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        for number in range(3):
            ports = {"http_port": base_port + number, "rpc_port": base_port + 10 + number}
            path = Path(folder, f"{number}.toml")
            path.write_text(SETTINGS.format(number=number, folder=folder, seeds=seeds, **ports))
            command = sys.executable, "-m", "dynamo", "serve", "--stop-on-eof", "--config", path
            nodes.append(stack.enter_context(subprocess.Popen(command, cwd=source, **pipes)))
        for node in nodes:
            assert node.stdout.readline(), "a node failed to start"
        time.sleep(3)  # a new cluster raises its feature level
        yield [node.pid for node in nodes]


def cpu_us(pids):
    threads = [path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return sum(int(path.read_text().split()[0]) for path in threads) / 1000


async def write(port, workload, lanes, numbers):
    bucket_type, keys, _ = WORKLOADS[workload]
    client = HttpClient(*await asyncio.open_connection("127.0.0.1", port))
    for number in numbers:
        headers = dict(PLAIN)
        if bucket_type == "one" and number >= keys:
            headers["If-Match"] = "*"
        if lanes:
            sequence = time.time_ns() // 10**6 << 16 | 0x7000 | number % WRITES
            key = UUID(int=sequence << 64 | 2 << 62 | number % lanes)
            headers |= {"Idempotency-Key": str(key), "X-Dynamo-Attempt": "1"}
        path = f"/types/{bucket_type}/buckets/{workload}-{lanes}/keys/{number % keys}"
        response = await client.ask("PUT", path, headers, b"x" * 100)
        assert (response.status, response.headers.get("x-dynamo-warning")) == (204, None), response
    client.writer.close()


async def cpu_us_per_write(pids, port, workload, lanes, round_number):
    """Run one round, with the clients spread over all nodes."""
    numbers, began_us = range(round_number * WRITES, (round_number + 1) * WRITES), cpu_us(pids)
    if round_number == 0:
        await write(port, workload, lanes, [0])  # creates the hot key
        numbers = numbers[1:]
    await asyncio.gather(
        *(write(port + n % 3, workload, lanes, numbers[n::CLIENTS]) for n in range(CLIENTS))
    )
    return (cpu_us(pids) - began_us) / WRITES


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--base-port", type=int, default=21000)
    options, samples = parser.parse_args(), defaultdict(list)
    cases = [(name, lanes) for name, (_, _, counts) in WORKLOADS.items() for lanes in counts]
    with three_nodes(options.base_port) as pids:
        for number in range(options.rounds):
            for case in cases:
                measuring = cpu_us_per_write(pids, options.base_port, *case, number)
                samples[case].append(asyncio.run(measuring))
    for (name, lanes), used in samples.items():
        ratio = statistics.median(a / b for a, b in zip(used, samples[name, 0], strict=True))
        median_us = statistics.median(used)
        sys.stdout.write(f"{name:16}{lanes:8} lanes{median_us:7.0f} us{ratio - 1:+8.1%}\n")


if __name__ == "__main__":
    main()
