"""Replicas converge over a link that is too slow to carry a value within a message's timeout."""

from random import Random

from tests.chaos.support.waiting import wait_until

KB_PER_S = 100
LARGE_VALUE = Random(0).randbytes(200_000).hex()
"""Even compressed, it needs over 2 s to cross the link. A message times out after about 1 s."""


async def test_large_hint_crosses_a_slow_link_without_blocking_it(dynamo_cluster, http):
    """The hint travels in pieces, so other requests get their turn between them."""
    await dynamo_cluster.reset(hinted_handoff=True, read_repair=False, anti_entropy=False)
    large_key, small_key = await http.find_keys("/buckets/photos", 2, replicas="n1,n3,n4")
    await http.preload(small_key, "small")
    await dynamo_cluster.throttle("n1", "n5", kb_per_s=KB_PER_S)  # Toxiproxy's bandwidth toxic

    # The write misses n1, so n5 keeps a hint. The link stays slow after the partition has healed.
    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        assert (await http.put("n3", large_key, LARGE_VALUE, w=3)).status == 204
        assert await http.hint_targets("n5", large_key) == ["n1"]

    await wait_until(lambda: http.count_slow_links("n5"), equals=1)
    assert (await http.get("n5", small_key, r=3, pr=3)).text == "small"

    await wait_until(lambda: http.stored_values("n1", large_key), equals=[LARGE_VALUE])
