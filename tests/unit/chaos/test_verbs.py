"""The words for faults, and the forms that follow from them."""

import re
from pathlib import Path

import pytest

from chaos.errors import SettingError
from chaos.faults import links
from chaos.faults.fault import VERBS, FaultSpec
from chaos.faults.links import CutKind, Direction, Link, Stream
from chaos.faults.plans import ClockOff, Killed, Paused

NODES = ("n1", "n2", "n3", "n4", "n5")
FORMS = [
    ("split n1,n2 n3,n4,n5", 'split("n1,n2", "n3,n4,n5")', "n1 and n2 are cut off from n3, n4"),
    ("split n1 n2 n3,n4,n5", 'split("n1", "n2", "n3,n4,n5")', "n1 | n2 | n3, n4, n5"),
    ("cut n1 n2", 'cut("n1", "n2")', "n1 is cut off from n2"),
    ("cut n1 n2,n3 --one-way", 'cut("n1", "n2,n3", one_way=True)', "n1 cannot send to n2 and n3"),
    ("delay n1 --ms 50", 'delay("n1", delay_ms=50)', "50 ms"),
    ("delay n1 n2 --ms 200", 'delay("n1", "n2", delay_ms=200)', "n1 and n2"),
    ("kill n4,n5", 'kill("n4,n5")', "n4 and n5 are killed"),
    ("pause n1", 'pause("n1")', "n1 is paused"),
    ("lose-replies n1", 'lose_replies("n1")', "replies are lost"),
    ("clock n1 +30", 'clock("n1", offset_s=30)', "30 s ahead"),
    ("clock n1 -0.5", 'clock("n1", offset_s=-0.5)', "0.5 s behind"),
]


@pytest.mark.parametrize(("words", "call", "said"), FORMS)
def test_a_fault_is_printed_as_it_was_written_and_as_a_call(words, call, said):
    fault = FaultSpec.parse(words)
    assert (str(fault), fault.call) == (words, call)
    assert said in fault.sentence


def test_every_verb_has_an_example_above():
    assert {words.split()[0] for words, _, _ in FORMS} == set(VERBS)


def test_the_manual_gives_each_verb_with_its_call():
    page = (Path(__file__).parents[3] / "docs/reference/faults.md").read_text()
    rows = re.findall(r"^\| `(.+?)` \| `(.+?)` \|", page, re.M)
    assert [FaultSpec.parse(words).call for words, _ in rows] == [call for _, call in rows]
    assert {words.split()[0] for words, _ in rows} == set(VERBS)


@pytest.mark.parametrize(
    ("loose", "words"),
    [
        (" split  n1, n2 ", "split n1,n2 n3,n4,n5"),
        ("cut --one-way n1 n2", "cut n1 n2 --one-way"),
        ("delay --ms=7 n1", "delay n1 --ms 7"),
        ("delay n1", "delay n1 --ms 200"),
        ("clock n1 30", "clock n1 +30"),
    ],
)
def test_other_spellings_mean_the_same(loose, words):
    assert FaultSpec.parse(loose).among(NODES) == FaultSpec.parse(words)


@pytest.mark.parametrize(
    ("words", "named"),
    [
        ("", "lose-replies"),
        ("splitt n1", "'split'"),
        ("split", "split n1,n2"),
        ("split n1,n2,n3,n4,n5", "two sides"),
        ("split n1 n1", "twice"),
        ("cut n1", "cut n1 n2"),
        ("kill n1 n2", "n1,n2"),
        ("kill n1 --one-way", "kill n1"),
        ("kill n9", "no node 'n9'"),
        ("kill n1,", "empty"),
        ("delay n1 --ms", "--ms 200"),
        ("delay n1 --ms 9999", "5000"),
        ("clock n1", r"\+30"),
        ("clock n1 nan", "86400"),
    ],
)
def test_a_mistake_is_named(words, named):
    with pytest.raises(SettingError, match=named):
        FaultSpec.parse(words).among(NODES)


def plans(words, **more):
    return FaultSpec.parse(words).plans(NODES, **more)


def test_faults_of_links_become_the_plans_of_the_lab():
    [split] = plans("split n1,n2", kind=CutKind.STALL)
    assert (split.ways, split.kind) == (links.split([NODES[:2], NODES[2:]]), CutKind.STALL)
    assert plans("cut n1 n2 --one-way")[0].ways == {Direction("n1", "n2")}
    [delay] = plans("delay n1 --ms 9")
    assert len(delay.toxics) == 8
    assert all(links.latency(way, 9) in delay.toxics[Link("n3", "n1")] for way in Stream)
    [lost] = plans("lose-replies n2", clients=["c1"])
    assert lost.toxics == {Link("c1", "n2"): [links.reset_peer(Stream.DOWNSTREAM)]}


def test_faults_of_nodes_become_the_plans_of_the_lab():
    assert plans("kill n1,n2") == (Killed(nodes=("n1", "n2")),)
    assert plans("pause n1,n2") == (Paused(node="n1"), Paused(node="n2"))
    assert plans("clock n1 -3") == (ClockOff(node="n1", offset_s=-3),)
