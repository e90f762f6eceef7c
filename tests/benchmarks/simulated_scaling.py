"""Counts the work per request in simulated clusters of increasing size.

    python -m tests.benchmarks.simulated_scaling [--nodes 3 6 12 24 50 100]

Each node receives a burst of 32 requests, half of which are reads. The counts are the same on every
machine. They cover only the burst and its read repair, so they include little background work.
Efficiency is the first cluster's function calls per request divided by each cluster's.
"""

import argparse
import asyncio
import sys
from collections import Counter
from functools import partial
from random import Random

import dynamo
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key, encode_key
from tests.benchmarks.figures import tell
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sockets import HttpSocket

REQUESTS_PER_NODE = 32
STEADY = LatencyProfile(base_s=(0.000499, 0.000499), jitter_s=0, spike_share=0, split_share=0)


async def count_work(world, burst):
    """The store's function calls and peer messages during a burst."""
    servers = [node.links.server for node in world.running_nodes()]
    calls, before = Counter(), sum(server.requests_in for server in servers)
    sys.setprofile(lambda frame, event, _: event == "call" and calls.update([frame.f_code]))
    try:
        await burst()
    finally:
        sys.setprofile(None)
    own = [code for code in calls if code.co_filename.startswith(dynamo.__path__[0])]
    return (
        sum(calls[code] for code in own if not code.co_name.endswith("comp>")),
        sum(server.requests_in for server in servers) - before,
    )


async def send_burst(sockets, commands):
    replies = await asyncio.gather(*map(HttpSocket.pipeline, sockets, commands))
    assert replies == [["OK"]] * len(commands)
    await asyncio.sleep(0.025)


async def measure(world):
    """The calls and messages per request for each kind of routing."""
    await world.start_all()
    await asyncio.sleep(1)
    keys = [f"k{number}" for number in range(REQUESTS_PER_NODE * len(world.names))]
    puts = [("/PUT", key, "x" * 100) for key in keys]
    mixed = [("/GET", key, "") if at % 2 else puts[at] for at, key in enumerate(keys)]
    view = world.node("n1").view
    encoded = [encode_key(Key(b"default", b"b", key.encode())) for key in keys]
    routings = {
        "any node": Random(1).choices(world.names, k=len(keys)),
        "primary": [view.route(key, 3, sloppy=False).slots[0].node for key in encoded],
    }
    costs = {}
    for name, nodes in routings.items():
        sockets = [HttpSocket(world, node) for node in nodes]
        await send_burst(sockets, puts)
        await send_burst(sockets, mixed)
        counts = await count_work(world, partial(send_burst, sockets, mixed))
        costs[name] = [count / len(keys) for count in counts]
    return costs


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 6, 12, 24, 50, 100])
    first_calls = {}
    for nodes in parser.parse_args().nodes:
        options = WorldOptions(
            nodes=nodes, seeds=nodes, partitions=1024, commit_s=(0.002, 0.002), weather=STEADY
        )
        for name, (calls, messages) in in_world(0, options, measure).items():
            share = first_calls.setdefault(name, calls) / calls
            tell(f"{nodes} nodes, {name}: {calls:.0f} calls, {messages:.1f} messages, {share:.0%}")


if __name__ == "__main__":
    main()
