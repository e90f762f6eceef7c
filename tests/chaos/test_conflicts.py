"""If both sides of a partition accept writes, the bucket's conflict policy decides what is kept.

The reads after a partition use `pr=3`, so their results reflect all three replicas.
"""

import asyncio

import pytest

pytestmark = pytest.mark.core


async def test_default_bucket_keeps_the_writes_of_both_sides(dynamo_cluster, http):
    """A write replaces only the values that its client has read, or that were read for it."""
    cart, note = await http.find_keys("/buckets/shop", 2, replicas="n1,n3,n4")
    await http.preload(cart, "bread")

    # On a healthy cluster, an overwrite without a context replaces the value through any node.
    for node in dynamo_cluster.nodes:
        assert (await http.put(node, note, f"from {node}")).status == 204
        read = await http.get("n1", note)
        assert (read.status, read.text) == (200, f"from {node}")

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        for node, item in [("n1", "milk"), ("n3", "eggs")]:
            read = await http.get(node, cart)
            update = await http.put(node, cart, f"{read.text}, {item}", context=read.context)
            overwrite = await http.put(node, note, f"buy {item}")
            assert (update.status, overwrite.status) == (204, 204)

    # Neither side saw the other's writes, so both keys have siblings.
    assert (await http.get_siblings("n5", note, pr=3)).siblings == ["buy eggs", "buy milk"]
    conflict = await http.get_siblings("n5", cart, pr=3)
    assert conflict.siblings == ["bread, eggs", "bread, milk"]

    # A write with the context of that read resolves the conflict.
    assert (await http.put("n5", cart, "bread, eggs, milk", context=conflict.context)).status == 204
    read = await http.get("n1", cart, pr=3)
    assert (read.status, read.text) == (200, "bread, eggs, milk")


async def test_siblings_keep_every_write_even_on_a_side_without_replicas(dynamo_cluster, http):
    """Each side receives ten simultaneous writes. The minority can store them only as hints."""
    bucket = await http.create_bucket("guestbooks", allow_mult=True)
    key = await http.find_key(bucket, replicas="n3,n4,n5")
    entries = {node: [f"{node}-{number}" for number in range(10)] for node in ("n1", "n3")}

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        for node in entries:
            writes = await asyncio.gather(*(http.put(node, key, entry) for entry in entries[node]))
            assert [write.status for write in writes] == [204] * 10
        assert (await http.get_siblings("n1", key)).siblings == entries["n1"]

    assert (await http.get_siblings("n5", key, pr=3)).siblings == entries["n1"] + entries["n3"]


async def test_last_write_wins_loses_an_acknowledged_write(dynamo_cluster, http):
    """The same shopping cart without siblings: the later timestamp wins, and the milk is gone."""
    bucket = await http.create_bucket("carts", last_write_wins=True, dvv_enabled=False)
    cart = await http.find_key(bucket, replicas="n1,n3,n4")
    await http.preload(cart, "bread")

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        for node, item in [("n1", "milk"), ("n3", "eggs")]:
            read = await http.get(node, cart)
            write = await http.put(node, cart, f"{read.text}, {item}", context=read.context)
            assert write.status == 204

    read = await http.get("n1", cart, pr=3)
    assert (read.status, read.text) == (200, "bread, eggs")


async def test_counter_loses_no_increment(dynamo_cluster, http):
    """A counter is a CRDT, so the store merges both sides without the client's help."""
    bucket = await http.create_bucket("likes", datatype="counter")
    key = await http.find_key(bucket, replicas="n1,n3,n4")
    counter = key.replace("/keys/", "/datatypes/")

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        assert (await http.increment("n1", counter, 3)).status == 204
        assert (await http.increment("n3", counter, 4)).status == 204

        assert (await http.get("n1", counter)).json()["value"] == 3
        assert (await http.get("n3", counter)).json()["value"] == 4

    assert (await http.get("n5", counter, pr=3)).json()["value"] == 7
