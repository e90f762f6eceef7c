"""Parsing and formatting of faults."""

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chaos.errors import SettingError
from chaos.faults import links
from chaos.faults.active import ActiveFaults
from chaos.faults.fault import Fault
from chaos.faults.kinds import KINDS, OPTIONS
from chaos.faults.links import Direction, Link, Stream
from chaos.faults.methods import FaultMethods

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
    (
        "cut n1 n2 --only replies --how stall",
        'cut("n1", "n2", only="replies", how="stall")',
        "stalled",
    ),
    ("ring n1,n2,n3,n4", 'ring("n1,n2,n3,n4")', "neighbours"),
    (
        "delay n1 n2 n3 --ms 9 --jitter-ms 2",
        'delay("n1", "n2", "n3", delay_ms=9, jitter_ms=2)',
        "9±2 ms",
    ),
    ("lose-packets n1 --percent 5", 'lose_packets("n1", percent=5)', "lose 5% of"),
    ("lose-packets n1 n2 --percent 0.5", 'lose_packets("n1", "n2", percent=0.5)', "lose 0.5% of"),
    (
        "cut n1 n2 --every-s 4 --lasts-s 1.5",
        'cut("n1", "n2", every_s=4, lasts_s=1.5)',
        "n1 is cut off from n2 for 1.5 s every 4 s",
    ),
    ("kill n1 --every-s 9 --lasts-s 1", 'kill("n1", every_s=9, lasts_s=1)', "every 9 s"),
    (
        "clock n1 -3 --every-s 9 --lasts-s 1",
        'clock("n1", offset_s=-3, every_s=9, lasts_s=1)',
        "behind for 1 s",
    ),
    ("throttle n1 --kb-per-s 5", 'throttle("n1", kb_per_s=5)', "5 kB/s"),
    ("slice n1 --one-way --bytes 3", 'slice("n1", one_way=True, size_bytes=3)', "from n1"),
    ("tear n1 n2 --bytes 60", 'tear("n1", "n2", size_bytes=60)', "60 bytes"),
    ("reset-links n1", 'reset_links("n1")', "reset"),
    ("power-cut n1,n2", 'power_cut("n1,n2")', "n1 and n2 are without power"),
    ("wipe n1", 'wipe("n1")', "its disk is wiped"),
    ("fill-disk n1,n2", 'fill_disk("n1,n2")', "the disks of n1 and n2 are full"),
    ("slow-disk n1 --ms 50", 'slow_disk("n1", delay_ms=50)', "50 ms"),
    ("old-disk n1", 'old_disk("n1")', "rolled back"),
]


@pytest.mark.parametrize(("words", "call", "sentence"), FORMS)
def test_fault_formats_as_command_call_and_sentence(words, call, sentence):
    fault = Fault.parse(words)
    assert (str(fault), fault.python_call) == (words, call)
    assert sentence in fault.sentence


def test_examples_cover_every_fault_kind():
    assert {words.split()[0] for words, _, _ in FORMS} == set(KINDS)


def test_manual_lists_every_fault_kind_with_python_call():
    page = (Path(__file__).parents[3] / "docs/reference/faults.md").read_text().split("##")[0]
    rows = re.findall(r"^\| `(.+?)` \| `(.+?)` \|", page, re.M)
    assert [Fault.parse(words).python_call for words, _ in rows] == [call for _, call in rows]
    assert {words.split()[0] for words, _ in rows} == set(KINDS)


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
def test_alternative_spellings_are_equivalent(loose, words):
    assert Fault.parse(loose).resolve_nodes(NODES) == Fault.parse(words)


@pytest.mark.parametrize(
    ("words", "named"),
    [
        ("", "lose-replies"),
        ("splitt n1", "'split'"),
        ("split", "split n1,n2"),
        ("split n1,n2,n3,n4,n5", "two groups"),
        ("split n1 n1", "more than once"),
        ("cut n1", "cut n1 n2"),
        ("kill n1 n2", "n1,n2"),
        ("kill n1 --one-way", "kill n1"),
        ("kill n9", "unknown node 'n9'"),
        ("kill n1,", "empty"),
        ("delay n1 --ms", "--ms 200"),
        ("delay n1 --ms 9999", "5000"),
        ("clock n1", r"\+30"),
        ("clock n1 nan", "86400"),
        ("ring n1,n2", "4 nodes"),
        ("cut n1 n2 --how slowly", "refuse or drop or stall"),
        ("delay n1 --ms 5 --jitter-ms 6", "must not exceed the delay"),
        ("throttle n1 --kb-per-s 0", "between 1 and"),
        ("lose-packets n1 --percent 0", "between 0.1 and 50"),
        ("lose-packets n1 --percent nan", "between 0.1 and 50"),
        ("cut n1 n2 --every-s 2 --lasts-s 2", "must be longer than the fault.*increase every_s"),
        ("cut n1 n2 --every-s 2", "both a period and a duration"),
        ("cut n1 n2 --lasts-s 2", "both a period and a duration"),
        ("cut n1 n2 --every-s 0 --lasts-s 1", "every_s.* between 0.2 and 600"),
        ("wipe n1 --every-s 9 --lasts-s 1", "wipe cannot repeat.*repeat kill instead"),
        ("old-disk n1 --every-s 9 --lasts-s 1", "old-disk cannot repeat"),
    ],
)
def test_invalid_fault_error_names_cause(words, named):
    with pytest.raises(SettingError, match=named):
        Fault.parse(words).resolve_nodes(NODES)


@pytest.mark.parametrize(
    ("words", "directions"),
    [
        ("split n1,n2", links.split([NODES[:2], NODES[2:]])),
        ("cut n1 n2 --one-way", {Direction("n1", "n2")}),
        ("delay n1", links.split([NODES[:1], NODES[1:]])),
        ("tear n1 n2 --one-way --only replies", {Direction("n1", "n2", "replies")}),
        ("ring n1,n2,n3,n4,n5", links.majorities_ring_directions(NODES)),
        ("lose-replies n2", {Direction("n2", "c1", "replies")}),
        ("kill n1", set()),
    ],
)
def test_fault_reports_affected_directions(words, directions):
    assert Fault.parse(words).directions(NODES, ["c1"]) == directions


@pytest.mark.parametrize("stream", list(Stream))
def test_a_fault_can_affect_a_single_stream(stream):
    [direction] = Fault.on_stream("delay", Link("n1", "n2"), stream).directions(NODES)
    assert direction.streams == ((Link("n1", "n2"), stream),)


class Recorder(FaultMethods):
    def fault(self, words):
        return words


@pytest.mark.parametrize("words", [words for words, _, _ in FORMS])
def test_python_call_recreates_fault(words):
    fault = Fault.parse(words)
    assert eval(f"fixture.{fault.python_call}", {"fixture": Recorder()}) == fault


WORDS = [*KINDS, *(one.flag for one in OPTIONS.values()), *NODES, "n1,n2", "0", "7", "-1", "stall"]


@given(
    st.sampled_from([*KINDS]), st.lists(st.sampled_from(WORDS) | st.text(max_size=3), max_size=5)
)
def test_arbitrary_input_is_rejected_or_round_trips(kind, words):
    try:
        fault = Fault.parse(" ".join([kind, *words])).resolve_nodes(NODES)
    except SettingError:
        return
    faults = ActiveFaults()
    faults.begin(None, fault, NODES, ["c1"])
    assert (
        faults.link_effect(links.all_links(NODES, ["c1"])).links
        or not fault.is_link_fault
        or fault.has_no_effect
    )
    assert Fault.parse(str(fault)) == fault
    assert "{" not in fault.sentence
