"""A sloppy bucket with siblings accepts sloppy conditions from the first moment of a partition."""

import asyncio
from itertools import product

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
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


def count_failures(seed, cuts, mode):
    async def scenario(world):
        await world.start_all()
        ports = HttpPorts(world)

        async def create(number):
            await asyncio.sleep(number * PAUSE_S)
            node, path = world.names[number % 5], f"/types/carts/buckets/b/keys/k{number}"
            path += "?sloppy_condition=true"
            headers = {"Content-Type": "text/plain", "If-None-Match": "*"}
            return (await ports.ask(node, "PUT", path, headers, b"x")).status != 204

        for source, target in cuts:
            world.network.cut(source, target, mode)
        return sum(await asyncio.gather(*map(create, range(WRITES))))

    return in_world(seed, OPTIONS, scenario)


@pytest.mark.parametrize("mode", Cut, ids=lambda mode: mode.value)
@pytest.mark.parametrize("shape", CUTS)
@pytest.mark.sample_combinations
def test_no_conditional_write_fails_in_network_partition(shape, mode):
    assert count_failures(0, CUTS[shape], mode) == 0


def test_missing_coordinator_probe_is_detected():
    with coordinator_is_not_probed():
        assert count_failures(0, CUTS["two sides"], Cut.DROP) > 0
