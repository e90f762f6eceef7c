"""When nodes share machines, stand-ins spread over machines and quorums can count them."""

from collections import Counter
from dataclasses import replace
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.cluster.placement import PlacementMember, QuorumUnit, decode_placement
from dynamo.core.cluster.ring import Ring, Route
from dynamo.core.cluster.route_rules import BELOW_QUORUM, QuorumRules, slots_in
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.quorums.tally import QuorumVerdict, ReadTally, Tally
from dynamo.core.rebalancing.report import preview_of
from dynamo.core.rebalancing.transitions import founding_placement

MACHINES = {node: node[0] for node in ("a1", "a2", "b1", "b2", "c1")}
SLOTS = [("a1", None), ("a2", None), ("b1", None)]

moving_or_not = pytest.mark.parametrize("sets", [(), [{"a1", "a2", "b1"}, {"a1", "a2", "b1"}]])


@given(data=st.data(), machines=st.lists(st.sampled_from("abcd"), min_size=1, max_size=9))
def test_slots_span_as_many_reachable_machines_as_possible(data, machines):
    seats = {f"n{i}": PlacementMember(machine=machine) for i, machine in enumerate(machines)}
    ring = Ring(8, founding_placement(seats, 8, {b"type": 3}, born_ms=1))
    up = data.draw(st.sets(st.sampled_from([*seats])))
    for partition in range(8):
        slots = ring.preference_list(partition, 3).sloppy_slots_among(up)
        used = {seats[node].machine for node, _ in slots}
        assert len({node for node, _ in slots}) == len(slots) == min(len(up), 3)
        if len({*machines}) >= 3:
            assert len(used) == min(len({seats[node].machine for node in up}), 3)


def test_the_stand_ins_for_a_dead_machine_are_spread_over_all_other_nodes():
    seats = {
        f"{machine}{i}": PlacementMember(machine=machine) for machine in "abc" for i in range(4)
    }
    ring = Ring(256, founding_placement(seats, 256, {b"type": 3}, born_ms=1))
    up = {node for node in seats if node[0] != "c"}
    slots = (
        slot
        for partition in range(256)
        for slot in ring.preference_list(partition, 3).sloppy_slots_among(up)
    )
    loads = Counter(node for node, stands_in_for in slots if stands_in_for)
    assert max(loads.values()) < 1.5 * 256 / len(up)


def writing(sets, slots=SLOTS, machines=2):
    return Tally(
        WriteQuorum(n=3, w=2, node_confirms=machines), slots, sets, MACHINES, machines_max=0
    )


@moving_or_not
def test_node_confirms_counts_each_machine_once(sets):
    tally = writing(sets)
    tally.record_success("a1")
    tally.record_success("a2")
    assert tally.verdict is QuorumVerdict.PENDING
    tally.record_success("b1")
    assert tally.verdict is QuorumVerdict.MET


@moving_or_not
def test_write_fails_before_sending_with_too_few_machines(sets):
    tally = writing(sets, [("a1", None), ("b1", None), ("b2", "a2")], machines=3)
    assert tally.verdict is QuorumVerdict.LOST
    assert tally.shortfall(before_sending=True) == ("node_confirms", 3, 2)


@moving_or_not
def test_node_confirms_counts_machine_of_latest_stand_in(sets):
    tally = writing(sets, [("a1", None), ("b1", None), ("b2", "a2")])
    tally.record_failure("b1")
    tally.record_stand_in_asked("c1", "a2")
    tally.record_failure("b2")
    tally.record_success("a1")
    assert tally.verdict is QuorumVerdict.PENDING
    tally.record_success("c1")
    assert tally.verdict is QuorumVerdict.MET


def reading(sets, **quorum):
    return ReadTally(
        ReadQuorum(n=3, r=2, node_confirms=2, **quorum), SLOTS, sets, MACHINES, machines_max=0
    )


@moving_or_not
def test_read_quorum_is_lost_when_second_machine_fails(sets):
    tally = reading(sets)
    for node, _ in SLOTS:
        tally.record_success(node)
    assert tally.verdict is QuorumVerdict.MET
    tally.record_failure("b1")
    assert (tally.verdict, tally.shortfall()) == (QuorumVerdict.LOST, ("node_confirms", 2, 1))


@moving_or_not
@pytest.mark.parametrize("notfound_ok", [True, False])
@pytest.mark.parametrize("last", ["record_not_found", "record_failure"])
def test_not_found_from_one_machine_does_not_meet_node_confirms(sets, notfound_ok, last):
    tally = reading(sets, notfound_ok=notfound_ok, basic_quorum=True)
    tally.record_not_found("a1")
    tally.record_not_found("a2")
    assert tally.verdict is QuorumVerdict.PENDING
    getattr(tally, last)("b1")
    assert (tally.verdict is QuorumVerdict.MET or tally.failed_only_by_not_found) == (
        last == "record_not_found"
    )


def counting_machines(machines):
    """The placement of one node for each item of `machines`."""
    seats = {f"n{i}": PlacementMember(machine=machine) for i, machine in enumerate(machines)}
    placement = founding_placement(seats, 8, {b"type": 3}, born_ms=1)
    return replace(placement, quorum_unit=QuorumUnit.MACHINE)


@given(data=st.data(), machines=st.lists(st.sampled_from("abcde"), min_size=3, max_size=9))
def test_failed_machines_have_the_same_effect_as_with_one_node_each(data, machines):
    placement = counting_machines([*machines, "a", "b", "c"])
    running = data.draw(st.sets(st.sampled_from(sorted(set(placement.machines.values())))))
    up = {node for node, machine in placement.machines.items() if machine in running}
    preference = Ring(8, placement).preference_list(data.draw(st.integers(0, 7)), 3)
    for w in (1, 2, 3):
        tally = preference.new_tally(WriteQuorum(n=3, w=w), preference.sloppy_slots_among(up))
        assert (tally.verdict is QuorumVerdict.LOST) == (len(running) < w)


@given(data=st.data(), machines=st.lists(st.sampled_from("abcde"), min_size=3, max_size=9))
def test_no_machine_holds_one_copy_and_awaits_another(data, machines):
    placement = counting_machines([*machines, "a", "b", "c"])
    up = data.draw(st.sets(st.sampled_from(list(placement.members))))
    for partition in range(8):
        involved = Counter()
        for slot in Ring(8, placement).preference_list(partition, 3).sloppy_slots_among(up):
            involved.update({placement.machines[node] for node in slot if node})
        assert set(involved.values()) <= {1}


def test_another_process_of_the_machine_stands_in_for_a_dead_one():
    placement = counting_machines("aabbcc")
    preference = Ring(8, placement).preference_list(0, 3)
    dead = preference.primaries[0]
    slot = preference.sloppy_slots_among(placement.members.keys() - {dead})[0]
    assert slot.stands_in_for == dead
    assert placement.machines[slot.node] == placement.machines[dead]


@pytest.mark.parametrize("machines", ["aaa", "aabb", "aabbcc"])
@pytest.mark.parametrize("w", [1, 2, 3])
def test_quorum_needs_w_machines_or_all_of_them(machines, w):
    placement = counting_machines(machines)
    rules = QuorumRules()
    for partition, mask in product(range(8), range(8)):
        preference = Ring(8, placement).preference_list(partition, 3)
        route = Route(preference.slots, preference, 1)
        replied = [placement.machines[slot.node] for slot in slots_in(route, mask)]
        is_met = len(replied) >= w and len(set(replied)) >= min(w, len(set(machines)))
        assert (rules.rule_for(route, WriteQuorum(n=3, w=w))(mask) is not BELOW_QUORUM) == is_met


@pytest.mark.parametrize("slots", [SLOTS[:2], [("b2", "a1"), ("c1", "a2")]])
def test_both_ends_of_a_move_within_one_machine_count_once(slots):
    sets = [{"a1", "b1", "d1"}, {"a2", "b1", "d1"}]
    tally = Tally(WriteQuorum(n=3, w=2), slots, sets, MACHINES, machines_max=3)
    assert tally.verdict is QuorumVerdict.LOST
    assert tally.shortfall(before_sending=True) == ("W", 2, 1)


def test_late_primary_and_its_stand_in_are_reported_as_one_machine():
    preference = Ring(8, counting_machines("aabbccdd")).preference_list(0, 3)
    primary = preference.primaries[0]
    stand_in = preference.stand_ins[0]
    assert preference.quorum_size_of([primary, stand_in]) == 2
    assert preference.quorum_size_of([primary, stand_in], [(stand_in, primary)]) == 1


@pytest.mark.parametrize(
    ("machines", "is_warned"), [("aaa", False), ("aab", True), ("aabc", False)]
)
def test_plan_warns_if_default_quorums_need_every_machine(machines, is_warned):
    risks = preview_of("id", counting_machines(machines), {}).risks
    assert any("quorums count machines" in risk for risk in risks) == is_warned


@pytest.mark.parametrize("unit", QuorumUnit)
def test_placement_keeps_its_quorum_unit_when_encoded(unit):
    placement = replace(counting_machines("aabb"), quorum_unit=unit)
    assert decode_placement(placement.to_gossip_record()).quorum_unit is unit
