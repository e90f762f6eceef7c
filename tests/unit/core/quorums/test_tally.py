"""Quorum tallies: examples for the subtle rules, and model-based tests for the rest."""

from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.quorums.tally import QuorumVerdict, ReadTally, Tally


def _slots(primaries, stand_ins):
    """The primaries are a, b and c, the stand-ins x and y."""
    return [(node, None) for node in "abc"[:primaries]] + [
        *zip("xy"[:stand_ins], "cb", strict=False)
    ]


def _write_tally(primaries, stand_ins=0, **quorum):
    return Tally(
        WriteQuorum(n=3, **{"w": 2, **quorum}), _slots(primaries, stand_ins), machines_max=0
    )


def _read_tally(primaries, stand_ins=0, **quorum):
    return ReadTally(
        ReadQuorum(n=3, **{"r": 2, **quorum}), _slots(primaries, stand_ins), machines_max=0
    )


def test_write_quorum_is_met_after_w_acks() -> None:
    tally = _write_tally(3)
    assert tally.verdict is QuorumVerdict.PENDING
    tally.record_success("a")
    assert tally.verdict is QuorumVerdict.PENDING
    tally.record_success("b")
    assert tally.verdict is QuorumVerdict.MET


def test_write_quorum_is_lost_once_too_few_nodes_are_pending() -> None:
    tally = _write_tally(3, w=3)
    tally.record_failure("a")
    assert tally.verdict is QuorumVerdict.LOST
    assert tally.shortfall() == ("W", 3, 0)


def test_stand_in_keeps_write_pending_after_primary_fails() -> None:
    tally = _write_tally(3, w=3)
    tally.record_stand_in_asked("x", "a")
    tally.record_failure("a")
    assert tally.verdict is QuorumVerdict.PENDING
    for node in "bcx":
        tally.record_success(node)
    assert tally.verdict is QuorumVerdict.MET


@pytest.mark.parametrize("late", ["a", "x"])
def test_late_node_and_its_stand_in_count_once(late: str) -> None:
    tally = Tally(
        WriteQuorum(n=3, w=2), [(late, None if late == "a" else "a"), ("b", None)], machines_max=0
    )
    tally.record_stand_in_asked("y", "a")
    tally.record_success("y")
    tally.record_success(late)
    assert tally.verdict is QuorumVerdict.PENDING
    tally.record_failure("b")
    assert tally.verdict is QuorumVerdict.LOST
    assert tally.shortfall() == ("W", 2, 1)


def test_stand_in_does_not_count_as_primary() -> None:
    tally = _write_tally(2, stand_ins=1, pw=2, w=2)
    tally.record_success("x")
    tally.record_success("a")
    assert tally.verdict is QuorumVerdict.PENDING
    tally.record_failure("b")
    assert tally.verdict is QuorumVerdict.LOST
    assert tally.shortfall() == ("PW", 2, 1)


@pytest.mark.parametrize("quorum", [{"w": 1, "dw": 2}, {"w": 1, "node_confirms": 2}, {"w": 2}])
def test_write_needs_the_highest_of_its_requirements(quorum: dict[str, int]) -> None:
    tally = _write_tally(3, **quorum)
    tally.record_success("a")
    assert tally.verdict is QuorumVerdict.PENDING
    tally.record_success("b")
    assert tally.verdict is QuorumVerdict.MET


def test_write_with_w_0_still_needs_one_ack() -> None:
    tally = _write_tally(3, w=0)
    assert tally.verdict is QuorumVerdict.PENDING
    tally.record_success("a")
    assert tally.verdict is QuorumVerdict.MET


@pytest.mark.parametrize(
    ("quorum", "primaries", "stand_ins", "blamed"),
    [
        ({"w": 2, "pw": 2}, 1, 2, ("PW", 2, 1)),
        ({"w": 2, "node_confirms": 3}, 2, 0, ("node_confirms", 3, 2)),
        ({"w": 3}, 2, 0, ("W", 3, 2)),
        ({"w": 1, "dw": 3}, 2, 0, ("DW", 3, 2)),
    ],
)
def test_write_reports_unmet_requirement_before_sending(
    quorum: dict[str, int], primaries: int, stand_ins: int, blamed: tuple[str, int, int]
) -> None:
    tally = _write_tally(primaries, stand_ins, **quorum)
    assert tally.verdict is QuorumVerdict.LOST
    assert tally.shortfall(before_sending=True) == blamed


def test_read_quorum_is_met_after_r_replies() -> None:
    tally = _read_tally(3)
    tally.record_success("a")
    assert tally.verdict is QuorumVerdict.PENDING
    tally.record_not_found("b")
    assert tally.verdict is QuorumVerdict.MET


def test_not_found_counts_only_with_notfound_ok() -> None:
    tally = _read_tally(3, notfound_ok=False)
    tally.record_not_found("a")
    tally.record_not_found("b")
    assert tally.verdict is QuorumVerdict.PENDING, "the third may have it"
    tally.record_not_found("c")
    assert tally.verdict is QuorumVerdict.LOST
    assert tally.failed_only_by_not_found


def test_basic_quorum_fails_once_majority_reports_not_found() -> None:
    patient = _read_tally(3, r=1, notfound_ok=False)
    hasty = _read_tally(3, r=1, notfound_ok=False, basic_quorum=True)
    for tally in (patient, hasty):
        tally.record_not_found("a")
        tally.record_not_found("b")
    assert patient.verdict is QuorumVerdict.PENDING
    assert hasty.verdict is QuorumVerdict.LOST


def test_failed_only_by_not_found_is_false_after_replica_failure() -> None:
    tally = _read_tally(3, notfound_ok=False)
    tally.record_not_found("a")
    tally.record_failure("b")
    assert tally.verdict is QuorumVerdict.LOST
    assert not tally.failed_only_by_not_found


def test_stand_in_not_found_does_not_count_while_primary_is_pending() -> None:
    tally = _read_tally(1, stand_ins=2)
    tally.record_not_found("x")
    tally.record_not_found("y")
    assert tally.verdict is QuorumVerdict.PENDING
    tally.record_success("a")
    assert tally.verdict is QuorumVerdict.MET


def test_stand_in_not_found_counts_once_all_primaries_replied() -> None:
    tally = _read_tally(1, stand_ins=2)
    tally.record_not_found("x")
    tally.record_not_found("y")
    tally.record_failure("a")
    assert tally.verdict is QuorumVerdict.MET


def test_stand_in_value_counts_while_another_primary_is_pending() -> None:
    tally = _read_tally(2, stand_ins=1)
    tally.record_success("x")
    tally.record_success("a")
    assert tally.verdict is QuorumVerdict.MET


def test_failure_cancels_earlier_success() -> None:
    tally = _read_tally(2)
    tally.record_success("a")
    tally.record_success("b")
    tally.record_failure("b")
    assert tally.verdict is QuorumVerdict.LOST
    assert tally.shortfall() == ("R", 2, 1)


@pytest.mark.parametrize(
    ("r", "pr", "primaries", "stand_ins", "blamed"),
    [
        (2, 3, 2, 1, ("PR", 3, 2)),
        (1, 3, 2, 0, ("PR", 3, 2)),
        (3, 2, 1, 0, ("R", 3, 1)),
        (3, 0, 2, 0, ("R", 3, 2)),
    ],
)
def test_read_reports_whether_pr_or_r_is_unmet(
    r: int, pr: int, primaries: int, stand_ins: int, blamed: tuple[str, int, int]
) -> None:
    tally = _read_tally(primaries, stand_ins, r=r, pr=pr)
    assert tally.verdict is QuorumVerdict.LOST
    assert tally.shortfall(before_sending=True) == blamed


@dataclass
class _WriteModel:
    """The rules of a write quorum, written with sets of nodes."""

    quorum: WriteQuorum
    primaries: set[int]
    silent: set[int]
    acked: set[int] = field(default_factory=set)

    def verdict(self) -> QuorumVerdict:
        def enough(nodes: set[int]) -> bool:
            quorum = self.quorum
            return (
                len(nodes) >= max(1, quorum.w)
                and len(nodes) >= quorum.dw
                and len(nodes) >= quorum.node_confirms
                and len(nodes & self.primaries) >= quorum.pw
            )

        if enough(self.acked):
            return QuorumVerdict.MET
        return QuorumVerdict.PENDING if enough(self.acked | self.silent) else QuorumVerdict.LOST


_COUNT = st.integers(0, 5)


@given(
    st.tuples(_COUNT, _COUNT, _COUNT, _COUNT),
    st.lists(st.tuples(st.booleans(), st.booleans()), max_size=5),
)
def test_write_tally_agrees_with_a_model(
    counts: tuple[int, int, int, int], nodes: list[tuple[bool, bool]]
) -> None:
    w, pw, dw, node_confirms = counts
    quorum = WriteQuorum(n=5, w=w, pw=pw, dw=dw, node_confirms=node_confirms)
    slots = [(i, None if primary else f"down{i}") for i, (primary, _) in enumerate(nodes)]
    tally = Tally(quorum, slots, machines_max=0)
    model = _WriteModel(
        quorum,
        primaries={i for i, (primary, _) in enumerate(nodes) if primary},
        silent=set(range(len(nodes))),
    )
    assert tally.verdict is model.verdict()
    for i, (_, stores) in enumerate(nodes):
        model.silent.discard(i)
        if stores:
            model.acked.add(i)
            tally.record_success(i)
        else:
            tally.record_failure(i)
        assert tally.verdict is model.verdict()
    assert tally.all_replied
    assert tally.verdict is not QuorumVerdict.PENDING


@given(
    st.integers(1, 4),
    st.integers(0, 4),
    st.booleans(),
    st.booleans(),
    st.lists(
        st.sampled_from(["record_success", "record_not_found", "record_failure"]),
        min_size=1,
        max_size=4,
    ),
)
def test_read_tally_without_stand_ins_agrees_with_model(
    r: int, pr: int, notfound_ok: bool, basic_quorum: bool, answers: list[str]
) -> None:
    quorum = ReadQuorum(n=4, r=r, pr=pr, notfound_ok=notfound_ok, basic_quorum=basic_quorum)
    tally = ReadTally(quorum, [(node, None) for node in range(len(answers))], machines_max=0)
    good = 0
    final = tally.verdict
    for node, answer in enumerate(answers):
        getattr(tally, answer)(node)
        good += answer == "record_success" or (answer == "record_not_found" and notfound_ok)
        assert (tally.verdict is QuorumVerdict.MET) == (good >= max(r, pr))
        if final is QuorumVerdict.LOST and not basic_quorum:
            assert tally.verdict is QuorumVerdict.LOST, "lost is final"
        final = tally.verdict
    assert final is not QuorumVerdict.PENDING


def test_failed_only_by_not_found_is_false_if_a_replica_has_the_key() -> None:
    tally = _read_tally(3, notfound_ok=False)
    tally.record_success("a")
    tally.record_not_found("b")
    tally.record_not_found("c")
    assert tally.verdict is QuorumVerdict.LOST
    assert not tally.failed_only_by_not_found


@pytest.mark.parametrize(("pr", "verdict"), [(0, QuorumVerdict.MET), (2, QuorumVerdict.LOST)])
def test_primary_that_lost_its_disk_counts_towards_r_but_not_pr(pr, verdict) -> None:
    tally = _read_tally(2, pr=pr)
    tally.record_success("a")
    tally.record_failure("b")
    assert tally.verdict is QuorumVerdict.LOST
    tally.count_as_stand_in("b", has_key=True)
    assert tally.verdict is verdict
