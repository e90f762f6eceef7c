"""Bandwidth limits every repair, however long the round trip is.

Run with `-s` to see the times.
"""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import encode_key
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.node.peers.large_states import LargeStateTransfer
from dynamo.node.streaming.copy_budget import PARTITIONS_AT_ONCE
from dynamo.node.streaming.partition_copier import PartitionCopier
from dynamo.node.streaming.pipeline import STEPS_MAX
from dynamo.node.streaming.state_puller import OVERSIZED_AT_ONCE
from dynamo.settings.schema import ClusterConfig
from tests.benchmarks.figures import tell
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.bottleneck import Bottleneck, delay_links, repair_s_max
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

THREE = WorldOptions(
    nodes=3, seeds=3, partitions=ClusterConfig().partitions, weather=LatencyProfile(spike_share=0)
)
BYTES_PER_S = 2_500_000
ROUND_TRIP_S = 0.3
REPAIRS = ["rebuild", "rebalancing", "anti_entropy", "hinted_handoff"]


def has(world, key):
    return world.node("n3").stores.objects.clock(encode_key(key)) is not None


async def lose_values(world, repair, count, value_bytes):
    """Write values of which n3 will need copies, and return their keys."""
    await world.start_all()
    switches = {
        "anti_entropy": repair != "hinted_handoff",
        "hinted_handoff": repair != "anti_entropy",
    }
    world.switch_repairs(switches)
    if repair != "rebalancing":
        if repair == "rebuild":
            world.switch_repairs({"hinted_handoff": False})
        else:
            await world.stop("n3")
    await asyncio.sleep(3)
    keys = [key_of(f"k{number}") for number in range(count)]
    for key in keys:
        await put(world, "n1", key, "v", WriteQuorum(n=3, w=2), bytes_min=value_bytes)
    await asyncio.sleep(3)
    if repair == "rebalancing":
        return [key for key in keys if not has(world, key)]
    if repair == "rebuild":
        world.crash("n3")
        world.wipe("n3")
    return keys


def run_repair(repair, count, value_bytes, *, bytes_per_s=BYTES_PER_S, round_trip_s=ROUND_TRIP_S):
    """Returns the time that the repair took, and the bytes that n3 lacked."""

    async def scenario(world):
        left = await lose_values(world, repair, count, value_bytes)
        size_bytes = len(left) * value_bytes
        if round_trip_s:
            Bottleneck(world, "n3", bytes_per_s)
            delay_links(world, "n3", round_trip_s / 2)
        began_s = world.loop.time()
        if repair == "rebalancing":
            await change_membership(world, MembershipChanges(weight={"n3": 4}))
        else:
            await world.start("n3")

        def is_repaired():
            while left and world.machines["n3"].is_serving and has(world, left[-1]):
                left.pop()
            return not left and world.node("n3").stores.rebuild.has_all_data

        await until(is_repaired, within_s=600, every_s=0.25)
        return world.loop.time() - began_s, size_bytes

    nodes = 4 if repair == "rebalancing" else 3
    return in_world(1, replace(THREE, nodes=nodes, seeds=nodes), scenario)


@pytest.mark.parametrize(
    ("repair", "count", "value_bytes"),
    [
        *((repair, 500, 4000) for repair in REPAIRS),
        *(pytest.param(repair, 2000, 100_000, marks=pytest.mark.thorough) for repair in REPAIRS),
    ],
)
def test_repair_takes_at_most_twice_the_transfer_time_plus_20_s(repair, count, value_bytes):
    took_s, size_bytes = run_repair(repair, count, value_bytes)
    transfer_s = size_bytes / BYTES_PER_S
    tell(f"{repair} of {size_bytes / 1e6:.1f} MB: {took_s:.0f} s (transfer: {transfer_s:.1f} s)")
    assert took_s <= 2 * transfer_s + 20


@pytest.mark.parametrize("repair", REPAIRS)
def test_repair_converges_on_a_long_link_of_the_lowest_supported_speed(repair):
    took_s, size_bytes = run_repair(repair, 20, 30_000, bytes_per_s=30_000, round_trip_s=0.45)
    assert took_s <= repair_s_max(size_bytes)


@pytest.mark.parametrize(
    ("round_trip_s", "copies_max"), [(0, PARTITIONS_AT_ONCE), (0.45, STEPS_MAX)]
)
def test_only_a_long_round_trip_raises_the_number_of_copies(monkeypatch, round_trip_s, copies_max):
    copy = PartitionCopier.copy
    counts = [0]

    async def counted(*arguments):
        counts.append(counts[-1] + 1)
        try:
            return await copy(*arguments)
        finally:
            counts.append(counts[-1] - 1)

    monkeypatch.setattr(PartitionCopier, "copy", counted)
    run_repair("rebuild", 100, 1000, round_trip_s=round_trip_s)
    assert max(counts) == copies_max


def test_rebuild_over_a_long_fast_link_fetches_few_oversized_values_at_once(monkeypatch):
    fetch = LargeStateTransfer._fetch
    counts = [0]

    def counted(transfer, send_part, request, reads, on_reply, *parts):
        def on_fetched(*outcome):
            counts.append(counts[-1] - 1)
            on_reply(*outcome)

        counts.append(counts[-1] + 1)
        fetch(transfer, send_part, request, reads, on_fetched, *parts)

    monkeypatch.setattr(LargeStateTransfer, "_fetch", counted)
    run_repair("rebuild", 16, 1_100_000, bytes_per_s=10**9)
    assert max(counts) == OVERSIZED_AT_ONCE
