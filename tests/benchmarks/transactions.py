"""The CPU time of Redis pipelines and transactions, by default and with `independent_keys`.

    python -m tests.benchmarks.transactions [--rounds 5]

One connection to one of three nodes sends each request after the reply to the previous one. Values
have 100 bytes. The two databases take turns, and each result is the median of all rounds.
"""

import argparse
import asyncio
import tempfile
from dataclasses import replace
from pathlib import Path
from statistics import median

import uvloop

from chaos.clusters.local.ports import free_ports
from dynamo.bench.cpu import cpu_s
from dynamo.bench.report import describe_interpreter
from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import tell
from tests.support.processes import free_base_port
from tests.support.redis_client import Error, connected

DEFAULT_DATABASE = 0
INDEPENDENT_DATABASE = 1
SETTLE_S = 0.6
"""Reads of keys that were written more recently than this may be repeated."""


def _sets(count):
    return [("SET", f"key:{number}", "x" * 100) for number in range(count)]


def _increments(count):
    return [("INCR", f"count:{number}") for number in range(count)]


REQUESTS = {
    "MULTI of 2 SETs": ([("MULTI",), *_sets(2), ("EXEC",)], 100),
    "MULTI of 100 SETs": ([("MULTI",), *_sets(100), ("EXEC",)], 10),
    "MULTI of 2 INCRs": ([("MULTI",), *_increments(2), ("EXEC",)], 100),
    "MULTI of 100 INCRs": ([("MULTI",), *_increments(100), ("EXEC",)], 10),
    "MGET of 100 keys": ([("MGET", *(key for _, key, _ in _sets(100)))], 30),
    "Pipeline of 64 SETs": (_sets(64), 10),
    "Pipeline of 64 INCRs": (_increments(64), 5),
}
"""The commands of each request, and how often a round sends it."""


async def _cpu_ms(client, pids, database, commands, count):
    assert await client.ask("SELECT", database) == "OK"
    await asyncio.sleep(SETTLE_S)
    before_s = cpu_s(pids)
    for _ in range(count):
        replies = await client.pipeline(*commands)
        assert not any(isinstance(reply, Error) for reply in replies), replies
    return 1000 * (cpu_s(pids) - before_s) / count


async def _compare(cluster, port, rounds):
    async with Client(cluster.urls) as admin:
        database = admin.bucket(str(INDEPENDENT_DATABASE), bucket_type="redis")
        await database.set_properties({"independent_keys": True})
    pids = [node.pid for node in cluster.nodes.values()]
    async with connected(port) as client:
        for name, (commands, count) in REQUESTS.items():
            used_ms = {DEFAULT_DATABASE: [], INDEPENDENT_DATABASE: []}
            for _ in range(rounds):
                for number, samples in used_ms.items():
                    samples.append(await _cpu_ms(client, pids, number, commands, count))
            default_ms, independent_ms = map(median, used_ms.values())
            tell(
                f"{name:21} {default_ms:6.1f} ms by default, {independent_ms:5.1f} ms with"
                f" independent_keys: {default_ms / independent_ms:.1f} times as much"
            )


async def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    tell(describe_interpreter())
    [port] = free_ports(1)
    with tempfile.TemporaryDirectory() as name:
        async with LocalCluster(
            Path(name),
            nodes=3,
            base_port=free_base_port(3),
            adjust=lambda config: replace(config, redis_port=port * (config.node_id == "n1")),
        ) as cluster:
            await _compare(cluster, port, options.rounds)


if __name__ == "__main__":
    uvloop.run(main())
