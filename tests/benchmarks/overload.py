"""Measures how much of its peak a cluster answers in time while it is asked for much more.

    python -m tests.benchmarks.overload [--times 3] [--rounds 3] [--apart | --equal]

Three real nodes, on Linux. Each round finds the peak of PUTs, with 400 or 1,000 connections. Then
it sends `--times` as many over 8,000 connections, and counts those that succeed within a second.

The load generator needs more CPU for more requests. With `--apart` it gets one core and the nodes
get the others, so they have as much as at their peak. Otherwise it takes what it needs from them.
With `--equal` it gets no more than a node, and may fall behind its schedule.

No test: on a machine that is busy otherwise the figures are worthless.
"""

import argparse
import asyncio
import json
import os
import shlex
import statistics
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import COMMAND
from tests.support.processes import free_base_port

NICE = 5


async def bench(cluster, options):
    """The summary of one run of `dynamo bench` with PUTs to all nodes."""
    urls = ",".join(node.url for node in cluster.nodes.values())
    command = f"-m dynamo bench --node {urls} --read-fraction 0 --no-preload --json - {options}"
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *command.split(),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    output, errors = await process.communicate()
    if not output:
        sys.exit(errors.decode())
    return json.loads(output)["result"]


def line(name, summary):
    ok, late, failed, unsent = (
        summary[count] / summary["duration_s"] for count in ("ok", "late", "failed", "never_sent")
    )
    nodes, load = (summary["cpu"][who] * ok / 1e6 for who in ("nodes_us", "load_us"))
    return (
        f"{name:9}{ok:6.0f}/s in time, {late:.0f} late, {failed:.0f} refused or failed,"
        f" {unsent:.0f} not sent; cores: nodes {nodes:.2f}, load {load:.2f};"
        f" {max(summary['rss_bytes_max'].values()) / 2**20:.0f} MiB a node\n"
    )


def lower_priority(pid):
    """Linux weighs sessions against each other if it has `autogroup`, and else threads."""
    with suppress(FileNotFoundError):
        Path(f"/proc/{pid}/autogroup").write_text(str(NICE))
        time.sleep(0.11)  # it takes ten such changes a second
    for thread in Path(f"/proc/{pid}/task").iterdir():
        os.setpriority(os.PRIO_PROCESS, int(thread.name), NICE)


async def measure(directory, asked):
    if asked.apart:
        *for_nodes, for_load = sorted(os.sched_getaffinity(0))
        os.sched_setaffinity(0, for_nodes)
    async with LocalCluster(
        directory, nodes=3, base_port=free_base_port(3), command=asked.node_command
    ) as cluster:
        if asked.apart:
            os.sched_setaffinity(0, [for_load])
        elif not asked.equal:
            for node in cluster.nodes.values():
                lower_priority(node.pid)
        duration = f"--duration-s {asked.duration_s}"
        shares = []
        for _ in range(asked.rounds):
            runs = [
                await bench(cluster, f"{duration} --connections {asked.connections // part}")
                for part in (20, 8)
            ]
            peak = max(runs, key=lambda run: run["ok_per_s"])
            rate = round(asked.times * peak["ok_per_s"])
            over = await bench(
                cluster,
                f"{duration} --connections {asked.connections} --rate {rate} --deadline-s 1",
            )
            shares.append(over["ok_per_s"] / peak["ok_per_s"])
            seconds = [second["ok"] for second in over["seconds"]]
            sys.stdout.write(line("peak", peak) + line("overload", over))
            sys.stdout.write(f"{shares[-1]:.0%} of the peak; by second: {seconds}\n")
    sys.stdout.write(
        f"median {statistics.median(shares):.0%}, from {min(shares):.0%} to {max(shares):.0%}\n"
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--times", type=float, default=3.0)
    parser.add_argument("--node-command", type=shlex.split, default=COMMAND)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--duration-s", type=float, default=8.0)
    parser.add_argument("--connections", type=int, default=8000)
    parser.add_argument("--apart", action="store_true")
    parser.add_argument("--equal", action="store_true")
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure(Path(directory), asked))


if __name__ == "__main__":
    main()
