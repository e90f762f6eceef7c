"""Stale reads end when the partition ends, and not only when the last hint has been delivered."""

from functools import partial
from random import Random

from tests.chaos.support.waiting import wait_until

BUCKET = "/buckets/orders"
PAGES = [[f"order-{page}-{number}" for number in range(25)] for page in range(12)]
VALUE = Random(0).randbytes(8000).hex()
"""Large values take longer to hand off, so that a few hundred of them make a lasting backlog."""


async def test_reads_are_fresh_without_waiting_for_the_backlog(dynamo_cluster, http):
    """A read has its key's hints delivered first. In the paper, it would miss these writes."""
    await dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse")
    for keys in PAGES:
        assert set(await http.put_many("n1", BUCKET, keys, VALUE)) == {204}

    # Handoff yields to clients, so their requests make the backlog last.
    async with http.keep_busy("n1", "n2"):
        healing = dynamo_cluster.heal()  # awaiting this would wait for the last hint
        for node in dynamo_cluster.nodes:
            await wait_until(partial(http.peers_down, node), equals=[])
        for node in ("n1", "n2"):
            await wait_until(partial(http.unannounced_targets, node), equals=[])

        # Hints are delivered in order, so the newest writes are at the end of the backlog.
        statuses = await http.get_many("n3", BUCKET, PAGES[-1])

    # On an overloaded machine, a replica can give up on a hint. It counts each such read.
    failed_waits = [await http.count_failed_hint_waits(node) for node in dynamo_cluster.nodes]
    assert set(statuses) <= {200, 404}
    assert statuses.count(404) <= sum(failed_waits)

    for keys in PAGES:  # reading the other keys is the fastest way to clear the backlog
        await http.get_many("n3", BUCKET, keys)
    await healing
