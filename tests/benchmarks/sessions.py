"""Violations of read-your-writes and monotonic reads, with and without a session token.

    python -m tests.benchmarks.sessions [--operations 10000] [--first-seed 0]

In the simulation: five nodes, R = W = 1, sloppy quorums, each request through a random node, while
links are cut and nodes are killed. With a token, only the type `newest` has rare violations: clocks
decide there between a put and an earlier delete that its node could not reach.
"""

import argparse
import asyncio
import itertools
import sys
from collections import Counter

from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.properties import RequestOptions
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.cluster.nemesis import LINKS, Nemesis, Troubles
from tests.simulation.swarm.cluster.ttl_clients import LONG_S, Visitors, Visits

TYPES = {"siblings": {"allow_mult": True}, "newest": {"allow_mult": False}}
OPTIONS = WorldOptions(nodes=5, clocks_ms=5000, cluster=ClusterConfig(bucket_types=TYPES))
TROUBLES = Troubles(kinds=(*LINKS, "kill", "kill", "power"))
KEYS = [f"{prefix}s{number}" for prefix in ("", "siblings/", "newest/") for number in range(4)]


def visit(seed: int, lasts_s: float, *, with_token: bool) -> Counter[str]:
    """What the clients of one world count."""
    visits = Visits(
        clients=6,
        keys=KEYS,
        pause_s=0.1,
        quorums=[RequestOptions(r=1, w=1, dw=1)],
        ttls_s=(0, LONG_S),
        with_token=with_token,
    )

    async def scenario(world):
        await world.start_all()
        visitors, nemesis = Visitors(world, visits), Nemesis(world, TROUBLES)
        until_s = world.loop.time() + lasts_s
        await asyncio.gather(visitors.run(until_s), nemesis.run(until_s))
        found = Counter(operations=visitors.counts.total(), faults=nemesis.counts.total())
        found.update(visitors.counts, violations=len(visitors.violations))
        return found

    return in_world(seed, OPTIONS, scenario)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--operations", type=int, default=10_000)
    parser.add_argument("--first-seed", type=int, default=0)
    asked = parser.parse_args()
    for with_token in (True, False):
        total, seeds = Counter(), itertools.count(asked.first_seed)
        while total["operations"] < asked.operations:
            total.update(visit(next(seeds), 30.0, with_token=with_token))
        sys.stdout.write(f"{with_token=}: {dict(sorted(total.items()))}\n")


if __name__ == "__main__":
    main()
