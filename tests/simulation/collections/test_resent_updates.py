"""The resent copy of a data type update or a bulk write is not applied, on any node."""

import asyncio

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, Update
from dynamo.core.ids import Key
from dynamo.core.retries.attempts import Attempt
from dynamo.errors import RequestError
from dynamo.node.requests.scope import RequestScope
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = Key(b"counters", b"b", b"k")
CLUSTER = ClusterConfig(bucket_types={"counters": {"datatype": "counter"}})
OPTIONS = WorldOptions(
    nodes=5, partitions=8, cluster=CLUSTER, weather=LatencyProfile(spike_share=0)
)
NODES = [f"n{number}" for number in range(1, 6)]
INCREMENT = Update((AddInteger(Kind.COUNTER, 1),))


def run(steps):
    async def scenario(world):
        await world.start_all()
        return await steps(world)

    return in_world(1, OPTIONS, scenario)


def new_attempt(world, number=0):
    return Attempt(world.node("n1").cluster_ms().to_bytes(6) + number.to_bytes(10), 1)


async def outcome(world, node, ask):
    try:
        await world.ask(node, ask)
    except RequestError as error:
        return "refused" if error.definite else "unknown"
    return "done"


def increment(world, node, attempt):
    terms = KEY, INCREMENT, RequestOptions(), RequestScope(5.0)
    return outcome(world, node, lambda api: api.datatypes.apply_operations(*terms, attempt=attempt))


def claim(world, node, attempt):
    return outcome(world, node, lambda api: api.retries.claim_bulk_write(attempt, 5.0))


async def total(world):
    terms = KEY, RequestOptions(), RequestScope(5.0)
    found = await world.ask("n1", lambda api: api.datatypes.read(*terms))
    return found.content.root.visible_value(Kind.COUNTER)


@pytest.mark.parametrize("send", [increment, claim])
def test_only_one_copy_of_each_write_takes_effect(send):
    async def steps(world):
        rng = world.rng("copies")

        async def send_copy(attempt):
            await asyncio.sleep(rng.choice([0, 0, 0.001, 0.1]))
            return await send(world, rng.choice(NODES), attempt)

        for number in range(10):
            attempt = new_attempt(world, number)
            outcomes = await asyncio.gather(*(send_copy(attempt) for _ in range(3)))
            assert sorted(outcomes) == ["done", "unknown", "unknown"]
        if send is increment:
            assert await total(world) == 10

        else:
            assert not holders(world, Key(b"default", b"bulk-writes", attempt.key))

    run(steps)


def test_update_that_had_no_effect_can_be_sent_again(monkeypatch):
    def refuse(*_):
        error = RequestError("refused after the update was recorded")
        error.definite = True
        raise error

    async def steps(world):
        attempt = new_attempt(world)
        with monkeypatch.context() as patch:
            patch.setattr("dynamo.core.datatypes.updates.state_after_update", refuse)
            assert await increment(world, "n1", attempt) == "refused"
        assert await increment(world, "n2", attempt) == "done"
        assert await total(world) == 1

    run(steps)


def test_copy_that_is_too_old_to_be_remembered_is_not_applied(monkeypatch):
    monkeypatch.setattr("dynamo.core.retries.recent_attempts.GENERATION_SIZE", 1)

    async def steps(world):
        first = new_attempt(world)
        assert await increment(world, "n1", first) == "done"
        for number in 1, 2:
            await asyncio.sleep(0.1)
            assert await increment(world, "n1", new_attempt(world, number)) == "done"
        assert await increment(world, "n1", first) == "unknown"
        assert await total(world) == 3

    run(steps)


@pytest.mark.parametrize("send", [increment, claim])
def test_writes_succeed_without_the_primaries(send):
    async def steps(world):
        down = primaries(world.node("n1"), KEY)
        attempts = [new_attempt(world, number) for number in range(6)]
        for node in down:
            world.crash(node)
        await asyncio.sleep(0.1)
        node = min(set(NODES).difference(down))
        assert {await send(world, node, attempt) for attempt in attempts} == {"done"}

    run(steps)


@pytest.mark.parametrize("send", [increment, claim])
def test_writes_bypass_a_frozen_coordinator(send):
    async def steps(world):
        frozen, node, _ = primaries(world.node("n1"), KEY)
        attempts = [new_attempt(world, number) for number in range(10)]
        world.pause(frozen)
        outcomes = await asyncio.gather(*(send(world, node, attempt) for attempt in attempts))
        assert set(outcomes) == {"done"}

    run(steps)
