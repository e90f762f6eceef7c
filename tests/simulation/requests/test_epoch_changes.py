"""Requests that encounter a newer epoch, and notifications to request observers."""

import asyncio
from collections import Counter
from dataclasses import replace
from unittest.mock import patch

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.receipts import Outcome
from dynamo.core.reports.sampling import SAMPLE_EVERY
from dynamo.core.versioning.conditions import Condition
from dynamo.errors import DeadlineExceeded, QuorumError
from dynamo.node.requests.observers import NOTABLE_PER_S_MAX
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.asking import get, key_of, put
from tests.simulation.support.copies import primaries
from tests.simulation.support.one_object import write
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("k")
R1, R3, W3 = ReadQuorum(n=3, r=1), ReadQuorum(n=3, r=3), WriteQuorum(n=3, w=3)
IF_ABSENT = Condition(if_none_match=("*",))
CALM = WorldOptions(weather=LatencyProfile(spike_share=0))


def advance(node):
    """Let a node use an epoch in which all partitions have changed; no gossip tells of it."""
    now = node.ring.placement
    epoch = now.epoch + 1
    node.view.adopt_stored_placement(replace(now, epoch=epoch, changed=[epoch] * len(now.changed)))
    return epoch


@pytest.mark.parametrize("ahead", ["n1", "n2"])
@pytest.mark.parametrize("together", [1, 3])
def test_write_is_acknowledged_in_one_epoch_and_keeps_its_dot(ahead, together):
    async def scenario(world):
        await world.start_all()
        epoch = advance(world.node(ahead))
        await asyncio.gather(*(put(world, "n1", KEY, "x", W3) for _ in range(together)))
        assert {node.ring.epoch for node in world.running_nodes()} == {epoch}
        assert len(await get(world, "n3", KEY, R3)) == together

    in_world(1, replace(CALM, commit_s=(0.05, 0.05)), scenario)


def test_read_learns_newer_epoch_from_rejecting_replica():
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "x", W3)
        epoch = advance(world.node("n2"))
        assert len(await get(world, "n1", KEY, R3)) == 1
        assert {node.ring.epoch for node in world.running_nodes()} == {epoch}

    in_world(1, CALM, scenario)


def test_conditional_write_at_stalled_disk_is_handed_over_in_newer_epoch():
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        first, *others = primaries(world.node("n1"), KEY)
        world.machines[first].stall_s = lambda: 0.3
        for name in others:
            advance(world.node(name))
        assert await write(world, first, KEY, b"x", IF_ABSENT)

    in_world(1, CALM, scenario)


def test_conditional_write_is_handed_over_if_its_coordinator_starts_lagging_meanwhile():
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(2)
        first = primaries(world.node("n1"), KEY)[0]
        world.machines[first].stall_s = lambda: 0.3
        writing = asyncio.create_task(write(world, first, KEY, b"x", IF_ABSENT))
        await asyncio.sleep(0.02)
        with patch.object(world.node(first).view, "lagging", {first}):
            assert await writing

    in_world(1, CALM, scenario)


def test_rejected_write_is_not_resent_after_straggler_limit():
    async def scenario(world):
        await world.start_all()
        advance(world.node("n2"))
        writing = asyncio.create_task(put(world, "n1", KEY, "x", W3, timeout_s=600))
        await asyncio.sleep(0.02)
        world.pause("n1")
        await asyncio.sleep(world.cluster.stragglers_s_max + 1)
        world.resume("n1")
        with pytest.raises(DeadlineExceeded) as failed:
            await writing
        assert not failed.value.definite

    in_world(1, replace(CALM, commit_s=(0.05, 0.05)), scenario)


def test_observers_receive_traces_of_slow_and_failed_requests():
    async def scenario(world):
        await world.start_all()
        reports = []
        world.node("n1").coordinator.on_notable.append(reports.append)
        await put(world, "n1", KEY, "x", W3)
        await get(world, "n1", KEY, R3)
        world.pause("n3")
        world.loop.call_later(0.2, world.resume, "n3")
        with pytest.raises(DeadlineExceeded) as error:
            await get(world, "n1", KEY, R3, timeout_s=0.03)
        await put(world, "n1", KEY, "y", W3)
        failed, slow = reports
        assert failed[:4] == (KEY, "get", pytest.approx(0.03), error.value)
        assert {one.node: one.outcome for one in failed.receipt.read.replicas} == {
            "n1": Outcome.FOUND,
            "n2": Outcome.FOUND,
            "n3": Outcome.NO_ANSWER,
        }
        assert (slow.kind, slow.error, slow.receipt.write.acks) == ("put", None, 3)
        assert [one.node for one in slow.receipt.write.replicas if one.took_ms > 100] == ["n3"]

    in_world(1, CALM, scenario)


def test_slow_forwarded_write_is_reported_by_both_nodes():
    async def scenario(world):
        await world.start_all()
        reports = []
        for node in world.running_nodes():
            node.coordinator.on_notable.append(reports.append)
        [outsider] = set(world.names) - set(primaries(world.node("n1"), KEY))
        await put(world, outsider, KEY, "x", W3)
        accounts = [(one.receipt.write.forwarded_by, one.receipt.write.acks) for one in reports]
        assert accounts == [(outsider, 3), (outsider, 0)]

    in_world(1, replace(CALM, nodes=4, commit_s=(0.05, 0.05)), scenario)


def test_sampling_covers_all_keys_of_round_robin_client():
    async def scenario(world):
        await world.start_all()
        sample = Counter()
        world.node("n1").coordinator.on_sample.append(lambda key, *_: sample.update([key]))
        for number in range(100 * SAMPLE_EVERY):
            await get(world, "n1", key_of(str(number % 4)), R1)
        assert len(sample) == 4
        assert 80 < sample.total() < 120

    in_world(1, CALM, scenario)


def test_reports_of_rejected_deletes_are_rate_limited():
    async def scenario(world):
        await world.start_all()
        world.pause("n3")
        await asyncio.sleep(30)
        reports, coordinator = [], world.node("n1").coordinator
        coordinator.on_notable.append(reports.append)
        for _ in range(3 * NOTABLE_PER_S_MAX):
            with pytest.raises(QuorumError):
                await coordinator.delete(KEY, None, R1, W3, Conflicts.SIBLINGS, RequestScope(1))
        world.resume("n3")
        assert len(reports) == NOTABLE_PER_S_MAX

    in_world(1, CALM, scenario)
