"""`list_conflicts` during and after a network partition."""

import asyncio
import random
import warnings
from contextlib import asynccontextmanager
from itertools import permutations

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from dynamo import TEXT, Client, PartialResultWarning, Put, StandInWarning, UsageWarning
from dynamo.errors import QuorumError
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.filterwarnings("error::UserWarning")]

TYPES = {
    "carts": {},
    "newest": {"allow_mult": False},
    "lww": {"allow_mult": False, "last_write_wins": True, "dvv_enabled": False},
    "consistent": {"consistent": True},
    "sets": {"datatype": "set"},
}
OPTIONS = WorldOptions(nodes=5, partitions=16, cluster=ClusterConfig(bucket_types=TYPES))
MINORITY = ("n1", "n2")
DETECTION_S = 8
HANDOFF_S = 25


def with_both_sides(program, seed=1):
    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        with application(world):
            async with (
                Client(url("n1"), direct=False) as left,
                Client(url("n3"), direct=False) as right,
            ):
                await program(world, left, right)

    in_world(seed, OPTIONS, scenario)


def carts(client):
    return client.bucket("b", bucket_type="carts", codec=TEXT)


@asynccontextmanager
async def partitioned(world):
    for source, target in permutations(world.names, 2):
        if (source in MINORITY) != (target in MINORITY):
            world.network.cut(source, target, Cut.DROP)
    await asyncio.sleep(DETECTION_S)
    with warnings.catch_warnings(action="ignore", category=StandInWarning):
        yield
    world.network.heal_all()
    await asyncio.sleep(HANDOFF_S)


async def conflicts_in(bucket, **options):
    return [pair async for pair in bucket.list_conflicts(**options)]


def check_exact_listing(key_count, conflict_count, seed):
    keys = [f"k{number}" for number in range(key_count)]
    changed = random.Random(seed).sample(keys, 2 * conflict_count)
    conflicting = changed[:conflict_count]
    deleted = conflicting[::3]

    async def program(world, left, right):
        await carts(left).put_many(dict.fromkeys(keys, "old"), w=3)
        contexts = {key: found.context async for key, found in carts(left).get_each(changed)}
        async with partitioned(world):
            await carts(left).put_many(Put(key, "left", context=contexts[key]) for key in changed)
            await carts(right).delete_many((key, contexts[key]) for key in deleted)
            await carts(right).put_many(
                Put(key, "right", context=contexts[key])
                for key in conflicting
                if key not in deleted
            )
        progress = []
        listed = await conflicts_in(carts(right), on_progress=progress.append)
        assert sorted(key for key, _ in listed) == sorted(conflicting)
        for key, found in listed:
            assert sorted(found.values) == (["left"] if key in deleted else ["left", "right"])
        assert progress == list(range(1, key_count + 1))

    with_both_sides(program, seed)


def test_exactly_the_keys_changed_on_both_sides_are_listed():
    check_exact_listing(100, 12, seed=2)


def test_listing_during_partition_fails_unless_it_may_be_partial():
    keys = [f"k{number}" for number in range(40)]

    async def program(world, left, _right):
        async with partitioned(world):
            await carts(left).put_many(dict.fromkeys(keys, "left"))
            remote = {key for key in keys if not (await carts(left).get(key)).reached_primary}
            with pytest.raises(QuorumError):
                await conflicts_in(carts(left))
            with pytest.warns(PartialResultWarning):
                listed = await conflicts_in(carts(left), r=1, allow_partial=True)
            assert remote
            assert {key for key, error in listed if isinstance(error, QuorumError)} == remote

    with_both_sides(program)


def test_bucket_without_siblings_is_explained():
    async def program(_world, client, _other):
        reasons = {
            "newest": "allow_mult=false",
            "lww": "last_write_wins=true",
            "consistent": "consistent=true",
        }
        for bucket_type, reason in reasons.items():
            with pytest.warns(UsageWarning, match=reason):
                assert await conflicts_in(client.bucket("b", bucket_type=bucket_type)) == []

    with_both_sides(program)


def test_concurrent_updates_of_a_data_type_are_not_listed():
    async def program(world, left, right):
        async with partitioned(world):
            for member, client in (("a", left), ("b", right)):
                bucket = client.bucket("b", bucket_type="sets")
                await bucket.set("merged").add(member)
        assert await conflicts_in(bucket) == []

    with_both_sides(program)
