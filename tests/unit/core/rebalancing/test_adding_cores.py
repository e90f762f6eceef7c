"""When one plan adds the same cores to every machine, each machine keeps about its share."""

from collections import Counter
from random import Random

import pytest

from dynamo.core.cluster.placement import PlacementRole
from dynamo.core.rebalancing.changes import MembershipChanges, planned_placement
from dynamo.core.rebalancing.next_placement import next_automatic_placement
from dynamo.core.rebalancing.waves import WAVE_BYTES_MAX, split_into_waves
from tests.search import sized
from tests.unit.core.rebalancing.clusters import (
    COPY_BYTES,
    N_IS_3,
    SEAT,
    initial_placement,
    surveyed,
)

MACHINES = 6
PROCESSES = 4
SHARE_RATIO_MAX = 1.25


def placements_while_adding_cores(role, partitions, wave_bytes_max, rng):
    """Every placement, as the machines restart in turn and copies finish in a random order."""
    history = [initial_placement(MACHINES, partitions=partitions)]
    restarted = {}

    def settle():
        while True:
            moving = sorted(history[-1].joint_replicas)
            copied = rng.sample(moving, min(len(moving), rng.randint(1, partitions // 8)))
            following = next_automatic_placement(
                surveyed(history[-1], copied=copied, **restarted),
                N_IS_3,
                may_admit=True,
                may_switch_some=True,
                wave_bytes_max=wave_bytes_max,
            )
            if following is None:
                return
            history.append(following)

    for machine in history[0].members:
        for node in (machine, *(f"{machine}-{number}" for number in range(2, PROCESSES + 1))):
            restarted[node] = {"seat": SEAT._replace(machine=machine, state=role)}
        settle()
    survey = surveyed(history[-1], **restarted)
    plan = planned_placement(MembershipChanges(join=list(survey.non_members)), survey)
    history.append(split_into_waves(plan, survey, wave_bytes_max))
    settle()
    assert not history[-1].targets
    assert len(history[-1].replica_nodes) == MACHINES * PROCESSES
    return history


def served_replicas(placement):
    return Counter(node.partition("-")[0] for nodes in placement.replicas for node in nodes)


def served_and_incoming_replicas(placement):
    counts = served_replicas(placement)
    for partition in placement.joint_replicas:
        counts.update(node.partition("-")[0] for node in placement.incoming_replicas(partition))
    return counts


def peak_ratio(history, count_by_machine):
    final = count_by_machine(history[-1])
    return max(
        count / final[machine]
        for placement in history
        for machine, count in count_by_machine(placement).items()
    )


@pytest.mark.parametrize("seed", range(sized(1, thorough=10)))
@pytest.mark.parametrize("partitions", sized([512], thorough=[256, 512, 2048]))
class TestWaitingNodes:
    def test_share_is_bounded_if_the_data_fits_in_one_wave(self, partitions, seed):
        history = placements_while_adding_cores(
            PlacementRole.WAITS, partitions, WAVE_BYTES_MAX, Random(seed)
        )
        assert peak_ratio(history, served_replicas) <= SHARE_RATIO_MAX

    def test_share_of_large_partitions_is_bounded_including_transfers(self, partitions, seed):
        history = placements_while_adding_cores(
            PlacementRole.WAITS, partitions, COPY_BYTES, Random(seed)
        )
        assert peak_ratio(history, served_and_incoming_replicas) <= SHARE_RATIO_MAX


def test_nodes_that_join_automatically_double_the_first_machines_share():
    history = placements_while_adding_cores(PlacementRole.STAYS, 64, WAVE_BYTES_MAX, Random(0))
    assert peak_ratio(history, served_replicas) == 2
