"""No node has a global view: each detects failures by itself, and learns of changes by gossip.

These faults drop traffic silently, so the only evidence of them is that heartbeats stop arriving.
"""

import pytest

from tests.chaos.support.waiting import wait_until

pytestmark = pytest.mark.core


async def test_gossip_detects_a_partition_and_converges_afterwards(dynamo_cluster, http):
    """A bucket property that is changed on one side reaches the other side after the partition."""
    props = "/buckets/carts/props"

    async def nodes_with_the_change():
        return [
            node
            for node in dynamo_cluster.nodes
            if (await http.get(node, props)).json()["props"]["allow_mult"]
        ]

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5"):
        await wait_until(lambda: http.peers_down("n1"), equals=["n3", "n4", "n5"])
        await wait_until(lambda: http.peers_down("n3"), equals=["n1", "n2"])

        change = await http.request("PUT", "n1", props, json={"props": {"allow_mult": True}})
        assert change.status == 204
        await wait_until(nodes_with_the_change, equals=["n1", "n2"])

    await wait_until(lambda: http.peers_down("n1"), equals=[])
    await wait_until(lambda: http.peers_down("n3"), equals=[])
    await wait_until(nodes_with_the_change, equals=["n1", "n2", "n3", "n4", "n5"])


async def test_one_way_cut_separates_two_replicas_but_not_their_quorums(dynamo_cluster, http):
    """Nothing from n1 reaches n3, including replies, so each suspects the other."""
    key = await http.find_key("/buckets/prices", replicas="n1,n3,n4")
    await http.preload(key, "old")

    await dynamo_cluster.cut("n1", "n3", one_way=True)

    await wait_until(lambda: http.peers_down("n1"), equals=["n3"])
    await wait_until(lambda: http.peers_down("n3"), equals=["n1"])
    await wait_until(lambda: http.peers_down("n4"), equals=[])

    # Only n4 can still reach all three replicas.
    assert (await http.get("n1", key, pr=3)).status == 503
    assert (await http.get("n3", key, pr=3)).status == 503
    assert (await http.get("n4", key, pr=3)).status == 200

    # Quorums of two overlap at n4, so n3 reads what n1 wrote.
    assert (await http.put("n1", key, "new", pw=2)).status == 204
    read = await http.get("n3", key, pr=2)
    assert (read.status, read.text) == (200, "new")
