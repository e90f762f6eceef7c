"""A large move keeps few partitions joint at a time, and reaches the same final placement."""

from collections import Counter

import pytest

from dynamo.core.cluster.placement import decode_placement
from dynamo.core.cluster.replica_counts import NVals
from dynamo.core.cluster.ring import Ring
from dynamo.core.rebalancing import transitions
from dynamo.core.rebalancing.changes import MembershipChanges, planned_placement
from dynamo.core.rebalancing.next_placement import next_automatic_placement
from dynamo.core.rebalancing.rebalance_progress import ChunkProgress
from dynamo.core.rebalancing.report import rebalance_status_of
from dynamo.core.rebalancing.waves import WAVE_COPIES_MIN, split_into_waves
from tests.unit.core.rebalancing.clusters import (
    COPY_BYTES,
    N_IS_3,
    TYPE,
    initial_placement,
    seats,
    surveyed,
)

WAVE_COPIES = 5


def following(placement, n_vals=N_IS_3, *, may_switch_some=True, **how):
    return next_automatic_placement(
        surveyed(placement, **how),
        n_vals,
        may_admit=True,
        may_switch_some=may_switch_some,
        wave_bytes_max=WAVE_COPIES * COPY_BYTES,
    )


def growing(size=3, by=1, bytes_max=WAVE_COPIES * COPY_BYTES):
    before = initial_placement(size, partitions=64)
    return split_into_waves(
        transitions.begin_rebalance(before, seats(size + by)), surveyed(before), bytes_max
    )


def joint_copies(placement):
    return Counter(
        node for p in placement.joint_replicas for node in placement.incoming_replicas(p)
    )


@pytest.mark.parametrize(
    ("bytes_max", "copies"),
    [(1, WAVE_COPIES_MIN), (10 * COPY_BYTES, 10), (1000 * COPY_BYTES, 48)],
)
def test_wave_size_follows_byte_limit(bytes_max, copies):
    assert joint_copies(growing(bytes_max=bytes_max)) == {"n4": copies}


def test_each_new_node_has_its_own_wave():
    assert joint_copies(growing(6, by=2)) == {"n7": WAVE_COPIES, "n8": WAVE_COPIES}


def test_queued_partition_is_served_by_old_replicas_only():
    before, placement = initial_placement(3, partitions=64), growing()
    ring = Ring(64, placement)
    assert placement.queued
    for partition in placement.queued:
        preference = ring.preference_list(partition, 3)
        assert (preference.primaries, preference.joint_sets) == (before.replicas[partition], ())
        assert ring.last_change_epoch(partition) == before.changed[partition]
        assert not ring.is_moving(partition)


def test_status_includes_queued_copies():
    status = rebalance_status_of(surveyed(growing()))
    assert (status.copies_moving, status.copies_done, status.is_settled) == (48, 0, False)


def test_next_wave_starts_in_epoch_that_ends_previous_wave():
    placement = first = growing()
    for _ in range(-(-48 // WAVE_COPIES)):
        assert 0 < joint_copies(placement)["n4"] <= WAVE_COPIES
        placement = following(placement, copied=range(64), may_switch_some=False)
        assert decode_placement(placement.to_gossip_record()).queued == placement.queued
    assert (placement.replicas, placement.targets) == (first.target_replicas, {})


def test_no_new_epoch_while_wave_is_copying():
    assert following(growing()) is None


def test_partitions_waiting_for_silent_node_do_not_block_others():
    placement = growing(6, bytes_max=1)
    for _ in range(20):
        placement = following(placement, silent=["n1"], copied=_without(placement)) or placement
    assert placement.targets
    assert not _without(placement)


def _without(placement, node="n1"):
    return [p for p in placement.targets if node not in placement.replicas[p]]


def test_partitions_that_lose_a_replica_are_not_queued():
    placement = growing(5)
    survey = surveyed(placement, silent=["n1"])
    after = split_into_waves(planned_placement(MembershipChanges(dead=["n1"]), survey), survey, 1)
    assert after.queued
    assert all("n1" not in after.replicas[partition] for partition in after.queued)


def test_partitions_that_get_more_replicas_are_not_queued():
    assert not growing(1, by=2).queued
    assert not following(growing(5), NVals({TYPE: 4}, {TYPE: 3})).queued


def test_abort_changes_epoch_only_of_started_partitions():
    placement = growing()
    after = transitions.abort_moves(placement)
    assert (after.targets, after.queued) == ({}, frozenset())
    assert {
        p for p in range(64) if after.changed[p] == after.epoch
    } == placement.joint_replicas.keys()


def with_chunks(placement, sent=(), **overrides):
    """All members hold chunks in all partitions."""
    chunks = ChunkProgress(frozenset(range(len(placement.replicas))), frozenset(sent))
    return {node: {"chunks": chunks, **overrides} for node in placement.members}


def test_a_partition_stays_queued_until_its_new_replicas_have_its_chunks():
    before = initial_placement(3)
    after = transitions.begin_rebalance(before, seats(4))
    begun = split_into_waves(
        after, surveyed(before, **with_chunks(before, sent=after.targets)), 10**12
    )
    assert begun.targets
    assert not begun.joint_replicas
    assert begun.changed == before.changed
    sent = [max(begun.targets)]
    assert following(begun, **with_chunks(begun)) is None
    assert following(begun, **with_chunks(begun, sent, epoch=before.epoch)) is None
    assert [
        *following(begun, may_switch_some=False, **with_chunks(begun, sent)).joint_replicas
    ] == sent


def test_replacing_lost_replica_does_not_wait_for_chunks():
    before = initial_placement(4)
    after = following(before, removed=["n4"], **with_chunks(before))
    lost = {p for p, nodes in enumerate(before.replicas) if "n4" in nodes}
    assert lost <= after.joint_replicas.keys()
