"""Tallies for a moving partition, checked against a set-based statement of the rule."""

from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum, quorum_to_replica_count
from dynamo.core.quorums.requirements import (
    scaled_quorum,
)
from dynamo.core.quorums.tally import QuorumVerdict, ReadTally, Tally

NODES = "abcdef"
THREE = st.frozensets(st.sampled_from(NODES), min_size=3, max_size=3)


def asking(make, quorum, old="abc", new="abd"):
    return make(
        quorum, [(node, None) for node in {*old, *new}], (set(old), set(new)), machines_max=0
    )


def tell(outcome, nodes):
    for node in nodes:
        outcome(node)


@given(THREE, THREE, st.integers(1, 3), st.permutations(NODES), st.sets(st.sampled_from(NODES)))
def test_outcome_is_decided_as_soon_as_both_replica_sets_allow(old, new, needed, order, failing):
    write = asking(Tally, WriteQuorum(n=3, w=needed), old, new)
    read = asking(ReadTally, ReadQuorum(n=3, r=needed), old, new)
    good, bad = set(), set()
    for node in (node for node in order if node in old | new):
        (bad if node in failing else good).add(node)
        tell(write.record_failure if node in failing else write.record_success, node)
        tell(read.record_failure if node in failing else read.record_success, node)
        assert write.verdict is read.verdict
        assert (read.verdict is QuorumVerdict.MET) == (
            min(len(old & good), len(new & good)) >= needed
        )
        assert (read.verdict is QuorumVerdict.LOST) == (
            min(len(old - bad), len(new - bad)) < needed
        )
    assert write.succeeded == good


def test_scaled_quorums_intersect_for_any_set_size_and_n_val():
    sizes = range(1, 8)
    quorums = [*sizes, "quorum", "all"]
    for read_n, write_n, r, w, size in product(sizes, sizes, quorums, quorums, sizes):
        counts = {n: [quorum_to_replica_count(one, n) for one in (r, w)] for n in (read_n, write_n)}
        if all(max(pair) <= n < sum(pair) for n, pair in counts.items()):
            readers = scaled_quorum(counts[read_n][0], size, read_n)
            assert readers + scaled_quorum(counts[write_n][1], size, write_n) > size


def test_majority_scales_to_majority_for_any_set_size():
    for n, size in product(range(3, 9), range(1, 9)):
        assert scaled_quorum(n // 2 + 1, size, n) == size // 2 + 1


@given(THREE, THREE, st.sets(st.sampled_from(NODES)), st.booleans(), st.integers(0, 2))
def test_a_replica_that_fails_without_a_stand_in_counts_as_unreachable(old, new, bad, sloppy, pw):
    quorum = WriteQuorum(n=3, w=2, pw=pw, sloppy=sloppy)
    good, failing = (old | new) - bad, asking(Tally, quorum, old, new)
    unreachable = Tally(quorum, [(node, None) for node in good], (old, new), machines_max=0)
    for record in (failing.record_failure, failing.record_no_stand_in):
        tell(record, bad)
    for tally in (failing, unreachable):
        tell(tally.record_success, good)
    assert failing.verdict is unreachable.verdict
    assert failing.verdict is QuorumVerdict.MET or not (sloppy and not pw and len(good) >= 2)


def test_stand_in_counts_only_in_replica_sets_of_its_primary():
    slots = [("a", None), ("b", None), ("e", "c"), ("d", None)]
    tally = Tally(WriteQuorum(n=3, w=2), slots, (set("abc"), set("abd")), machines_max=0)
    tell(tally.record_success, "a")
    tally.record_success("e")
    assert tally.verdict is QuorumVerdict.PENDING
    tell(tally.record_failure, "bd")
    assert (tally.verdict, tally.shortfall()) == (QuorumVerdict.LOST, ("W", 2, 1))


def test_not_found_from_incoming_replica_counts_even_without_notfound_ok():
    tally = asking(ReadTally, ReadQuorum(n=3, r=2, notfound_ok=False))
    tell(tally.record_success, "ac")
    tell(tally.record_not_found, "d")
    assert tally.verdict is QuorumVerdict.MET


@given(THREE, THREE, st.permutations(NODES), st.booleans(), st.data())
def test_not_found_needs_quorum_in_both_replica_sets(old, new, order, basic_quorum, data):
    quorum = ReadQuorum(n=3, r=2, notfound_ok=False, basic_quorum=basic_quorum)
    tally = asking(ReadTally, quorum, old, new)
    calls = {"record_not_found": set(), "record_failure": set(), "record_success": set()}
    for node in (node for node in order if node in old | new):
        outcome = data.draw(st.sampled_from(["record_not_found", *calls]))
        calls[outcome].add(node)
        tell(getattr(tally, outcome), node)
        if tally.verdict is not QuorumVerdict.PENDING:
            break
    assert tally.verdict is not QuorumVerdict.PENDING
    if tally.failed_only_by_not_found:
        assert not calls["record_success"]
        assert min(len(old & calls["record_not_found"]), len(new & calls["record_not_found"])) >= 2
    else:
        assert calls["record_success"] or calls["record_failure"]
