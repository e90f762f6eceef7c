"""The lab's prediction of stale reads, against nodes whose links each have their own delay."""

import asyncio
from dataclasses import replace
from functools import partial
from itertools import combinations

import numpy as np
import pytest

from chaos.checkers.predictions.staleness import (
    NO_TIME,
    ReadDelays,
    WriteDelays,
    simulate_visibility,
)
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from tests.simulation.support.asking import get, key_of, put
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(
    nodes=5,
    commit_s=(0.0, 0.0),
    weather=LatencyProfile(split_share=0),
    settings=replace(WorldOptions().settings, read_repair=False, anti_entropy=False),
)


def legs(delays_s, coordinator, replicas):
    """The ways to each replica and back, from the delays of directed links."""
    return (
        tuple(delays_s.get((coordinator, node), NO_TIME) for node in replicas),
        tuple(delays_s.get((node, coordinator), NO_TIME) for node in replicas),
    )


def delay_links(world, rng):
    """Returns samples of each link's delay."""
    samples_s = {}
    for step, pair in enumerate(rng.sample([*combinations(world.names, 2)], 10)):
        span_s = 0.01 * step + 0.002, 0.01 * step + 0.007
        for way in (pair, pair[::-1]):
            world.network.link(*way).draw_latency_s = partial(rng.uniform, *span_s)
            samples_s[way] = np.linspace(*span_s)
    return samples_s


@pytest.mark.parametrize("r", [1, 2])
@pytest.mark.slow
def test_stale_read_rate_matches_prediction(r):
    async def scenario(world):
        await world.start_all()
        rng = world.rng("delays")
        samples_s = delay_links(world, rng)
        seen, predicted = [], []
        for key in map(key_of, map(str, range(70))):
            replicas = primaries(world.node("n1"), key)
            writer = rng.choice(replicas)
            await put(world, writer, key, "x", WriteQuorum(n=3, w=1))
            await asyncio.sleep(0.005)
            reads = (get(world, at, key, ReadQuorum(n=3, r=r)) for at in world.names)
            seen += map(len, await asyncio.gather(*reads))
            there_s, back_s = legs(samples_s, writer, replicas)
            writing = WriteDelays(outward_s=there_s, return_s=back_s, w=1)
            for at in world.names:
                there_s, back_s = legs(samples_s, at, replicas)
                reading = ReadDelays(outward_s=there_s, return_s=back_s, r=r)
                curve = simulate_visibility(writing, reading, np.random.default_rng(0), trials=50)
                predicted.append(curve.consistent_read_chance(0.005))
        assert np.mean(predicted) < 0.95
        assert np.mean(seen) == pytest.approx(np.mean(predicted), abs=0.02)

    in_world(1, OPTIONS, scenario)
