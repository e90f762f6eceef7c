"""What the manual tells applications to expect during a network partition or an outage."""

import pytest

from dynamo import DynamoError, Refused
from tests.applications.running import passes

SIDES = ("n1,n2", "n3,n4,n5")
KEYS = [f"user-{number}" for number in range(40)]


def test_nested_map_returns_with_only_the_concurrently_updated_field():
    async def test(simulation):
        async with simulation.client("n1") as client, simulation.client("n3") as other:
            await client.ensure_bucket_type("maps", {"datatype": "map"})
            ours = client.bucket("lists", bucket_type="maps").map("ann")
            theirs = other.bucket("lists", bucket_type="maps").map("ann")
            await ours.update({"item": {"text": "milk", "done": False}}, w="all")
            context = (await theirs.get()).context
            await simulation.split(*SIDES)
            await theirs.update({"item": None}, context=context)
            await ours.update({"item": {"done": True}})
            await simulation.recover()
            assert (await ours.get()).value == {"item": {"done": True}}

    passes(test)


def test_removal_without_primaries_succeeds_with_the_same_context_after_healing():
    async def test(simulation):
        async with simulation.client("n1") as client:
            await client.ensure_bucket_type("sets", {"datatype": "set"})
            carts = client.bucket("carts", bucket_type="sets")
            contexts = {}
            for key in KEYS:
                await carts.set(key).add("milk", "tea", w="all")
                contexts[key] = (await carts.set(key).get()).context
            await simulation.split(*SIDES)
            reads = {key: await carts.set(key).get(allow_partial=True) for key in KEYS}
            key = next(key for key, read in reads.items() if not read.reached_primary)
            with pytest.raises(DynamoError, match="has seen this context") as failure:
                await carts.set(key).remove("milk", context=contexts[key])
            assert (failure.value.status, failure.value.definite) == (503, True)
            await simulation.recover()
            assert (await carts.set(key).get()).value == {"milk", "tea"}
            await carts.set(key).remove("milk", context=contexts[key])
            assert (await carts.set(key).get()).value == {"tea"}

    passes(test)


def test_only_a_new_bucket_type_needs_all_nodes():
    async def test(simulation):
        async with simulation.client("n1") as client:
            await client.ensure_bucket_type("old", {"consistent": True})
            await simulation.kill("n5")
            await client.ensure_bucket_type("old", {"consistent": True})
            with pytest.raises(Refused):
                await client.ensure_bucket_type("new", {"consistent": True})

    passes(test)
