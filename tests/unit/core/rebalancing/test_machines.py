"""Placements with machines and gateways: automatic changes, plans and previews."""

from dataclasses import replace

import msgpack
import pytest

from dynamo.core.cluster.placement import PlacementRole, decode_placement
from dynamo.core.rebalancing import transitions
from dynamo.core.rebalancing.changes import MembershipChanges, planned_placement
from dynamo.core.rebalancing.next_placement import next_automatic_placement
from dynamo.core.rebalancing.rebalance_progress import (
    RebalanceProgress,
    decode_progress,
    encode_progress,
)
from dynamo.core.rebalancing.report import preview_of, rebalance_status_of
from dynamo.errors import BadRequest
from tests.unit.core.rebalancing.clusters import (
    N_IS_3,
    SEAT,
    TYPE,
    finished,
    held_by,
    initial_placement,
    surveyed,
)


def on_machines(count, machines):
    seats = {f"n{i + 1}": SEAT._replace(machine=f"m{i % machines + 1}") for i in range(count)}
    return transitions.founding_placement(seats, 32, {TYPE: 3}, born_ms=1)


def next_of(survey):
    return next_automatic_placement(survey, N_IS_3, may_admit=True, may_switch_some=True)


def asking(**fields):
    return {"seat": SEAT._replace(state=PlacementRole.WAITS, **fields)}


def machines_of(placement):
    return {
        len({placement.failure_domains[node] for node in nodes})
        for nodes in placement.target_replicas
    }


def test_member_without_machine_keeps_its_stored_encoding():
    members, *_ = msgpack.unpackb(
        initial_placement(3).to_gossip_record().body, strict_map_key=False
    )
    progress = msgpack.unpackb(encode_progress(RebalanceProgress(epoch=1, seat=SEAT)))
    assert {len(seat) for _, seat in members} == {len(progress["seat"])} == {4}


def test_machines_and_gateways_survive_encoding():
    seat = SEAT._replace(weight=0, machine="m1")
    placement = on_machines(6, 3)
    placement = replace(placement, members={**placement.members, "g": seat})
    assert decode_placement(placement.to_gossip_record()).members == placement.members
    assert decode_progress(encode_progress(RebalanceProgress(epoch=1, seat=seat))).seat == seat


def test_replicas_are_separated_when_members_report_shared_machine():
    progress = {node: {"seat": SEAT._replace(machine="m")} for node in ("n1", "n2")}
    after = next_of(surveyed(initial_placement(4), **progress))
    assert machines_of(after) == {3}
    assert next_of(surveyed(finished(after))) is None


def test_node_that_clears_machine_setting_becomes_its_own_machine():
    placement = on_machines(6, 3)
    assert next_of(surveyed(placement, n4={"seat": SEAT})).machines["n4"] == "n4"


def test_gateway_does_not_set_zone_of_its_machine():
    gateways = {f"g{i}": {"seat": SEAT._replace(weight=0, machine=f"n{i}")} for i in (1, 2)}
    status = rebalance_status_of(
        surveyed(next_of(surveyed(initial_placement(6, "abc"), **gateways)))
    )
    zones = {share.node: share.zone for share in status.nodes}
    assert (zones["n1"], zones["g1"], status.zones_shared) == ("a", "a", [])


def test_replacement_does_not_put_two_replicas_on_one_machine():
    survey = surveyed(on_machines(6, 3), n7=asking(machine="m2"))
    assert machines_of(planned_placement(MembershipChanges(replace={"n1": "n7"}), survey)) == {3}


def test_zone_change_applies_to_whole_machine():
    survey = surveyed(on_machines(6, 3))
    assert planned_placement(MembershipChanges(zone={"n4": "a"}), survey).members["n1"].zone == "a"
    with pytest.raises(BadRequest, match="same machine"):
        planned_placement(MembershipChanges(zone={"n1": "a", "n4": "b"}), survey)


def test_gateway_joins_without_rebalance_or_free_space():
    survey = surveyed(initial_placement(3), g={"seat": SEAT._replace(weight=0), "room_bytes": 0})
    after = next_of(survey)
    assert ("g" in after.members, after.targets, "g" in after.voters) == (True, {}, False)
    assert next_of(surveyed(after)) is None


def test_gateway_does_not_count_towards_minimum_member_count():
    with pytest.raises(BadRequest, match="2 would remain"):
        planned_placement(MembershipChanges(weight={"n1": 0}), surveyed(initial_placement(3)))


def test_node_becoming_gateway_keeps_partitions_after_abort_or_node_loss():
    moving = planned_placement(MembershipChanges(weight={"n1": 0}), surveyed(initial_placement(4)))
    assert held_by(finished(moving), "n1") == 0
    assert next_of(surveyed(transitions.abort_moves(moving))) is None
    assert all("n1" in nodes for nodes in next_of(surveyed(moving, removed=["n2"])).target_replicas)


def notes_of(placement, **new):
    survey = surveyed(placement, **new)
    return preview_of(
        "", planned_placement(MembershipChanges(join=[*new]), survey), survey.progress_by_node
    ).notes


@pytest.mark.parametrize(("size", "zones"), [(3, "abc"), (6, "abc")])
def test_preview_warns_if_new_node_relieves_only_its_zone(size, zones):
    (note,) = notes_of(initial_placement(size, zones), n9=asking(zone="a"))
    assert all(words in note for words in ("only on zone 'a'", "'b' and 'c'"))


def test_preview_warns_if_new_node_relieves_only_its_machine():
    (note,) = notes_of(on_machines(6, 3), n9=asking(machine="m2"))
    assert "only on machine 'm2'" in note


def test_preview_has_no_warning_if_all_domains_are_relieved():
    assert not notes_of(initial_placement(4), n9=asking())
    assert not notes_of(initial_placement(8, "abcd"), n9=asking(zone="a"))
    assert not notes_of(initial_placement(3, "abc"), **{zone: asking(zone=zone) for zone in "abc"})
