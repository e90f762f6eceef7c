"""The CPU time of Redis commands on three nodes, beside HTTP on the same nodes and beside Redis.

    python -m tests.benchmarks.redis_port [--rounds 3] [--duration-s 3]

`redis-benchmark` sends the commands, all to one node. Keys, values, connections and Redis's
settings are those of `against_redis.py`.
"""

import argparse
import asyncio
import tempfile
from collections import defaultdict
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median

import uvloop

from chaos.checkers.recordings.values import make_incompressible_text
from chaos.clusters.local.ports import free_ports
from dynamo.bench.cpu import cpu_s
from dynamo.bench.report import describe_interpreter
from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.against_redis import (
    CONNECTIONS,
    KEYS,
    VALUE_BYTES,
    Redis,
    over_http,
    redis_server,
)
from tests.benchmarks.figures import tell
from tests.support.processes import free_base_port
from tests.support.redis_client import connected

DEPTH = 16
"""Commands of a pipeline, and keys of an MGET."""

DEEP_CONNECTIONS = 4
"""For those two. With more, a slow machine would refuse commands as overload."""

_KEYS_A_SECOND = 3000  # about; redis-benchmark takes a count, not a time
_KEY = "key:__rand_int__"
_COUNT = """local count = redis.call('incr', KEYS[1])
if count == 1 then redis.call('expire', KEYS[1], 600) end
return count"""
_DECIDE = "return redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) + 1)"


async def _by_resp(port, pids, keys, *options, connections=CONNECTIONS, keys_each=1):
    """The CPU time of the nodes for each key, in microseconds."""
    before_s = cpu_s(pids)
    common = ("-p", port, "-c", connections, "-r", KEYS, "-d", VALUE_BYTES, "-n", keys // keys_each)
    process = await asyncio.create_subprocess_exec(
        "redis-benchmark", *map(str, (*common, *options)), stdout=asyncio.subprocess.DEVNULL
    )
    assert await process.wait() == 0
    return 1e6 * (cpu_s(pids) - before_s) / keys


async def _servers_us(measuring):
    return (await measuring).servers_us


async def _compare(redis, cluster, port, rounds, duration_s):
    await redis.preload()
    await over_http(cluster.urls, 0.5)
    async with Client(cluster.urls) as admin:
        await admin.bucket("1", bucket_type="redis").set_properties({"independent_keys": True})
    async with connected(port) as client:
        value = make_incompressible_text(VALUE_BYTES).encode()
        sets = [("SET", f"key:{key:012}", value) for key in range(KEYS)]
        assert set(await client.pipeline(*sets)) == {"OK"}
    turn = CONNECTIONS * DEPTH  # so that redis-benchmark sends no more than it is asked to
    keys = max(round(duration_s * _KEYS_A_SECOND / turn), 1) * turn
    resp = partial(_by_resp, port, [node.pid for node in cluster.nodes.values()], keys)
    deep = partial(resp, connections=DEEP_CONNECTIONS)
    http = partial(over_http, cluster.urls[:1], duration_s, "--no-preload")
    runs = {  # each with the run that it is compared with
        "HTTP GET": (lambda: _servers_us(http(read_fraction=1)), "HTTP GET"),
        "GET": (lambda: resp("-t", "get"), "HTTP GET"),
        "GET, pipelined": (lambda: deep("-t", "get", "-P", DEPTH), "HTTP GET"),
        "MGET, each key": (lambda: deep("MGET", *[_KEY] * DEPTH, keys_each=DEPTH), "HTTP GET"),
        "Redis GET": (lambda: _servers_us(redis.reads(duration_s / 4)), "HTTP GET"),
        "HTTP PUT": (lambda: _servers_us(http()), "HTTP PUT"),
        "SET": (lambda: resp("-t", "set"), "HTTP PUT"),
        "SET, pipelined": (lambda: deep("-t", "set", "-P", DEPTH), "HTTP PUT"),
        "same, independent": (lambda: deep("-t", "set", "-P", DEPTH, "--dbnum", 1), "HTTP PUT"),
        "INCR": (lambda: resp("INCR", "count:__rand_int__"), "HTTP PUT"),
        "script that counts": (lambda: resp("EVAL", _COUNT, 1, "count:__rand_int__"), "INCR"),
        "script that decides": (lambda: resp("EVAL", _DECIDE, 1, "count:__rand_int__"), "INCR"),
        "Redis SET, WAIT 1": (lambda: _servers_us(redis.writes(duration_s)), "HTTP PUT"),
    }
    used_us = defaultdict(list)
    for _ in range(rounds):
        for name, (run, _) in runs.items():
            used_us[name].append(await run())
    for name, (_, base) in runs.items():
        ratio = median(one / other for one, other in zip(used_us[name], used_us[base], strict=True))
        each = ", ".join(f"{one:.0f}" for one in used_us[name])
        tell(f"{name:19} {each} us; median {ratio:.2f} of {base}")


async def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--duration-s", type=float, default=3.0)
    options = parser.parse_args()
    tell(describe_interpreter())
    ours, theirs, of_replica = free_ports(3)
    follows = ("--replicaof", "127.0.0.1", str(theirs))
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        async with (
            redis_server(directory / "primary", theirs, "Ready to accept") as primary,
            redis_server(
                directory / "replica", of_replica, "rewrite finished", *follows
            ) as replica,
            LocalCluster(
                directory / "nodes",
                nodes=3,
                base_port=free_base_port(3),
                adjust=lambda config: replace(config, redis_port=ours * (config.node_id == "n1")),
            ) as cluster,
        ):
            redis = Redis(theirs, [primary, replica])
            await _compare(redis, cluster, ours, options.rounds, options.duration_s)


if __name__ == "__main__":
    uvloop.run(main())
