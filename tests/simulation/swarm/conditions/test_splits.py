"""In a split, a sloppy bucket with siblings refuses no conditional write that level 5 takes.

Two worlds of one seed get the same split and the same requests. In one the nodes are at level 5,
where a conditional write is a read and then a plain write, as in release 0.5.0.
"""

import asyncio
from itertools import product

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from dynamo.core.cluster.levels import LEVEL_MAX
from tests.planted.condition_bugs import coordinator_is_not_probed
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.clients import with_bucket_types
from tests.simulation.swarm.conditions.http_ports import HttpPorts

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

OPTIONS = with_bucket_types(WorldOptions(nodes=5, partitions=16), {"carts": {"allow_mult": True}})

CUTS = {
    "two sides": [
        *product(["n1", "n2"], ["n3", "n4", "n5"]),
        *product(["n3", "n4", "n5"], ["n1", "n2"]),
    ],
    "one way": [*product(["n1", "n2"], ["n3", "n4", "n5"])],
    "one link": [("n1", "n2"), ("n2", "n1")],
    "a bridge": [*product(["n1", "n2"], ["n4", "n5"]), *product(["n4", "n5"], ["n1", "n2"])],
}

WRITES, PAUSE_S = 150, 0.05
"""They begin with the split, before any node has noticed it."""


def count_failures(seed, cuts, mode, level):
    async def scenario(world):
        for machine in world.machines.values():
            machine.level_max = level
        await world.start_all()
        ports = HttpPorts(world)

        async def create(number):
            await asyncio.sleep(number * PAUSE_S)
            node, path = world.names[number % 5], f"/types/carts/buckets/b/keys/k{number}"
            headers = {"Content-Type": "text/plain", "If-None-Match": "*"}
            return (await ports.ask(node, "PUT", path, headers, b"x")).status != 204

        for source, target in cuts:
            world.network.cut(source, target, mode)
        return sum(await asyncio.gather(*map(create, range(WRITES))))

    return in_world(seed, OPTIONS, scenario)


@pytest.mark.parametrize("mode", Cut, ids=lambda mode: mode.value)
@pytest.mark.parametrize("shape", CUTS)
@pytest.mark.sample_combinations
def test_conditional_write_failures_do_not_exceed_feature_level_5_baseline(shape, mode):
    before, now = (count_failures(0, CUTS[shape], mode, level) for level in (5, LEVEL_MAX))
    assert now <= before


def test_missing_coordinator_probe_is_detected():
    split = 0, CUTS["two sides"], Cut.DROP
    with coordinator_is_not_probed():
        assert count_failures(*split, LEVEL_MAX) > count_failures(*split, 5)
