"""Faults add up, and each ends by itself."""

from chaos.faults import links
from chaos.faults.active import CUTS, ActiveFaults
from chaos.faults.fault import FaultSpec

NODES = ("n1", "n2", "n3")


def in_force(*faults, has_keys=True):
    made = ActiveFaults()
    for words in faults:
        made.begin(words if has_keys else None, FaultSpec.parse(words), NODES)
    return made


def test_a_link_stays_cut_until_its_last_fault_ends_in_whichever_order():
    faults = in_force("split n1", "cut n1 n2")
    faults.undo("split n1")
    assert faults.faults_by_direction(*CUTS).keys() == links.between("n1", "n2")
    faults.undo("cut n1 n2")
    assert not faults.faults_by_direction(*CUTS)


def test_the_end_of_an_inner_fault_brings_the_outer_one_back():
    faults = in_force("clock n1,n2 +1", "clock n1 +2")
    assert faults.faults_by_node("clock")["n1"].offset_s == 2
    assert faults.undo("clock n1 +2") == ("n1",)
    assert faults.faults_by_node("clock")["n1"].offset_s == 1


def test_what_was_repaired_inside_a_block_is_not_undone_again():
    faults = in_force("kill n1,n2")
    faults.end(["kill"], ["n1"])
    assert faults.undo("kill n1,n2") == ("n2",)
    assert faults.undo("kill n1,n2") == ()


def test_a_split_of_the_demo_replaces_earlier_cuts():
    faults = in_force("cut n2 n3", "delay n2", "split n1", has_keys=False)
    assert faults.faults_by_direction(*CUTS).keys() == links.isolate("n1", NODES)
    assert faults.faults_by_direction("delay")
