"""Partition assignment balances the load, separates zones and machines, and moves few copies."""

import random
import zlib
from collections import Counter

import pytest

from dynamo.core.cluster.ring import PARTITIONS_MAX
from dynamo.core.cluster.zones import failure_domains_of
from dynamo.core.rebalancing.assignment import MemberWeightAndDomains, assign_partitions
from dynamo.core.rebalancing.balance import ReplicaSlotTable, fair_loads
from tests.unit.core.rebalancing.sizes import IS_THOROUGH, seeds


def equal(size, zones=("",)):
    return {f"n{i}": MemberWeightAndDomains(1, zones[i % len(zones)]) for i in range(size)}


def initial_assignment(members, partitions=256):
    return assign_partitions([()] * partitions, members, 3)


def loads(replicas, n=None):
    return Counter(node for nodes in replicas for node in nodes[:n])


def gained(before, after):
    return loads(list(set(new) - set(old)) for old, new in zip(before, after, strict=True))


def assert_even(replicas, size):
    """Loads differ by at most one copy, which is 10% of the mean at 10 copies per node."""
    held = loads(replicas)
    assert len(held) == size
    assert max(held.values()) - min(held.values()) <= 1
    assert max(held.values()) <= 1.1 * held.total() / size


@pytest.mark.parametrize(
    ("partitions", "size"),
    [(256, size) for size in (range(2, 77) if IS_THOROUGH else (2, 3, 4, 7, 30, 76))]
    + [(1024, size) for size in (range(2, 301) if IS_THOROUGH else (300,))],
)
def test_initial_loads_are_within_10_percent_of_mean(partitions, size):
    assert_even(initial_assignment(equal(size), partitions), size)


@pytest.mark.parametrize(
    ("partitions", "sizes"),
    [(256, range(2, 77)), (1024, range(2, 301))]
    if IS_THOROUGH
    else [(256, range(2, 13)), (1024, (5, 100, 299, 300))],
)
def test_growth_stays_balanced_and_moves_copies_only_to_new_nodes(partitions, sizes):
    now = [("n0",)] * partitions
    for size in sizes:
        before, now = now, assign_partitions(now, equal(size), 3)
        assert_even(now, size)
        assert gained(before, now).keys().isdisjoint(loads(before))


@pytest.mark.parametrize("partitions", [8, 32, 256, 1024, 4096])
def test_adding_sixth_node_moves_minimum_number_of_copies(partitions):
    five = initial_assignment(equal(5), partitions)
    assert gained(five, assign_partitions(five, equal(6), 3)) == {"n5": 3 * partitions / 6}


@pytest.mark.parametrize("size", [4, 6, 12, 30])
def test_node_loss_moves_only_that_nodes_copies(size):
    before = initial_assignment(equal(size))
    after = assign_partitions(before, equal(size - 1), 3)
    assert_even(after, size - 1)
    assert gained(before, after).total() == loads(before)[f"n{size - 1}"]


def test_failed_node_load_spreads_over_all_others():
    replicas = initial_assignment(equal(8))
    for down in equal(8):
        partners = loads(nodes for nodes in replicas if down in nodes)
        del partners[down]
        assert max(partners.values()) < 1.25 * partners.total() / 7


@pytest.mark.parametrize("n", [1, 2])
def test_load_is_balanced_for_lower_n_val(n):
    now = [()] * 256
    for size in (5, 6, 12, 7):
        now = assign_partitions(now, equal(size), 3)
        assert_even([nodes[:n] for nodes in now], size)


@pytest.mark.parametrize(
    ("weights", "zones", "held"),
    [
        ([1, 1, 2, 2, 3, 3], "aaaaaa", [64, 64, 128, 128, 192, 192]),
        ([1000, 1, 1, 1, 1], "aaaaa", [256, 128, 128, 128, 128]),
        ([1, 1, 1, 1, 3], "abbcc", [256, 128, 128, 64, 192]),
        ([1, 1, 1, 1, 1], "abbbb", [256, 128, 128, 128, 128]),
        ([1, 1, 1, 1], "aabb", [192, 192, 192, 192]),
    ],
)
def test_load_is_proportional_to_weight_within_node_and_zone_constraints(weights, zones, held):
    members = {
        f"n{i}": share for i, share in enumerate(map(MemberWeightAndDomains, weights, zones))
    }
    for replicas in (
        initial_assignment(members),
        assign_partitions(initial_assignment(equal(4)), members, 3),
    ):
        assert [loads(replicas)[node] for node in members] == held


def test_maximum_partition_count_is_balanced_with_bounded_work(monkeypatch):
    takeovers, take = [], ReplicaSlotTable.replace_holder
    monkeypatch.setattr(
        ReplicaSlotTable, "replace_holder", lambda *what: takeovers.append(take(*what))
    )
    six = initial_assignment(equal(6), PARTITIONS_MAX)
    seven = assign_partitions(six, equal(7), 3)
    assert len(takeovers) < 5000
    assert gained(six, seven).keys() == {"n6"}
    assert [*loads(seven).values()] == pytest.approx([3 * PARTITIONS_MAX / 7] * 7, rel=0.01)


def test_balanced_non_repeating_assignment_is_unchanged():
    in_ranges = sorted(initial_assignment(equal(4), 2048))
    assert assign_partitions(in_ranges, equal(4), 3) == in_ranges


def assert_fair(replicas, members):
    sites = failure_domains_of(members)
    weights = [members[node].weight for node in sites]
    fair = fair_loads(weights, [*sites.values()], len(replicas), len(replicas[0]))
    assert [loads(replicas)[node] for node in sites] == pytest.approx(fair, abs=1)


def assert_zones_apart(nodes, members):
    """No zone has two more copies than another zone that still has an unused node."""
    sizes = Counter(share.zone for share in members.values())
    taken = Counter()
    for node in nodes:
        taken[members[node].zone] += 1
        assert all(taken[zone] >= min(sizes[zone], max(taken.values()) - 1) for zone in sizes)


@pytest.mark.parametrize("seed", seeds(25))
def test_assignment_separates_zones_and_is_fair_and_stable(seed):
    rng = random.Random(seed)
    now, members, zones = [()] * rng.choice([8, 16, 32]), {}, rng.randint(1, 5)
    for _ in range(6):
        members = {node: share for node, share in members.items() if rng.random() < 0.8}
        for number in rng.sample(range(14), rng.randint(1, 5)):
            members[f"n{number}"] = MemberWeightAndDomains(
                rng.choice([1, 1, 2, 5, 1000]), str(rng.randrange(zones))
            )
        n = rng.choice([1, 2, 3, 3, 3, 5])
        now, copies = assign_partitions(now, members, n), min(n, len(members))
        for nodes in now:
            assert len(nodes) == len({*nodes}) == copies
            assert_zones_apart(nodes, members)
        assert_fair(now, members)
        assert assign_partitions(now, dict(reversed(members.items())), n) == now


def assert_machines_apart(nodes, members):
    """Copies are spread evenly over machines, and the first round over zones."""
    sites = failure_domains_of(members)
    sizes = Counter(sites.values())
    taken = Counter()
    for node in nodes:
        taken[sites[node]] += 1
        assert all(taken[site] >= min(sizes[site], max(taken.values()) - 1) for site in sizes)
    machines = {site.machine: site for site in sizes}
    assert_zones_apart([sites[node].machine for node in nodes[: len(sizes)]], machines)


@pytest.mark.parametrize("seed", seeds(25))
def test_assignment_separates_machines_and_is_fair_and_stable(seed):
    rng = random.Random(seed)
    now, members = [()] * rng.choice([8, 16, 32]), {}
    zones = [str(rng.randrange(rng.choice([1, 3]))) for _ in range(rng.randint(1, 6))]
    for _ in range(5):
        members = {node: share for node, share in members.items() if rng.random() < 0.8}
        for number in rng.sample(range(14), rng.randint(1, 6)):
            machine = rng.randrange(len(zones))
            name = rng.choice([f"m{machine}"] * 5 + [""])
            members[f"n{number}"] = MemberWeightAndDomains(
                rng.choice([1, 1, 2, 5, 1000]), zones[machine], name
            )
        n = rng.choice([1, 2, 3, 3, 3, 5])
        now = assign_partitions(now, members, n)
        for nodes in now:
            assert len(nodes) == len({*nodes}) == min(n, len(members))
            assert_machines_apart(nodes, members)
        assert_fair(now, members)
        assert assign_partitions(now, members, n) == now


def test_load_is_even_across_equal_machines_in_two_racks():
    members = {f"n{i}": MemberWeightAndDomains(1, "ab"[i % 2], f"m{i % 4}") for i in range(16)}
    assert_even(initial_assignment(members), 16)


@pytest.mark.parametrize(("seed", "checksum"), [(1, 1146926560), (3, 3602241688)])
def test_assignment_without_machines_matches_the_previous_release(seed, checksum):
    """A plan that is previewed on one release may be committed on another."""
    # With seed 1 a tie depends on how a sum is rounded; the checksum is that on Python 3.11.
    rng, now, members, dealt = random.Random(seed), [()] * 32, {}, []
    for _ in range(20):
        members = {node: share for node, share in members.items() if rng.random() < 0.8}
        for number in rng.sample(range(14), 3):
            members[f"n{number}"] = MemberWeightAndDomains(
                rng.choice([1, 1, 2, 5]), rng.choice("aabc")
            )
        dealt.append(now := assign_partitions(now, members, rng.choice([2, 3, 5])))
    assert zlib.crc32(repr(dealt).encode()) == checksum
