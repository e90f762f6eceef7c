"""If both sides of a partition accept writes, the bucket's conflict policy decides what is kept.

The reads after a partition use `pr=3`, so their results reflect all three replicas.
"""

import asyncio


async def test_concurrent_writes_become_siblings_that_a_context_resolves(dynamo_cluster, http):
    """Vector clocks show that both writes replace the original, and neither replaces the other."""
    bucket = await http.create_bucket("carts", allow_mult=True)
    cart = await http.find_key(bucket, replicas="n1,n3,n4")
    await http.preload(cart, "bread")

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        for node, item in [("n1", "milk"), ("n3", "eggs")]:
            read = await http.get(node, cart)
            write = await http.put(node, cart, f"{read.text}, {item}", context=read.context)
            assert write.status == 204

    conflict = await http.get_siblings("n5", cart, pr=3)
    assert (conflict.status, conflict.siblings) == (300, ["bread, eggs", "bread, milk"])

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
