"""Forwarding (Dynamo §4.5) keeps a write's meaning, and applies the write at most once."""

import asyncio
from functools import partial
from unittest.mock import patch

from chaos.simulation.front_ends import serve_clients
from chaos.simulation.world import until
from dynamo.core.cluster.ring import PreferenceList, Route, Slot
from dynamo.errors import NotReady, PeerLost, StaleEpoch
from dynamo.node.requests.writes.forwarder import primaries_before_me
from dynamo.node.requests.writes.put import PutSteps
from dynamo.process.ticks import FREEZE_S_MIN
from tests.paper.cluster import FORWARDS, SIBLINGS, WRITES, context_of, on_cluster
from tests.simulation.support.checks import Outcome

on_cluster_with_freeze_guard = partial(on_cluster, prepare=serve_clients)


def test_write_is_offered_only_to_earlier_primaries_with_a_complete_copy():
    preference = PreferenceList(
        primaries=("A", "B", "C", "new"), joining_replicas=("new",), stand_ins=("D", "E"), slots=()
    )
    route = Route((Slot("D", "A"), Slot("B"), Slot("C"), Slot("new")), preference, epoch=1)
    assert primaries_before_me("B", route) == []
    assert primaries_before_me("C", route) == ["B"]
    for node in ("D", "E", "new"):
        assert primaries_before_me(node, route) == ["B", "C"]


@on_cluster
async def test_forwarded_write_replaces_exactly_the_versions_in_its_context(cluster):
    seen = await cluster.put("E", "seen", SIBLINGS, returnbody=True)
    await cluster.put("E", "unseen", SIBLINGS)
    await cluster.put("E", "new", SIBLINGS, headers=context_of(seen))
    assert cluster.transcript.count(f"E -> A  forward {SIBLINGS}") == 3
    assert cluster.stored(SIBLINGS)["A"] == {"unseen", "new"}


@on_cluster
async def test_forwarded_write_keeps_its_quorum(cluster):
    await cluster.crash("C")
    assert (await cluster.put("E", "v", pw=3)).outcome is Outcome.FAILED
    assert (await cluster.put("E", "v", w=3, sloppy_quorum=False)).outcome is Outcome.FAILED
    assert not cluster.stored()
    cluster.reject("DE", WRITES, NotReady)
    for parameter in ("w", "dw", "node_confirms"):
        assert (await cluster.put("E", "v", **{parameter: 3})).status == 503


@on_cluster
async def test_write_with_a_lost_reply_is_not_forwarded_again(cluster):
    write = asyncio.create_task(cluster.put("E", "v", SIBLINGS))
    await until(lambda: bool(cluster.stored(SIBLINGS)), within_s=1, every_s=0.0002)
    cluster.world.network.reset(cluster.names["E"], cluster.names["A"])
    assert (await write).outcome is Outcome.UNKNOWN
    assert (await cluster.get("A", SIBLINGS, r=3)).status == 200


@on_cluster
async def test_write_is_not_taken_from_a_slow_coordinator(cluster):
    write = asyncio.create_task(cluster.put("E", "v", SIBLINGS, timeout=900))
    await until(lambda: bool(cluster.stored(SIBLINGS)), within_s=1, every_s=0.0002)
    cluster.pause("A", for_s=1)
    assert (await write).outcome is Outcome.UNKNOWN
    assert (await cluster.get("B", SIBLINGS)).status == 200


@on_cluster
async def test_partly_stored_write_is_not_forwarded_again(cluster):
    cluster.reject("BC", WRITES, PeerLost)
    assert (await cluster.put("E", "v", sloppy_quorum=False)).outcome is Outcome.UNKNOWN
    await asyncio.sleep(0.02)
    assert cluster.stored() == {"A": {"v"}}


@on_cluster
async def test_partly_stored_write_is_not_coordinated_again_by_its_sender(cluster):
    cluster.reject("BCDE", WRITES, PeerLost)
    assert (await cluster.put("E", "v", SIBLINGS)).outcome is Outcome.UNKNOWN
    assert not any(line.startswith("E -> A  write") for line in cluster.transcript)


@on_cluster
async def test_write_skips_a_primary_that_cannot_reach_a_quorum(cluster):
    await cluster.partition("A", "BC")
    assert (await cluster.put("E", "v", sloppy_quorum=False)).status == 204
    assert cluster.stored() == {"B": {"v"}, "C": {"v"}}


@on_cluster
async def test_write_interrupted_by_a_placement_change_has_an_unknown_outcome(cluster):
    cluster.reject("A", FORWARDS, NotReady)
    cluster.reject("AC", WRITES, StaleEpoch)
    assert (await cluster.put("E", "v", timeout=200)).outcome is Outcome.UNKNOWN
    assert (await cluster.put("B", "v", timeout=200)).outcome is Outcome.UNKNOWN
    assert cluster.stored() == {"B": {"v"}}


@on_cluster
async def test_write_waits_for_a_briefly_stalled_primary_to_coordinate_it(cluster):
    cluster.pause("ABC", for_s=0.5)
    assert (await cluster.put("E", "v")).status == 204
    assert sum("forward" in line for line in cluster.transcript) == 1


@on_cluster
async def test_write_that_timed_out_at_a_paused_coordinator_cannot_replace_a_newer_one(cluster):
    write = asyncio.create_task(cluster.put("E", "old", timeout=200))
    await until(lambda: "E -> A  forward k" in cluster.transcript, within_s=1, every_s=0.0001)
    cluster.pause("A", for_s=1)
    assert (await write).outcome is Outcome.UNKNOWN
    assert (await cluster.put("B", "new")).status == 204
    await asyncio.sleep(1)
    assert (await cluster.get("B", r=3)).body == b"new"


@on_cluster_with_freeze_guard
async def test_write_that_failed_while_its_coordinator_was_frozen_is_not_applied(cluster):
    receive = PutSteps.from_message

    def receive_and_freeze(*arguments):
        cluster.world.pause(cluster.names["A"])
        return receive(*arguments)

    with patch.object(PutSteps, "from_message", receive_and_freeze):
        write = asyncio.create_task(cluster.put("E", "old", timeout=5000))
        await asyncio.sleep(0.02)
    cluster.world.network.reset(cluster.names["E"], cluster.names["A"])
    assert (await write).outcome is Outcome.UNKNOWN
    assert (await cluster.put("B", "new")).status == 204
    await asyncio.sleep(FREEZE_S_MIN)
    cluster.world.resume(cluster.names["A"])
    await asyncio.sleep(0.1)
    assert (await cluster.get("B", pr=3)).body == b"new"
    assert "A -> B  write k" not in cluster.transcript


@on_cluster
async def test_only_reads_give_up_on_a_coordinator_that_stalls_after_receiving_them(cluster):
    await cluster.put("A", "v", "consistent/k")
    cluster.delay("A", "BC", 0.005)
    paths = [{"trace": False}, {"trace": True}]
    writes = asyncio.gather(*(cluster.put("E", "v", SIBLINGS, **path) for path in paths))
    reads = asyncio.gather(
        *(cluster.get("E", "consistent/k", timeout=800, **path) for path in paths)
    )
    await asyncio.sleep(0.005)
    cluster.pause("A", for_s=0.9)
    assert [reply.status for reply in await reads] == [200, 200]
    assert [reply.status for reply in await writes] == [204, 204]
