"""The requests that a node sends at rest, by kind, in simulated clusters of several sizes.

    python -m tests.benchmarks.idle [NODES ...]

A figure that grows with the nodes is work that grows with their square.
"""

import asyncio
import sys
from collections import Counter
from dataclasses import replace

from chaos.simulation.world import WorldOptions
from dynamo.rpc.caller import OutgoingConnection
from tests.benchmarks.figures import tell
from tests.planted.replacing import replaced
from tests.simulation.support.scenario import in_world


def requests_at_rest(nodes, *, settle_s=20, for_s=20):
    """By kind, for one node and one second."""
    sent = Counter()

    def counting(send):
        def counted(caller, request, *rest):
            sent[type(request).__name__] += 1 / nodes / for_s
            send(caller, request, *rest)

        return counted

    async def rest(world):
        await world.start_all()
        await asyncio.sleep(settle_s)
        with replaced(OutgoingConnection, "send", counting):
            await asyncio.sleep(for_s)

    options = WorldOptions(nodes=nodes, seeds=nodes, partitions=256)
    in_world(0, replace(options, settings=replace(options.settings, redis_port=6379)), rest)
    return sent


if __name__ == "__main__":
    for nodes in map(int, sys.argv[1:] or (5, 16, 48)):
        sent = requests_at_rest(nodes)
        kinds = ", ".join(f"{kind} {per_s:.1f}" for kind, per_s in sent.most_common())
        tell(f"{nodes} nodes: {sent.total():.1f} a second: {kinds}")
