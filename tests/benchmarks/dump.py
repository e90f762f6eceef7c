"""The time and the peak memory of `dynamo dump` and `dynamo restore`.

    python -m tests.benchmarks.dump [--keys 1000000] [--value-bytes 100] [--hashes 0]

Three nodes are filled with random values and dumped, and the dump is restored into three empty
ones, twice. Then every key is overwritten there, and rolled back after a dry run of each kind.
Memory is the command's largest resident size, and the most that one node has allocated meanwhile
(Linux).
"""

import argparse
import asyncio
import json
import os
import re
import resource
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from random import Random

from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import memory_mb, tell
from tests.support.processes import dynamo, free_base_port

AT_ONCE = 1000


def _cpu_s(pid):
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _peak_mb(pid):
    """0 once the process has ended."""
    with suppress(OSError, TypeError):
        return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 977
    return 0


async def measure(cluster, *words):
    pids = [node.pid for node in cluster.nodes.values()]

    def cpu_s():
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        return ended.ru_utime + ended.ru_stime + sum(map(_cpu_s, pids))

    began_s, cpu_before_s, command_mb, node_mb = time.monotonic(), cpu_s(), 0, 0
    async with dynamo(*words, "--node", cluster.urls[0]) as command:
        ended = asyncio.create_task(command.process.communicate())
        while not (await asyncio.wait([ended], timeout=0.1))[0]:
            command_mb = max(command_mb, _peak_mb(command.process.pid))
            node_mb = max(node_mb, *(memory_mb(pid)["Anon"] for pid in pids))
        out, errors = ended.result()
        assert command.process.returncode == 0, errors.decode()
    totals = [line for line in out.decode().splitlines() if ": " not in line]
    tell(
        f"{'; '.join(totals)}: {time.monotonic() - began_s:.2f} s, CPU of all"
        f" {cpu_s() - cpu_before_s:.2f} s; command {command_mb:.0f} MB, node {node_mb:.0f} MB"
    )


async def import_hashes(cluster, count, file):
    record = {"value": {f"f{at}": at for at in range(10)}, "content_type": "application/riak_hash"}
    file.write_text("".join(json.dumps({"key": at, **record}) + "\n" for at in range(count)))
    await measure(cluster, "import", "--type", "redis", "0", file)


async def fill(cluster, options, rng):
    async with Client(cluster.urls, timeout_s=120) as client:
        for first in range(0, options.keys, AT_ONCE):
            numbers = range(first, min(first + AT_ONCE, options.keys))
            values = {f"k{number}": rng.randbytes(options.value_bytes) for number in numbers}
            await client.bucket("b").put_many(values)


async def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--hashes", type=int, default=0, help="Redis hashes of ten fields")
    options, rng = parser.parse_args(), Random(1)
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        file = directory / "all.dump"
        source = LocalCluster(directory / "source", nodes=3, base_port=free_base_port(3))
        async with source:
            await fill(source, options, rng)
            if options.hashes:
                await import_hashes(source, options.hashes, directory / "hashes.jsonl")
            for option in ("--no-verify", "--verify") * 3:
                file.unlink(missing_ok=True)
                tell(option)
                await measure(source, "dump", option, file)
        async with LocalCluster(
            directory / "target", nodes=3, base_port=free_base_port(3)
        ) as target:
            await measure(target, "restore", file)
            await measure(target, "restore", file)
            await fill(target, options, rng)
            for words in (["--dry-run"], ["--roll-back", "--dry-run"], ["--roll-back"]):
                tell(" ".join(words))
                await measure(target, "restore", *words, file)


if __name__ == "__main__":
    asyncio.run(main())
