"""Aligned nodes have few peers, and keep the balance and spread of an unaligned assignment."""

import random
import zlib
from collections import Counter

import pytest

from dynamo.core.cluster.zones import failure_domains_of
from dynamo.core.ids import process_node_id
from dynamo.core.rebalancing.assignment import MemberWeightAndDomains, assign_partitions
from dynamo.core.rebalancing.balance import ReplicaSlotTable
from dynamo.core.rebalancing.changes import MembershipChanges, planned_placement
from dynamo.core.rebalancing.lanes import Alignment, mean_peer_count
from dynamo.core.rebalancing.next_placement import next_automatic_placement
from dynamo.core.rebalancing.transitions import founding_placement
from dynamo.errors import BadRequest
from tests.unit.core.rebalancing.clusters import N_IS_3, SEAT, TYPE, incoming, surveyed
from tests.unit.core.rebalancing.sizes import seeds

EMPTY = [()] * 64


def machines(*node_counts):
    return {
        process_node_id(f"m{index}", number + 1): MemberWeightAndDomains(machine=f"m{index}")
        for index, count in enumerate(node_counts)
        for number in range(count)
    }


def after_history(steps, alignment=Alignment.MOVING):
    replicas = EMPTY
    for node_counts in steps:
        replicas = assign_partitions(replicas, machines(*node_counts), 3, alignment)
    return replicas


def unaligned_placement(*node_counts):
    seats = {
        node: SEAT._replace(machine=member.machine)
        for node, member in machines(*node_counts).items()
    }
    return founding_placement(seats, 64, {TYPE: 3}, born_ms=1)


@pytest.mark.parametrize(
    "steps",
    [
        [(3, 3, 3)],
        [(1,), (4,), (4, 4), (4, 4, 4)],
        [(1, 1, 1), (4, 1, 1), (4, 4, 1), (4, 4, 4)],
        [(4, 4, 4), (2, 4, 4), (2, 2, 4), (2, 2, 2)],
        [(4, 4, 4), (4, 4, 4, 4), (0, 4, 4, 4)],
    ],
)
def test_nodes_have_one_peer_per_machine(steps):
    assert mean_peer_count(after_history(steps)) == 2


def test_rounding_does_not_prevent_alignment():
    assert mean_peer_count(assign_partitions([()] * 256, machines(3, 3, 3), 3)) == 2


def test_both_peers_take_over_equally_from_failed_node():
    successions = Counter(row[:2] for row in assign_partitions([()] * 256, machines(4, 4, 4), 3))
    assert max(successions.values()) - min(successions.values()) <= 2


def test_containers_are_aligned_by_weight_whatever_their_names():
    members = {
        name: MemberWeightAndDomains(weight, machine=host)
        for host in ("abc", "fed", "hig")
        for name, weight in zip(host, (1, 2, 5), strict=True)
    }
    assert mean_peer_count(assign_partitions(EMPTY, members, 3)) == 2


def test_replacement_keeps_lane_of_its_predecessor():
    replicas = [
        tuple(node.replace("m0-2", "a") for node in row) for row in after_history([(3, 3, 3)])
    ]
    members = machines(4, 4, 4, 4)
    members["a"] = members.pop("m0-2")
    assert mean_peer_count(assign_partitions(replicas, members, 3)) < 3.5
    del members["m0-4"], members["m1-4"], members["m2-4"], members["m3-4"]
    assert mean_peer_count(assign_partitions(replicas, members, 3)) < 3.2


def test_aligning_repairs_drift_after_retiring_different_lanes():
    members = machines(4, 4, 4)
    del members["m0"], members["m1-2"], members["m2-3"]
    drifted = assign_partitions(after_history([(4, 4, 4)]), members, 3)
    assert mean_peer_count(assign_partitions(drifted, members, 3, Alignment.ALL)) < 2.2


def test_unaligned_assignment_matches_the_previous_release():
    replicas = after_history([(4,), (4, 4, 4), (4, 4, 3, 2)], Alignment.NONE)
    assert zlib.crc32(repr(replicas).encode()) == 3216522967


def test_alignment_does_not_affect_machines_with_one_node():
    steps = [(1,) * count for count in (2, 5, 7, 4)]
    assert after_history(steps, Alignment.ALL) == after_history(steps, Alignment.NONE)


def imbalance(replicas, members, n):
    sites = failure_domains_of(members)
    rows = [[list(sites).index(node) for node in row] for row in replicas]
    weights = [members[node].weight for node in sites]
    return ReplicaSlotTable(rows, weights, list(sites.values()), n).imbalance


def spread(replicas, members, n):
    return Counter(
        (
            len({members[node].machine for node in row[:n]}),
            len({members[node].zone for node in row[:n]}),
        )
        for row in replicas
    )


@pytest.mark.parametrize("seed", sorted({*seeds(6), 22}))  # with 22, lanes would hurt balance
def test_alignment_keeps_balance_and_spread_and_is_stable(seed):
    rng = random.Random(seed)
    zones = rng.randint(1, 4)
    weights = rng.choice([[1], [1, 2], [1, 1, 3, 20]])
    candidates = {
        node: member._replace(weight=rng.choice(weights), zone=str(int(member.machine[1:]) % zones))
        for node, member in machines(*[rng.randint(2, 4)] * rng.randint(3, 6)).items()
    }
    now = EMPTY
    for alignment in (Alignment.MOVING, Alignment.ALL, Alignment.MOVING):
        members = dict(rng.sample(list(candidates.items()), len(candidates) - rng.randrange(3)))
        unaligned = assign_partitions(now, members, 3, Alignment.NONE)
        assert assign_partitions(unaligned, members, 3) == unaligned
        now = assign_partitions(now, members, 3, alignment)
        assert assign_partitions(now, members, 3, alignment) == now
        assert imbalance(now, members, 3) == 0
        for n in (1, 2, 3):
            assert imbalance(now, members, n) <= max(imbalance(unaligned, members, n), 1)
            assert spread(now, members, n) == spread(unaligned, members, n)


@pytest.mark.parametrize(("room_bytes", "is_aligned"), [(10**12, True), (0, False)])
def test_third_machine_aligns_cluster_given_space(room_bytes, is_aligned):
    joining = {node: {"seat": SEAT._replace(machine="m2")} for node in machines(0, 0, 4)}
    survey = surveyed(unaligned_placement(4, 4), m0={"room_bytes": room_bytes}, **joining)
    after = next_automatic_placement(survey, N_IS_3, may_admit=True, may_switch_some=True)
    assert (mean_peer_count(after.target_replicas) == 2) == is_aligned
    assert (set(incoming(after)) != set(joining)) == is_aligned


@pytest.mark.parametrize(
    ("node_counts", "reason"), [((1, 1, 1), "nothing to align"), ((2, 2), "requires 3 machines")]
)
def test_align_is_rejected_if_cluster_cannot_have_lanes(node_counts, reason):
    with pytest.raises(BadRequest, match=reason):
        planned_placement(
            MembershipChanges(align=True), surveyed(unaligned_placement(*node_counts))
        )


def test_third_machine_moves_nothing_between_nodes_that_hold_much_data():
    joining = {node: {"seat": SEAT._replace(machine="m2")} for node in machines(0, 0, 4)}
    sizes = {"held_bytes": 10**9, "room_bytes": 10**12}
    survey = surveyed(unaligned_placement(4, 4), m0=sizes, **joining)
    after = next_automatic_placement(survey, N_IS_3, may_admit=True, may_switch_some=True)
    assert set(incoming(after)) == set(joining)
