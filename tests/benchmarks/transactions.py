"""The CPU time of pipelines and transactions, compared with writes that are not atomic.

    python -m tests.benchmarks.transactions [--rounds 5] [--only redis|http]

One connection to one of three nodes sends each request after the reply to the previous one. Values
have 100 bytes. Redis is compared with `independent_keys`, and HTTP with conditional writes in the
same consistent bucket. The variants take turns, and each result is the median of all rounds.
"""

import argparse
import asyncio
import json
import tempfile
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

import uvloop

from chaos.clusters.local.ports import free_ports
from dynamo.bench.cpu import cpu_s
from dynamo.bench.report import describe_interpreter
from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import tell
from tests.support.http_client import HttpClient
from tests.support.processes import free_base_port
from tests.support.redis_client import Error, connected

DEFAULT_DATABASE = 0
INDEPENDENT_DATABASE = 1
BUCKET_PATH = "/types/one/buckets/b"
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


async def _compare_redis(cluster, port, rounds):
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


async def _conditional_puts(ask, entries):
    for entry in entries:
        headers = {"Content-Type": "text/plain", "X-Riak-Vclock": entry["context"]}
        path = f"{BUCKET_PATH}/keys/{entry['key']}"
        assert (await ask("PUT", path, headers, entry["value"].encode())).status == 204


async def _post(ask, path, entries):
    response = await ask("POST", path, (), json.dumps({"keys": entries}).encode())
    document = json.loads(response.body)
    assert (response.status, document["failed"]) == (200, 0), document
    return document["results"]


async def _bulk_put(ask, entries):
    await _post(ask, f"{BUCKET_PATH}/bulk/put", entries)


async def _transaction(ask, entries):
    await _post(ask, "/transactions", [{**each, "type": "one", "bucket": "b"} for each in entries])


async def _http_cpu_ms(ask, pids, write, key_count, count):
    """The CPU time of `write`. Each call has other keys, so that all can be read beforehand."""
    names = [f"k{number}" for number in range(key_count * count)]
    entries = [
        {"key": found["key"], "value": "x" * 100, "context": found["context"]}
        for found in await _post(ask, f"{BUCKET_PATH}/bulk/get", names)
    ]
    await asyncio.sleep(SETTLE_S)
    before_s = cpu_s(pids)
    for start in range(0, len(entries), key_count):
        await write(ask, entries[start : start + key_count])
    return 1000 * (cpu_s(pids) - before_s) / count


async def _compare_http(cluster, rounds):
    pids = [node.pid for node in cluster.nodes.values()]
    address = urlsplit(cluster.urls[0])
    client = HttpClient(*await asyncio.open_connection(address.hostname, address.port))
    with closing(client.writer):
        await client.ask("PUT", "/admin/bucket-types/one", (), b'{"consistent":true}')
        await client.ask("POST", "/admin/bucket-types/one/activate", (), b"")
        await _bulk_put(client.ask, [{"key": f"k{n}", "value": "x"} for n in range(1000)])
        for key_count, count in ((2, 100), (100, 6)):
            used_ms = {_transaction: [], _conditional_puts: [], _bulk_put: []}
            for _ in range(rounds):
                for write, samples in used_ms.items():
                    samples.append(await _http_cpu_ms(client.ask, pids, write, key_count, count))
            atomic_ms, single_ms, bulk_ms = map(median, used_ms.values())
            tell(
                f"Transaction of {key_count:3} puts {atomic_ms:6.1f} ms:"
                f" {atomic_ms / single_ms:.1f} times conditional puts ({single_ms:.1f} ms),"
                f" {atomic_ms / bulk_ms:.1f} times a bulk put ({bulk_ms:.1f} ms)"
            )


async def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", choices=("redis", "http"))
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
            if options.only != "http":
                await _compare_redis(cluster, port, options.rounds)
            if options.only != "redis":
                await _compare_http(cluster, options.rounds)


if __name__ == "__main__":
    uvloop.run(main())
