"""Measures work in bulk: a rebuild, a join with its drop, the delivery of hints, a restore.

    python -m tests.benchmarks.copies [STEP ...] [--keys 300000] [--value-bytes 200]
    python -m tests.benchmarks.copies rebuild join --keys 200000 --value-bytes 10000 --rate 200
    python -m tests.benchmarks.copies --node-command OTHER/bin/dynamo

The keys are written straight into the stores of three nodes (`stores.py`). Each step tells the CPU
time of all nodes for a key, with their work at rest and the start of a node, until the changes are
in LMDB; and the most memory that one node had allocated (Linux).

With `--rate`, clients read and write meanwhile, as in `move.py`. Their CPU time is included then.
"""

import argparse
import asyncio
import gc
import shlex
import tempfile
import time
from dataclasses import replace
from pathlib import Path

from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import COMMAND
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings
from tests.benchmarks.figures import memory_mb, tell
from tests.benchmarks.move import Foreground
from tests.benchmarks.stores import empty, preload
from tests.support.processes import free_base_port

STEPS = ("refill", "restore", "repeat", "hints", "join")
STEP_S_MAX = 7200.0
QUIET_S = 2.5
"""A store that has not changed for so long has all that its log holds."""


async def until(condition):
    """Asks seldom, so that it is no load of its own."""
    async with asyncio.timeout(STEP_S_MAX):
        while not await condition():  # noqa: ASYNC110  other processes
            await asyncio.sleep(0.7)


class BulkSteps:
    """The steps, on a cluster that has its keys."""

    def __init__(self, cluster, client, options):
        self._cluster, self._client, self._options = cluster, client, options
        self._nodes = cluster.nodes
        self._dump = cluster.data_dir / "all.dump"

    async def rebuild(self):
        async def is_rebuilt():
            stats = await self._stats("n3")
            return stats["expiring_keys"] >= keys // 2 and not stats["refill_nodes_left"]

        keys = self._options.keys
        await self._nodes["n3"].stop()
        await self._measure(
            "refill", keys, until(is_rebuilt), self._nodes["n3"].restart(wiped=True)
        )

    async def restore(self):
        await self._command("dump", self._dump)
        await empty(self._cluster)
        restoring = self._command("restore", "--undelete", self._dump)
        await self._measure("restore", self._options.keys, restoring)

    async def repeat(self):
        """A restore of keys that are there, as after an interruption."""
        if not self._dump.exists():
            await self._command("dump", self._dump)
        await self._measure("repeat", self._options.keys, self._command("restore", self._dump))

    async def hints(self):
        """A third as many further keys, for a node that returns."""
        keys, size = self._options.keys // 3, self._options.value_bytes
        await preload(self._cluster, keys, value_bytes=size, name=b"h", hinted="n3")
        await self._measure(
            "hints", keys, self._until_no("hints_held"), self._nodes["n3"].restart()
        )
        self._options.keys += keys

    async def join(self):
        async def move():
            await self._client.commit_plan(
                (await self._client.plan_changes({"join": ["n4"]}))["plan"]
            )
            await until(is_moved)

        async def is_moved():
            placement = await self._client.placement()
            return "n4" in placement["members"] and not placement["moving"]

        keys = self._options.keys * 3 // 4
        await self._cluster.add_nodes(adjust=lambda config: replace(config, join="ask"))
        await self._measure("join", keys, move())
        await self._measure("then, until dropped", keys, self._until_no("orphan_partitions"))

    async def _stats(self, name):
        async with self._nodes[name].client(60) as client:
            return await client.stats()

    async def _until_no(self, metric):
        async def is_zero():
            for name in self._nodes:
                if (await self._stats(name))[metric]:
                    return False
            return True

        await until(is_zero)

    async def _command(self, *words):
        command = (*self._options.node_command, *words, "--node", self._cluster.urls[0])
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(*command, stdout=pipe, stderr=pipe)
        _, errors = await process.communicate()
        assert process.returncode == 0, errors.decode()

    def _cpu_s(self):
        pids = [node.pid for node in self._nodes.values() if node.pid]
        return {pid: time.clock_gettime(~pid << 3 | 2) for pid in pids}

    async def _is_in_lmdb(self):
        files = [
            file
            for data in self._cluster.data_dir.rglob("data.mdb")
            for file in data.parent.iterdir()
        ]
        return all(
            file.stat().st_mtime < time.time() - QUIET_S
            for file in files
            if file.name != "lock.mdb"
        )

    async def _measure(self, name, keys, work, start=None):
        async def timed():
            nonlocal took_s, peak_mb
            began_s, task = time.monotonic(), asyncio.create_task(work)
            while not task.done():
                await asyncio.wait([task], timeout=0.2)
                peak_mb = max(peak_mb, *(memory_mb(pid)["Anon"] for pid in self._cpu_s()))
            took_s = time.monotonic() - began_s
            await task

        before, took_s, peak_mb = self._cpu_s(), 0, 0
        if start:
            await start
        if self._options.rate:
            await Foreground(self._client, self._options.rate).during(name, timed())
        else:
            await timed()
            await until(self._is_in_lmdb)
        each_s = [round(cpu_s - before.get(pid, 0), 2) for pid, cpu_s in self._cpu_s().items()]
        tell(
            f"{name}: {1e6 * sum(each_s) / keys:.1f} µs of CPU for each of {keys:,} keys {each_s};"
            f" {took_s:.1f} s, {keys * self._options.value_bytes / 1e6 / took_s:.1f} MB/s;"
            f" memory {peak_mb:.0f} MB"
        )


async def main(kind=BulkSteps, names=STEPS, **settings):
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("steps", nargs="*", default=names, help=", ".join(names))
    parser.add_argument("--keys", type=int, default=300_000)
    parser.add_argument("--value-bytes", type=int, default=200)
    parser.add_argument("--partitions", type=int, default=ClusterConfig().partitions)
    parser.add_argument("--rate", type=float, default=0.0, help="requests a second")
    parser.add_argument("--node-command", type=shlex.split, default=COMMAND)
    options = parser.parse_args()
    if unknown := {*options.steps} - {*names}:
        parser.error(f"no such step: {', '.join(unknown)}")
    shared = Settings(
        cluster=ClusterConfig(partitions=options.partitions, **settings),
        node=NodeConfig(node_id="any", data_dir=Path()),
    )
    with tempfile.TemporaryDirectory() as directory:
        cluster = LocalCluster(
            Path(directory),
            nodes=3,
            base_port=free_base_port(4),
            shared=shared,
            command=options.node_command,
            serves_redis=True,
        )
        async with cluster, Client(cluster.urls, timeout_s=60) as client:
            await preload(cluster, options.keys, value_bytes=options.value_bytes)
            gc.freeze()  # a full collection in this process would count as latency
            store_bytes = (await client.stats())["store_bytes"]
            tell(f"a store has {store_bytes / options.keys:,.0f} bytes for each key")
            steps = kind(cluster, client, options)
            for step in filter(options.steps.__contains__, names):
                if options.rate:
                    await Foreground(client, options.rate).during("quiet", asyncio.sleep(20))
                await getattr(steps, step)()
            assert (await client.divergence(keys_max=0))["equal"], "the replicas differ"


if __name__ == "__main__":
    asyncio.run(main())
