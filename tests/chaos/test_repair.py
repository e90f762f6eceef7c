"""Three mechanisms restore a replica that missed a write. Each test disables the other two."""

import pytest

from chaos.errors import ClusterError
from tests.chaos.support.waiting import wait_until


@pytest.mark.core
async def test_hinted_handoff_alone_restores_a_replica(dynamo_cluster, http):
    """A stand-in keeps the write, and delivers it when the replica returns (paper, section 4.6)."""
    await dynamo_cluster.reset(hinted_handoff=True, read_repair=False, anti_entropy=False)
    key = await http.find_key("/buckets/prices", replicas="n1,n3,n4")
    await http.preload(key, "old")

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        assert (await http.put("n3", key, "new", w=3)).status == 204
        assert await http.stored_values("n1", key) == ["old"]
        assert await http.hint_targets("n5", key) == ["n1"]

    await wait_until(lambda: http.stored_values("n1", key), equals=["new"])
    await wait_until(lambda: http.hint_targets("n5", key), equals=[])


@pytest.mark.core
async def test_read_repair_alone_restores_a_replica(dynamo_cluster, http):
    """A read that finds a stale replica sends it the newer value (paper, section 5)."""
    await dynamo_cluster.reset(hinted_handoff=False, read_repair=True, anti_entropy=False)
    key = await http.find_key("/buckets/prices", replicas="n1,n3,n4")
    await http.preload(key, "old")

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        assert (await http.put("n3", key, "new", w=2)).status == 204

    # The network has healed, but n1 remains stale until a client reads the key.
    assert await http.stored_values("n1", key) == ["old"]
    assert (await http.get("n3", key, pr=3)).text == "new"
    await wait_until(lambda: http.stored_values("n1", key), equals=["new"])


@pytest.mark.core
async def test_anti_entropy_alone_restores_a_replica(dynamo_cluster, http):
    """Replicas compare Merkle trees, which repairs keys that nobody reads (paper, section 4.7)."""
    await dynamo_cluster.reset(hinted_handoff=False, read_repair=False, anti_entropy=True)
    key = await http.find_key("/buckets/prices", replicas="n1,n3,n4")
    await http.preload(key, "old")

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        assert (await http.put("n3", key, "new", w=3)).status == 204
        assert await http.stored_values("n1", key) == ["old"]

    await wait_until(lambda: http.stored_values("n1", key), equals=["new"])


async def test_wiped_node_stays_empty_without_anti_entropy(dynamo_cluster, http):
    """Rebuilds are part of anti-entropy, so disabling it leaves a wiped node empty."""
    await dynamo_cluster.reset(hinted_handoff=False, read_repair=True, anti_entropy=False)
    key = await http.find_key("/buckets/prices", replicas="n1,n3,n4")
    await http.preload(key, "old")

    await dynamo_cluster.wipe("n1")
    with pytest.raises(ClusterError, match="differ"):
        await dynamo_cluster.recover()
    assert await http.stored_values("n1", key) == []


async def test_cluster_has_not_recovered_while_a_write_exists_only_in_hints(dynamo_cluster, http):
    """The primaries are equal, but only because none of them has the write."""
    await dynamo_cluster.reset(hinted_handoff=False)
    key = await http.find_key("/buckets/prices", replicas="n3,n4,n5")

    await dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse")
    assert (await http.put("n1", key, "new", w=2)).status == 204
    with pytest.raises(ClusterError, match="still pending"):
        await dynamo_cluster.recover()
