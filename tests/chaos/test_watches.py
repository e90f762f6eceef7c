"""A watch shows eventual consistency as it happens, without any polling by the application."""

import asyncio
from contextlib import aclosing

import pytest

from dynamo import TEXT
from tests.chaos.support.waiting import WAIT_S_MAX

pytestmark = pytest.mark.core


async def next_values(watch):
    """Wait for the watched key's next state, and return its siblings."""
    async with asyncio.timeout(WAIT_S_MAX):
        _, found = await anext(watch)
    return sorted(found.values)


async def test_two_watches_diverge_during_a_partition_and_converge_after_it(dynamo_cluster, http):
    """Ann and Bob watch the same cart through different nodes, and each adds an item."""
    cart = await http.find_key("/buckets/carts", replicas="n1,n3,n4")
    bread = await http.preload(cart, "bread")

    def watch_cart(client):
        carts = client.bucket("carts", codec=TEXT)
        return aclosing(carts.watch(cart.rpartition("/")[2]))

    async with (
        dynamo_cluster.client("n1") as minority,
        dynamo_cluster.client("n3") as majority,
        watch_cart(minority) as ann,
        watch_cart(majority) as bob,
    ):
        assert await next_values(ann) == ["bread"]
        assert await next_values(bob) == ["bread"]

        async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
            assert (await http.put("n1", cart, "bread, milk", context=bread)).status == 204
            assert (await http.put("n3", cart, "bread, eggs", context=bread)).status == 204

            assert await next_values(ann) == ["bread, milk"]
            assert await next_values(bob) == ["bread, eggs"]

        # No client reads or writes the key again, yet both watches report both siblings.
        assert await next_values(ann) == ["bread, eggs", "bread, milk"]
        assert await next_values(bob) == ["bread, eggs", "bread, milk"]
