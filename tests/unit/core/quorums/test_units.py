"""Nodes are grouped by machine only if quorums count machines."""

import pytest

from dynamo.core.quorums.requirements import QuorumRequirement, choose_primaries, require_machines
from dynamo.core.quorums.units import QuorumUnits

MACHINES = {node: node[0] for node in ("a1", "a2", "a3", "b1", "c1")}


def test_each_machine_counts_once():
    units = QuorumUnits(MACHINES, 3)
    assert units.interleave(list(MACHINES)) == ["a1", "b1", "c1", "a2", "a3"]
    assert units.outside_unit_of("a1", set(MACHINES)) == {"b1", "c1"}
    assert units.share_of({"a1", "a2", "a3"}, set(MACHINES)) == 1 / 3
    assert not units.can_meet_quorum({"a1", "a2"}, 2)
    assert units.can_meet_quorum({"a1", "a2", "b1", "c1"}, 4)


@pytest.mark.parametrize("machines_max", [0, 1])
def test_nodes_count_without_the_setting_or_a_second_machine(machines_max):
    units = QuorumUnits(MACHINES, machines_max)
    assert units.outside_unit_of("a1", {"a1", "a2"}) == {"a2"}
    assert units.share_of({"a1", "a2", "a3"}, set(MACHINES)) == 3 / 5
    assert units.can_meet_quorum({"a1", "a2"}, 2)


def test_chosen_primaries_span_the_required_machines():
    requirements = require_machines([QuorumRequirement("R", 2)], MACHINES, 3)
    assert choose_primaries(requirements, list(MACHINES)) == ["a1", "b1"]
