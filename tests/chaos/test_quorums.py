"""During a network partition, a quorum can be available on both sides or up to date, but not both.

Every key has N = 3 replicas. Most tests place them like this, and send requests to n1 and n3:

      minority    |       majority
    [n1]    n2    |    [n3]   [n4]    n5
"""

import pytest

pytestmark = pytest.mark.core

STRICT = {"sloppy_quorum": False, "allow_mult": False}


async def test_sloppy_quorum_accepts_writes_on_both_sides(dynamo_cluster, http):
    """Each side replaces the replicas that it cannot reach with stand-ins (paper, section 4.6)."""
    key = await http.find_key("/buckets/carts", replicas="n1,n3,n4")

    await dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse")

    assert (await http.put("n1", key, "milk", w=2)).status == 204
    assert (await http.put("n3", key, "eggs", w=2)).status == 204

    # The replicas now disagree. The minority reached W = 2 only because n2 stood in.
    assert await http.stored_values("n1", key) == ["milk"]
    assert (await http.get("n3", key, pr=2)).text == "eggs"
    assert await http.hint_targets("n2", key) in (["n3"], ["n4"])


async def test_w_of_one_stays_writable_on_an_isolated_node(dynamo_cluster, http):
    """With W = 1, one node is enough, even if it is not a replica (paper, section 4.6)."""
    own_key = await http.find_key("/buckets/carts", replicas="n1,n3,n4")
    other_key = await http.find_key("/buckets/carts", replicas="n2,n3,n4")

    async with dynamo_cluster.split("n1", how="refuse"):
        for key in (own_key, other_key):
            assert (await http.put("n1", key, "eggs", w=2)).status == 503
            assert (await http.put("n1", key, "milk", w=1)).status == 204

    await dynamo_cluster.recover()
    for key in (own_key, other_key):
        assert (await http.get("n3", key, pr=3)).text == "milk"


async def test_sloppy_quorum_returns_stale_reads(dynamo_cluster, http):
    """R + W > N guarantees nothing if stand-ins count, because the quorums need not overlap."""
    key = await http.find_key("/buckets/prices", replicas="n1,n3,n4")
    await http.preload(key, "old")

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        assert (await http.put("n3", key, "new", w=2)).status == 204

        read = await http.get("n1", key, r=2)
        assert (read.status, read.text) == (200, "old")

    read = await http.get("n1", key, pr=3)
    assert (read.status, read.text) == (200, "new")


async def test_strict_quorum_rejects_the_minority_of_replicas(dynamo_cluster, http):
    """A key stays available on the side with two of its replicas, even if that side is smaller."""
    bucket = await http.create_bucket("orders", **STRICT)
    key = await http.find_key(bucket, replicas="n1,n3,n4")
    other_key = await http.find_key(bucket, replicas="n1,n2,n3")

    await dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse")

    assert (await http.put("n3", key, "paid", w=2)).status == 204
    assert (await http.put("n1", key, "cancelled", w=2)).status == 503
    assert (await http.get("n3", key, r=2)).text == "paid"
    assert (await http.get("n1", key, r=2)).status == 503

    assert (await http.put("n1", other_key, "paid", w=2)).status == 204
    assert (await http.put("n3", other_key, "cancelled", w=2)).status == 503


async def test_strict_quorum_is_never_stale_if_r_plus_w_exceeds_n(dynamo_cluster, http):
    """Any two replicas include one of the two that stored the write. Repair is not needed."""
    await dynamo_cluster.reset(hinted_handoff=False, read_repair=False, anti_entropy=False)
    bucket = await http.create_bucket("prices", **STRICT)
    key = await http.find_key(bucket, replicas="n1,n3,n4")
    await http.preload(key, "old")

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        assert (await http.put("n3", key, "new", w=2)).status == 204

    # Isolating each replica in turn forces every possible read quorum.
    for isolated in ("n1", "n3", "n4"):
        async with dynamo_cluster.split(isolated, how="refuse"):
            for reader in {"n1", "n3", "n4"} - {isolated}:
                read = await http.get(reader, key, r=2)
                assert (read.status, read.text) == (200, "new")
            assert (await http.get(isolated, key, r=2)).status == 503

    assert await http.stored_values("n1", key) == ["old"]


async def test_strict_quorum_can_be_stale_if_r_and_w_are_one(dynamo_cluster, http):
    """With R + W <= N, a read and a write can succeed without having a replica in common."""
    bucket = await http.create_bucket("prices", **STRICT)
    key = await http.find_key(bucket, replicas="n1,n3,n4")
    await http.preload(key, "old")

    await dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse")

    assert (await http.put("n1", key, "new", w=1, dw=1)).status == 204
    assert (await http.get("n1", key, r=1)).text == "new"

    read = await http.get("n3", key, r=1)
    assert (read.status, read.text) == (200, "old")
