"""The CPU time that logins and TLS add to a request: `python -m tests.benchmarks.security`.

Three clusters of three nodes get the same load at the same time, so that a drift of the machine's
speed affects all alike. The rate is fixed, so that their batches are of the same size.
"""

import asyncio
import statistics
import sys
import time
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from dynamo.bench.plan import BenchPlan, NodeAddress
from dynamo.bench.run import BenchEnvironment, run_benchmark
from dynamo.credentials import find_credentials
from dynamo.local.cluster import LocalCluster
from tests.support.processes import free_base_port

ROUNDS = 5

KINDS = {
    "open": {},
    "logins": {"adjust": partial(replace, logins="required")},
    "logins and TLS": {"secure": True},
}


async def plan_for(cluster):
    login = dict(cluster.credentials)
    if cluster.nodes["n1"].config.logins == "required":
        async with cluster.nodes["n1"].client(30) as admin:
            password = (await admin.users.add("bench")).password
            await admin.users.grant("bench", ["riak_kv.get", "riak_kv.put"], "default", "bench")
        login |= {"user": "bench", "password": password, "login_file": None}
    return BenchPlan(
        nodes=(NodeAddress.parse(cluster.urls[0]),),
        bucket_type="default",
        bucket="bench",
        connections=16,
        rate=150,
        read_fraction=1,
        keys=100,
        value_bytes=1024,
        contexts=False,
        n_val=None,
        quorums=(),
        duration_s=4,
        warmup_s=0.5,
        timeout_s=30,
        deadline_s=None,
        preload=True,
        seed=1,
        credentials=find_credentials(**login),
    )


async def cpu_us(cluster, plan):
    env = BenchEnvironment(
        now_s=time.perf_counter, own_cpu_s=time.process_time, progress=lambda *_: None
    )
    summary = await run_benchmark(plan, env, tuple(node.pid for node in cluster.nodes.values()))
    assert not summary.failed
    return summary.cpu.nodes_us


async def main(directory):
    async with AsyncExitStack() as running:
        plans = {}
        for name, options in KINDS.items():
            cluster = LocalCluster(
                directory / name, nodes=3, base_port=free_base_port(3), **options
            )
            plans[cluster] = await plan_for(await running.enter_async_context(cluster))
        for method, reads in (("GET", 1), ("PUT", 0)):
            rounds = []
            for _ in range(ROUNDS):
                loads = (cpu_us(c, replace(plan, read_fraction=reads)) for c, plan in plans.items())
                rounds.append(await asyncio.gather(*loads))
            open_us = statistics.median(one[0] for one in rounds)
            sys.stdout.write(f"{method}, open: {open_us:.0f} us\n")
            for at, name in list(enumerate(KINDS))[1:]:
                ratios = sorted(one[at] / one[0] for one in rounds)
                middle = statistics.median(ratios)
                spread = f"{ratios[0]:.2f} to {ratios[-1]:.2f}"
                sys.stdout.write(f"{method}, {name}: {middle:.2f} ({spread})\n")


if __name__ == "__main__":
    with TemporaryDirectory() as scratch:
        asyncio.run(main(Path(scratch)))
