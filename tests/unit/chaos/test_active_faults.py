"""Faults add up, and each ends by itself."""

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


def test_a_link_stays_cut_until_its_last_fault_ends_in_whichever_order():
    faults = in_force("split n1", "cut n1 n2")
    faults.end_by_key("split n1")
    assert faults.cut_directions()["drop"] == between("n1", "n2")
    faults.end_by_key("cut n1 n2")
    assert not faults.cut_directions()


def test_the_end_of_an_inner_fault_brings_the_outer_one_back():
    faults = in_force("clock n1,n2 +1", "clock n1 +2")
    assert faults.faults_of_node("n1")["clock"].offset_s == 2
    faults.end_by_key("clock n1 +2")
    assert faults.faults_of_node("n1")["clock"].offset_s == 1


def test_what_was_repaired_inside_a_block_is_not_undone_again():
    faults = in_force("kill n1,n2")
    faults.end_kinds(["kill"], ["n1"])
    assert [bool(faults.faults_of_node(node)) for node in NODES] == [False, True, False]
    faults.end_by_key("kill n1,n2")
    faults.end_by_key("kill n1,n2")
    assert not list(faults)


def test_a_split_of_the_demo_replaces_earlier_cuts():
    faults = in_force("cut n2 n3", "delay n2", "split n1", has_keys=False)
    assert faults.cut_directions()["drop"] == isolate("n1", NODES)
    assert faults.faults_by_direction(["delay"])


def test_healing_a_node_ends_all_its_faults_that_do_not_stop_it():
    words = "cut n1 n2 --only replies", "tear n1", "fill-disk n1,n2", "wipe n1", "delay n2 n3"
    faults = in_force(*words)
    faults.end_between("n1", "", NODES)
    assert [fault.kind for fault, _ in faults] == ["fill-disk", "wipe", "delay"]
    assert [*faults.faults_of_node("n1")] == ["wipe"]


def test_a_newer_delay_replaces_an_older_one_on_its_links_and_0_removes_it():
    existing = links.all_links(NODES)
    effect = in_force("delay n1 --ms 9", "delay n1 n2 --ms 0").link_effect(existing)
    assert effect.links == {("n1", "n3"), ("n3", "n1")}
    assert [toxic.attributes["latency"] for toxic in effect.toxics["n3", "n1"].values()] == [9, 9]


def test_lost_replies_reset_only_what_goes_back_to_clients():
    faults = ActiveFaults()
    faults.begin(None, Fault.parse("lose-replies n2"), NODES, ["c1"])
    [(link, toxics)] = faults.link_effect(links.all_links(NODES, ["c1"])).toxics.items()
    assert (link, [*toxics.values()]) == (("c1", "n2"), [links.reset_peer(links.Stream.DOWNSTREAM)])
