"""`update` of the real client, against simulated nodes."""

import asyncio
import time
from contextlib import AsyncExitStack, suppress
from dataclasses import replace

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo import JSON, Client, DynamoError
from tests.planted.condition_bugs import client_tries_again, without_idempotency_keys
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.clients import with_bucket_types

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

BUCKET_TYPES = {"consistent": {"consistent": True}, "ordinary": {"allow_mult": True}}
OPTIONS = with_bucket_types(WorldOptions(nodes=5, partitions=8), BUCKET_TYPES)


def with_buckets(seed, count, bucket_type, program, options=OPTIONS):
    """Run `program(world, buckets)`. Each bucket has a client of its own, which knows two nodes."""

    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        urls = [*map(url, world.names)] * (count + 1)
        with application(world):
            async with AsyncExitStack() as stack:
                clients = [Client(urls[at : at + 2]) for at in range(count)]
                opened = [await stack.enter_async_context(one) for one in clients]
                buckets = [one.bucket("b", bucket_type=bucket_type, codec=JSON) for one in opened]
                return await program(world, buckets)

    return in_world(seed, options, scenario)


@pytest.mark.parametrize(("bucket_type", "updates"), [("consistent", 50), ("ordinary", 10)])
def test_concurrent_updates_of_one_key_are_not_lost(bucket_type, updates):
    async def count(bucket):
        for _ in range(updates):
            await bucket.update("k", lambda n: (n or 0) + 1)

    async def program(_world, buckets):
        await asyncio.gather(*map(count, buckets))
        return (await buckets[0].get("k")).value

    assert with_buckets(0, 16, bucket_type, program) == 16 * updates


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(3))
def test_no_update_starves_while_32_clients_keep_contending(seed):
    async def count(bucket):
        end_s = time.monotonic() + 45
        updates = 0
        while time.monotonic() < end_s:
            await bucket.update("k", lambda n: (n or 0) + 1)
            updates += 1
        return updates

    async def program(_world, buckets):
        updates = await asyncio.gather(*map(count, buckets))
        assert (await buckets[0].get("k")).value == sum(updates)

    distant = replace(OPTIONS, weather=LatencyProfile(base_s=(0.005, 0.02)))
    with_buckets(seed, 32, "ordinary", program, distant)


def test_update_recreates_deleted_or_expired_key():
    async def program(_world, buckets):
        [bucket] = buckets
        await bucket.put_many({"deleted": 5, "expired": 5}, ttl_s=1)
        await bucket.delete("deleted")
        await asyncio.sleep(2)
        return [await bucket.update(key, lambda n: (n or 0) + 1) for key in ("deleted", "expired")]

    assert with_buckets(0, 1, "consistent", program) == [1, 1]


def append_amid_kills(seed):
    """The entries of a list in the end, those that were acknowledged, and the unknown ones."""
    done, unknown = set(), set()

    async def append(bucket, name):
        for entry in (f"{name}{number}" for number in range(25)):
            try:
                await bucket.update("k", lambda entries, entry=entry: [*(entries or []), entry])
                done.add(entry)
            except DynamoError as error:
                unknown.update([] if error.definite else [entry])
                await asyncio.sleep(0.2)

    async def kill_in_turn(world):
        rng = world.rng("kills")
        while True:
            await asyncio.sleep(rng.uniform(0.02, 0.2))
            world.crash(name := rng.choice(world.names))
            await asyncio.shield(world.start(name))

    async def program(world, buckets):
        kills = asyncio.create_task(kill_in_turn(world))
        await asyncio.gather(*map(append, buckets, "abcd"))
        kills.cancel()
        with suppress(asyncio.CancelledError):
            await kills
        await world.heal_all()
        return (await buckets[0].get("k")).value

    return with_buckets(seed, 4, "consistent", program), done, unknown


@pytest.mark.parametrize("seed", range(4))
def test_updates_apply_exactly_once_while_nodes_are_killed(seed):
    entries, done, unknown = append_amid_kills(seed)
    assert sorted(entries) == sorted(done)
    assert not unknown
    assert len(done) > 50


@pytest.mark.parametrize("seed", range(4))
def test_updates_without_idempotency_keys_apply_at_most_once(seed):
    with without_idempotency_keys():
        entries, done, unknown = append_amid_kills(seed)
    assert len(entries) == len({*entries})
    assert done <= {*entries} <= done | unknown
    assert unknown, "no kill has met a write"
    assert len(done) > len(unknown)


def test_write_repeated_on_failover_is_detected():
    with without_idempotency_keys(), client_tries_again():
        found = (append_amid_kills(seed)[0] for seed in range(10))
        assert any(len(entries) > len({*entries}) for entries in found)
