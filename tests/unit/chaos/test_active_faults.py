"""Overlapping faults combine, and each can be ended independently."""

import pytest

from chaos.errors import SettingError
from chaos.faults import links
from chaos.faults.active import ActiveFaults
from chaos.faults.fault import Fault
from tests.unit.chaos.directions import between, isolate

NODES = ("n1", "n2", "n3")


def in_force(*faults, has_keys=True):
    made = ActiveFaults()
    for words in faults:
        made.begin(words if has_keys else None, Fault.parse(words), NODES)
    return made


def test_link_stays_cut_until_last_fault_ends():
    faults = in_force("split n1", "cut n1 n2")
    faults.end_by_key("split n1")
    assert faults.cut_directions()["drop"] == between("n1", "n2")
    faults.end_by_key("cut n1 n2")
    assert not faults.cut_directions()


def test_ending_inner_fault_restores_outer_fault():
    faults = in_force("clock n1,n2 +1", "clock n1 +2")
    assert faults.faults_of_node("n1")["clock"].offset_s == 2
    faults.end_by_key("clock n1 +2")
    assert faults.faults_of_node("n1")["clock"].offset_s == 1


def test_ending_already_healed_fault_is_noop():
    faults = in_force("kill n1,n2")
    faults.end_kinds(["kill"], ["n1"])
    assert [bool(faults.faults_of_node(node)) for node in NODES] == [False, True, False]
    faults.end_by_key("kill n1,n2")
    faults.end_by_key("kill n1,n2")
    assert not list(faults)


def test_partition_without_fault_key_replaces_earlier_link_faults():
    faults = in_force("cut n2 n3", "delay n2", "split n1", has_keys=False)
    assert faults.cut_directions()["drop"] == isolate("n1", NODES)
    assert faults.faults_by_direction(["delay"])


def test_healing_a_node_ends_only_its_network_faults():
    words = "cut n1 n2 --only replies", "tear n1", "fill-disk n1,n2", "wipe n1", "delay n2 n3"
    faults = in_force(*words)
    faults.end_between("n1", "", NODES)
    assert [fault.kind for fault, _ in faults] == ["fill-disk", "wipe", "delay"]
    assert [*faults.faults_of_node("n1")] == ["wipe"]


OVERLAPPING = (
    "split n1",
    "cut n1,n3 n2 --how stall",
    "throttle n1",
    "throttle n2 --kb-per-s 90",
    "delay n1 n2 --one-way",
    "delay n3",
    "fill-disk n1",
    "clock n1 +5",
)


@pytest.mark.parametrize("healed", OVERLAPPING)
def test_healing_one_fault_leaves_the_others_as_if_it_had_never_begun(healed):
    faults = in_force(*OVERLAPPING, has_keys=False)
    faults.end_between(healed, "", NODES)
    expected = in_force(*(words for words in OVERLAPPING if words != healed), has_keys=False)
    assert list(faults) == list(expected)


@pytest.mark.parametrize(
    ("healed", "left"),
    [
        ("throttle", ["split n1 n2,n3", "clock n1 +5", "clock n2 +5"]),
        ("throttle n1", ["split n1 n2,n3", "clock n1 +5", "clock n2 +5"]),
        ("clock n1", ["split n1 n2,n3", "throttle n1 --kb-per-s 90", "clock n2 +5"]),
        ("cut n1 n2,n3", ["throttle n1 --kb-per-s 90", "clock n1 +5", "clock n2 +5"]),
    ],
)
def test_fault_to_heal_can_be_named_without_its_amounts(healed, left):
    faults = in_force("split n1 n2,n3", "throttle n1 --kb-per-s 90", "clock n1,n2 +5")
    faults.end_between(healed, "", NODES)
    assert list(map(str, faults.healable_faults())) == left


@pytest.mark.parametrize("healed", ["throttle n2", "split n2", "kill n1", "delay n9", "cut n1"])
def test_healing_an_inactive_or_invalid_fault_is_rejected_and_changes_nothing(healed):
    faults = in_force("split n1", "throttle n1", "kill n1")
    before = list(faults)
    with pytest.raises(SettingError):
        faults.end_between(healed, "", NODES)
    assert list(faults) == before


def test_healing_a_cut_opens_the_link_whichever_fault_cut_it():
    faults = in_force("split n1", "cut n1 n2 --only replies", "delay n1", has_keys=False)
    faults.end_between("cut n1 n2", "", NODES)
    assert faults.cut_directions() == {"drop": between("n1", "n3")}
    assert len(faults.faults_by_direction(["delay"])) == 4


def test_newer_delay_replaces_older_and_zero_removes_it():
    existing = links.all_links(NODES)
    effect = in_force("delay n1 --ms 9", "delay n1 n2 --ms 0").link_effect(existing)
    assert effect.links == {("n1", "n3"), ("n3", "n1")}
    assert [toxic.attributes["latency"] for toxic in effect.toxics["n3", "n1"].values()] == [9, 9]


def test_lose_replies_fault_resets_only_responses_to_client():
    faults = ActiveFaults()
    faults.begin(None, Fault.parse("lose-replies n2"), NODES, ["c1"])
    [(link, toxics)] = faults.link_effect(links.all_links(NODES, ["c1"])).toxics.items()
    assert (link, [*toxics.values()]) == (("c1", "n2"), [links.reset_peer(links.Stream.DOWNSTREAM)])


def test_dormant_fault_has_no_effect_but_can_be_healed_by_name():
    faults = in_force(words := "cut n1 n2 --every-s 4 --lasts-s 1")
    faults.set_dormant(words, is_dormant=True)
    assert not faults.cut_directions()
    assert faults.repeating_faults() == faults.healable_faults() == [Fault.parse(words)]
    faults.end_between("cut n1 n2", "", NODES)
    assert words not in faults


def test_pairs_that_a_lasting_fault_separates_do_not_flap():
    faults = in_force("pause n1 --every-s 4 --lasts-s 1", "cut n1 n2")
    assert faults.flapping_pairs(NODES) == {("n1", "n3"), ("n3", "n1")}
