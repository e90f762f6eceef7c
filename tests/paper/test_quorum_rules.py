"""Reads and batched writes count only the replies that their quorums allow (Dynamo §4.5, §4.6)."""

import asyncio

from chaos.simulation.world import until
from dynamo.errors import BadRequest, NotReady, PeerLost, StaleEpoch
from tests.paper.cluster import READS, SIBLINGS, WRITES, context_of, on_cluster
from tests.simulation.support.checks import Outcome


@on_cluster
async def test_each_write_in_a_batch_waits_for_its_own_quorum(cluster):
    cluster.stall_disks("A", for_s=0.02)  # even the coordinator's copy counts only once durable
    cluster.stall_disks("C", for_s=0.01)

    async def holders_at_response(key, **quorum):
        assert (await cluster.put("A", "v", key, **quorum)).status == 204
        return "".join(sorted(cluster.stored(key)))

    assert await asyncio.gather(
        holders_at_response("siblings/one", w=1, dw=1),
        holders_at_response("siblings/built-in-dw", w=1),
        holders_at_response("siblings/two", w=2),
        holders_at_response("siblings/three", w=3),
    ) == ["B", "BC", "BC", "ABC"]


@on_cluster
async def test_stand_ins_count_only_towards_a_sloppy_w(cluster):
    await cluster.crash("C")
    cluster.reject("B", WRITES, NotReady)
    sloppy, primary, strict = await asyncio.gather(
        cluster.put("A", "v", "sloppy"),
        cluster.put("A", "v", "primary", pw=2),
        cluster.put("A", "v", "strict", sloppy_quorum=False),
    )
    assert sloppy.status == 204
    assert primary.outcome is strict.outcome is Outcome.UNKNOWN


@on_cluster
async def test_coordinators_own_hint_does_not_count(cluster):
    await cluster.crash("CDE")
    cluster.stall_disks("B", for_s=1)
    assert (await cluster.put("A", "v", timeout=200)).outcome is Outcome.UNKNOWN
    assert "A -> A  write k, hint for C" in cluster.transcript


@on_cluster
async def test_replica_that_fails_after_the_response_is_replaced(cluster):
    cluster.stall_disks("C", for_s=1)
    assert (await cluster.put("A", "v")).status == 204
    await cluster.crash("C")
    assert "A -> D  write k, hint for C" in cluster.transcript


@on_cluster
async def test_strict_requests_fail_without_effect_while_most_primaries_are_down(cluster):
    await cluster.put("A", "old", w=3)
    await cluster.crash("BC")
    for node in "AE":
        assert (await cluster.get(node)).body == b"old"
        assert (await cluster.get(node, pr=2)).status == 503
        assert (await cluster.get(node, sloppy_quorum=False)).status == 503
        assert (await cluster.put(node, "new", sloppy_quorum=False)).outcome is Outcome.FAILED
        assert (await cluster.delete(node, pr=2)).outcome is Outcome.FAILED
        assert (await cluster.delete(node, pw=2)).outcome is Outcome.FAILED
    await asyncio.sleep(0.02)
    assert cluster.stored() == {"A": {"old"}}


@on_cluster
async def test_only_a_sloppy_read_replaces_failed_primaries(cluster):
    await cluster.put("A", "v", w=3)
    await cluster.crash("C")
    cluster.reject("B", READS, PeerLost)
    assert (await cluster.get("A", sloppy_quorum=False)).status == 503
    cluster.reject("D", READS, PeerLost)
    assert (await cluster.get("A")).body == b"v"


@on_cluster
async def test_strict_read_waits_for_stalled_primaries(cluster):
    await cluster.store_only_on("BC", "v", SIBLINGS)
    cluster.pause("BC", for_s=0.5)
    strict, sloppy = await asyncio.gather(
        cluster.get("A", SIBLINGS, sloppy_quorum=False), cluster.get("A", SIBLINGS)
    )
    assert (strict.status, sloppy.status) == (200, 404)


@on_cluster
async def test_read_waits_for_r_replicas_and_returns_their_conflict(cluster):
    await cluster.put("A", "first", SIBLINGS, w=3)
    await cluster.store_only_on("C", "second", SIBLINGS)
    cluster.delay("A", "C", 0.002)
    assert (await cluster.get("A", SIBLINGS, r=3)).status == 300


@on_cluster
async def test_missing_copy_does_not_count_without_notfound_ok(cluster):
    await cluster.store_only_on("BC", "v")
    assert (await cluster.get("A", r=1, notfound_ok=False)).body == b"v"


@on_cluster
async def test_strict_read_does_not_count_a_primary_that_lost_its_disk(cluster):
    await cluster.store_only_on("BC", "v")
    await cluster.crash("BC")
    cluster.world.wipe(cluster.names["B"])
    cluster.world.machines[cluster.names["B"]].settings["anti_entropy"] = True  # enables rebuilds
    await cluster.world.start(cluster.names["B"])
    view = cluster.world.node(cluster.names["A"]).view
    await until(lambda: cluster.names["B"] in view.reachable, within_s=20)
    await asyncio.sleep(1)
    assert (await cluster.get("A", sloppy_quorum=False)).status == 503
    assert "B -> A  clock" in cluster.transcript


@on_cluster
async def test_session_finds_its_write_beyond_the_read_quorum(cluster):
    cluster.reject("A", WRITES, NotReady)
    written = await cluster.put("B", "v", headers={"X-Dynamo-Session": "new"})
    session = {"X-Dynamo-Session": written.headers["x-dynamo-session"]}
    assert (await cluster.get("A", r=1)).status == 404
    assert (await cluster.get("A", r=1, headers=session)).body == b"v"


@on_cluster
async def test_responses_from_stand_ins_alone_say_so(cluster):
    await cluster.crash("ABC")
    for reply in (await cluster.get("D", SIBLINGS), await cluster.delete("D", SIBLINGS)):
        assert (reply.status, reply.headers["x-dynamo-primaries"]) == (404, "0")


@on_cluster
async def test_consistent_key_is_served_only_by_a_majority(cluster):
    key = "consistent/k"
    old = await cluster.put("A", "old", key, returnbody=True)
    await cluster.partition("BC", "ADE")
    assert (await cluster.put("B", "new", key, headers=context_of(old))).status == 204
    assert (await cluster.put("C", "stale", key, headers=context_of(old))).status == 412
    assert (await cluster.get("A", key, timeout=300)).status == 503


@on_cluster
async def test_write_at_a_stand_in_fails_definitely_only_if_it_can_never_appear(cluster):
    await cluster.crash("ABC")
    cluster.reject("DE", WRITES, BadRequest)
    for key in ("k", SIBLINGS):
        assert (await cluster.put("D", "rejected", key)).outcome is Outcome.FAILED
    cluster.stop_rejecting()
    await cluster.put("D", "next", SIBLINGS)
    assert (await cluster.get("D", SIBLINGS)).body == b"next"

    for key, error_type in (("refused", BadRequest), ("moved", StaleEpoch)):
        cluster.reject("E", WRITES, error_type)
        assert (await cluster.put("D", "partial", key, timeout=200)).outcome is Outcome.UNKNOWN
        assert (await cluster.get("D", key)).body == b"partial"


@on_cluster
async def test_empty_stand_in_does_not_outvote_a_slower_primary(cluster):
    await cluster.store_only_on("BC", "v", SIBLINGS)
    await cluster.crash("C")
    cluster.delay("A", "B", 0.03)
    reads = [cluster.get("A", SIBLINGS, trace=trace) for trace in (False, True)]
    assert [reply.status for reply in await asyncio.gather(*reads)] == [200, 200]
