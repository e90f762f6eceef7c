"""Runs concurrent calls in the simulator, and prints their outcomes and virtual durations as JSON.

A result must not depend on the order of the calls, which differs between releases.
"""

import asyncio
import json
import logging
import sys
import warnings
from contextlib import suppress
from functools import partial

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.links import LatencyProfile
from chaos.simulation.loop import simulate
from chaos.simulation.world import World, WorldOptions
from dynamo import JSON, Client
from dynamo.settings.schema import ClusterConfig

BUCKET_TYPES = {"siblings": {"allow_mult": True}, "consistent": {"consistent": True}}
ALL_TYPES = ["default", *BUCKET_TYPES]
CONDITIONS = {"healthy": [], "one node down": ["n3"]}
CLIENT_LATENCY_S = 0.01
SCENARIO_S_MAX = 120


def union(siblings):
    return sorted(set().union(*siblings))


def add(bucket, number, **options):
    return bucket.update("k", lambda members: [*(members or []), number], **options)


async def overlap(call, bucket, count=16, interval_s=0, limit_s=None):
    """Start calls at a fixed rate, and describe how they end."""

    async def start(number):
        await asyncio.sleep(number * interval_s)
        async with asyncio.timeout(limit_s):
            await call(bucket, number)

    errors = await asyncio.gather(*map(start, range(count)), return_exceptions=True)
    names = {"success" if error is None else type(error).__name__ for error in errors}
    return " and ".join(sorted(names))


async def add_members(bucket, count=16, **options):
    result = await overlap(add, bucket, count, **options)
    members = (await bucket.get("k")).value or []
    return f"{result}; {'all' if len(set(members)) == count else 'not all'} stored"


async def update_after_timeouts(bucket):
    result = await overlap(add, bucket, limit_s=CLIENT_LATENCY_S)
    return f"{result}; then {await add(bucket, 99)}"


async def cancel_workers(bucket):
    """An update raises an exception, so its task group cancels the other workers."""
    survivors = []

    async def work(number):
        while not asyncio.current_task().cancelling():
            await add(bucket, number)
        survivors.append(number)

    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            for number in range(3):
                group.create_task(work(number))
            await asyncio.sleep(0.2)
            group.create_task(bucket.update("k", lambda _: 1 / 0))
    return "a cancelled update completed" if survivors else "all cancelled"


CALLS = {
    "gets": lambda bucket, _: bucket.get("k"),
    "puts": lambda bucket, number: bucket.put(f"k{number}", [number]),
    "deletes": lambda bucket, number: bucket.delete(f"k{number}"),
    "creations of one key": lambda bucket, number: bucket.put("k", [number], if_none_match=True),
    "updates of separate keys": lambda bucket, number: bucket.update(f"k{number}", lambda _: [1]),
    "updates that write nothing": lambda bucket, _: bucket.update("k", lambda _: None),
}
SCENARIOS = [
    *((name, ALL_TYPES, partial(overlap, call)) for name, call in CALLS.items()),
    ("updates of one key", ALL_TYPES, add_members),
    ("busy key", ["siblings"], partial(add_members, count=100, interval_s=0.025, limit_s=1)),
    ("timeouts", ALL_TYPES, update_after_timeouts),
    ("cancellation", ALL_TYPES, cancel_workers),
]


async def measure(scenario, name, bucket_type):
    clock_s = asyncio.get_running_loop().time
    resolve = union if bucket_type == "siblings" else None
    async with Client([url("n1")]) as client:
        bucket = client.bucket(name, bucket_type=bucket_type, codec=JSON, resolve=resolve)
        started_s = clock_s()
        with warnings.catch_warnings(record=True, action="always", category=UserWarning) as caught:
            try:
                async with asyncio.timeout(SCENARIO_S_MAX):
                    result = await scenario(bucket)
            except Exception as error:
                result = f"raises {type(error).__name__}"
        return result, bool(caught), clock_s() - started_s


async def run_scenarios(seed, loop):
    cluster = ClusterConfig(bucket_types=BUCKET_TYPES)
    weather = LatencyProfile(spike_s=0.002)
    world = World(loop, seed, WorldOptions(nodes=3, partitions=8, cluster=cluster, weather=weather))
    serve_clients(world)
    await world.start_all()
    outcomes = {}
    with application(world):
        for ends in (("client", "n1"), ("n1", "client")):
            world.network.link(*ends).base_s = CLIENT_LATENCY_S
        for condition, victims in CONDITIONS.items():
            for victim in victims:
                world.crash(victim)
            await asyncio.sleep(10)
            for name, bucket_types, scenario in SCENARIOS:
                for bucket_type in bucket_types:
                    step = f"concurrency: {bucket_type} {name} #{condition}"
                    outcomes[step] = await measure(scenario, step, bucket_type)
    return outcomes


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    json.dump(simulate(partial(run_scenarios, int(sys.argv[1]))), sys.stdout, indent=1)
