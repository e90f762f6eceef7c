"""Requests bypass slow nodes, except where that could lose data or overstate a quorum."""

import asyncio

from dynamo.errors import Overloaded, PeerLost
from tests.paper.cluster import READS, RELAYS, SIBLINGS, on_cluster
from tests.simulation.support.checks import Outcome

CREATE = {"If-None-Match": "*"}


@on_cluster
async def test_only_a_write_that_keeps_siblings_bypasses_most_primaries(cluster):
    cluster.pause("BC", for_s=0.5)
    last_write_wins = asyncio.create_task(cluster.put("A", "v"))
    assert (await cluster.put("A", "v", SIBLINGS)).status == 204
    assert cluster.stored(SIBLINGS).keys() == {"A"}
    assert (await last_write_wins).status == 204
    assert len(cluster.stored()) >= 2


@on_cluster
async def test_stand_in_for_a_dead_primary_does_not_replace_a_stalled_one(cluster):
    await cluster.crash("C")
    await cluster.put("A", "old", "read", w=3)
    await cluster.store_only_on("B", "v", "read")
    cluster.pause("B", for_s=0.4)
    reads = asyncio.gather(cluster.get("A", "read"), cluster.get("A", "read", trace=True))
    assert (await cluster.put("A", "v")).status == 204
    assert "B" in cluster.stored()
    assert [reply.body for reply in await reads] == [b"v", b"v"]


@on_cluster
async def test_read_without_siblings_waits_for_most_primaries(cluster):
    await cluster.store_only_on("BC", "v")
    cluster.pause("BC", for_s=0.5)
    assert (await cluster.get("A")).body == b"v"


@on_cluster
async def test_read_does_not_bypass_its_last_primary_if_that_is_only_slow(cluster):
    await cluster.put("A", "v", SIBLINGS, w=3)
    cluster.delay("ABC", "DE", 0.08)
    assert (await cluster.get("E", SIBLINGS)).body == b"v"


@on_cluster
async def test_read_does_not_replace_overloaded_primaries(cluster):
    cluster.reject("BC", READS, Overloaded)
    assert (await cluster.get("A", SIBLINGS)).status == 503


@on_cluster
async def test_strict_write_is_relayed_and_counts_only_if_the_relay_succeeds(cluster):
    cluster.delay("A", "BC", 5)
    assert (await cluster.put("A", "v", sloppy_quorum=False, timeout=400)).status == 204
    assert len(cluster.stored()) >= 2
    cluster.reject("DE", RELAYS, PeerLost)
    reply = await cluster.put("A", "v", sloppy_quorum=False, timeout=400)
    assert reply.outcome is Outcome.UNKNOWN


@on_cluster
async def test_only_sloppy_reads_without_a_session_see_a_write_that_is_not_durable(cluster):
    await cluster.put("A", "old", SIBLINGS, w=3)
    cluster.stall_disks("ABC", for_s=0.5)
    write = asyncio.create_task(cluster.put("A", "new", SIBLINGS, pw=2))
    await asyncio.sleep(0.3)
    assert (await cluster.get("E", SIBLINGS)).status == 300
    assert (await cluster.get("A", SIBLINGS, r=1)).status == 300
    assert (await cluster.get("E", SIBLINGS, headers={"X-Dynamo-Session": "new"})).body == b"old"
    for trace in (False, True):
        assert (await cluster.get("E", SIBLINGS, sloppy_quorum=False, trace=trace)).body == b"old"
    await write


@on_cluster
async def test_racing_creates_share_a_coordinator_even_if_it_is_slow(cluster):
    cluster.delay("A", "BCDE", 0.3)
    creates = [
        cluster.put(node, "v", SIBLINGS, headers=CREATE, sloppy_condition=True) for node in "ABC"
    ]
    assert sorted(reply.status for reply in await asyncio.gather(*creates)) == [204, 412, 412]
    assert {line[0] for line in cluster.transcript if "write" in line} == {"A"}
    assert cluster.world.sum_counters()["coordinators_bypassed"] == 0


@on_cluster
async def test_forwarded_create_waits_for_the_slow_primaries_that_hold_the_key(cluster):
    await cluster.store_only_on("BC", "old", SIBLINGS)
    cluster.delay("A", "BC", 0.3)
    assert (await cluster.put("E", "new", SIBLINGS, headers=CREATE)).status == 412


@on_cluster
async def test_paxos_write_is_not_relayed_without_its_ballot(cluster):
    cluster.delay("A", "BC", 0.2)
    assert (await cluster.put("A", "v", "consistent/k", trace=True)).status == 204
    assert not any("relay" in line for line in cluster.transcript)


@on_cluster
async def test_strict_create_fences_off_its_stalled_coordinator(cluster):
    cluster.pause("A", for_s=0.4)
    assert (await cluster.put("E", "v", headers=CREATE, sloppy_quorum=False)).status == 204
    assert {line[0] for line in cluster.transcript if "write" in line} == {"B"}
    assert (await cluster.put("A", "v", headers=CREATE)).status == 412


@on_cluster
async def test_create_does_not_read_from_stand_ins_instead_of_stalled_primaries(cluster):
    keys = {"A": "siblings/local", "E": "siblings/forwarded"}
    for key in keys.values():
        await cluster.store_only_on("BC", "old", key)
    cluster.pause("BC", for_s=0.9)
    creates = [cluster.put(node, "new", key, headers=CREATE) for node, key in keys.items()]
    assert [reply.status for reply in await asyncio.gather(*creates)] == [412, 412]
