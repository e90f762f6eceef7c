"""A delete removes the versions that it has seen, and a stale replica cannot restore them."""

import asyncio

from dynamo.errors import NotReady
from tests.paper.cluster import LATEST, READS, SIBLINGS, WRITES, context_of, on_cluster
from tests.simulation.support.checks import Outcome


@on_cluster
async def test_delete_with_a_context_keeps_a_concurrent_write(cluster):
    seen = await cluster.put("A", "seen", SIBLINGS, returnbody=True)
    await cluster.put("A", "unseen", SIBLINGS)
    assert (await cluster.delete("E", SIBLINGS, headers=context_of(seen))).status == 204
    assert cluster.stored(SIBLINGS)["A"] == {"unseen"}


@on_cluster
async def test_delete_without_a_context_waits_to_read_most_primaries(cluster):
    await cluster.store_only_on("BC", "v", SIBLINGS)
    cluster.pause("BC", for_s=0.5)
    assert (await cluster.delete("A", SIBLINGS)).status == 204
    assert (await cluster.get("B", SIBLINGS, r=3)).status == 404


@on_cluster
async def test_replica_that_missed_a_delete_neither_counts_nor_restores_the_value(cluster):
    await cluster.put("A", "v", SIBLINGS, w=3)
    cluster.reject("C", WRITES, NotReady)
    assert (await cluster.delete("A", SIBLINGS, pw=3)).outcome is Outcome.UNKNOWN
    await asyncio.sleep(0.02)
    assert cluster.stored(SIBLINGS) == {"A": set(), "B": set(), "C": {"v"}}
    assert (await cluster.get("C", SIBLINGS)).status == 404


@on_cluster
async def test_missing_key_gets_a_tombstone_only_if_absent_nodes_could_hold_a_value(cluster):
    assert (await cluster.delete("A")).status == 404
    assert not cluster.stored()
    await cluster.crash("DE")
    assert (await cluster.delete("A")).status == 404
    assert cluster.stored()["A"] == set()
    assert (await cluster.delete("A", SIBLINGS)).status == 404
    assert not cluster.stored(SIBLINGS)


@on_cluster
async def test_delete_that_misses_most_primaries_conflicts_with_the_value_it_missed(cluster):
    await cluster.store_only_on("BC", "v")
    cluster.reject("BC", READS, NotReady)
    assert (await cluster.delete("A", w=3)).status == 404
    assert (await cluster.get("B", r=1)).status == 300
    assert cluster.stored()["B"] == {"v"}


@on_cluster
async def test_delete_removes_the_value_it_could_not_read_if_the_newest_write_wins(cluster):
    await cluster.store_only_on("BC", "v", LATEST)
    cluster.reject("BC", READS, NotReady)
    assert (await cluster.delete("A", LATEST, w=3)).status == 404
    assert (await cluster.get("B", LATEST, r=1)).status == 404
