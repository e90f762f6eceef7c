from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.core.encoding.codec import decode_value, encode_siblings, encode_value
from dynamo.core.ids import Actor
from dynamo.core.objects.conflicts import (
    Liveness,
    context_of_completed_deletes,
    liveness_of,
    visible_values,
)
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY, Context, Siblings
from tests.support.writes import state_after_write

A = Actor(b"actor__a")
B = Actor(b"actor__b")
ONE_VALUE = [Conflicts.LATEST, Conflicts.LAST_WRITE_WINS]


def value(name: str, at_ms: int, *, deleted: bool = False) -> bytes:
    return encode_value(Value(body=name.encode(), modified_at_ms=at_ms, deleted=deleted))


def write(
    state: Siblings,
    actor: Actor,
    name: str,
    conflicts: Conflicts,
    *,
    at_ms: int,
    context: Context | None = None,
) -> Siblings:
    return state_after_write(state, actor, 0, value(name, at_ms), context or {}, conflicts)


def names(state: Siblings, conflicts: Conflicts) -> list[str]:
    return [entry.body.decode() for _, entry in visible_values(state, conflicts)]


def test_blind_write_adds_sibling() -> None:
    state = write(EMPTY, A, "x", Conflicts.SIBLINGS, at_ms=1)
    state = write(state, A, "y", Conflicts.SIBLINGS, at_ms=2)
    assert sorted(names(state, Conflicts.SIBLINGS)) == ["x", "y"]


def test_write_with_context_replaces_covered_siblings() -> None:
    first = write(EMPTY, A, "x", Conflicts.SIBLINGS, at_ms=1)
    state = write(first, B, "y", Conflicts.SIBLINGS, at_ms=2)
    state = write(state, A, "z", Conflicts.SIBLINGS, at_ms=3, context=first.context())
    assert sorted(names(state, Conflicts.SIBLINGS)) == ["y", "z"]


@pytest.mark.parametrize("conflicts", ONE_VALUE)
def test_blind_writes_do_not_accumulate_if_siblings_are_disabled(conflicts: Conflicts) -> None:
    state = EMPTY
    for i in range(100):
        state = write(state, A, f"v{i}", conflicts, at_ms=i)
    assert len(state) == 1
    assert names(state, conflicts) == ["v99"]


@pytest.mark.parametrize("conflicts", ONE_VALUE)
def test_concurrent_writes_without_siblings_are_stored_until_next_write(
    conflicts: Conflicts,
) -> None:
    here = write(EMPTY, A, "here", conflicts, at_ms=10)
    there = write(EMPTY, B, "there", conflicts, at_ms=20)
    merged = here.merge(there)
    assert len(merged) == 2
    assert names(merged, conflicts) == ["there"]
    assert names(merged, Conflicts.SIBLINGS) == ["here", "there"]
    assert len(write(merged, A, "next", conflicts, at_ms=30)) == 1


@pytest.mark.parametrize("conflicts", list(Conflicts))
def test_write_with_context_wins_despite_clock_skew(conflicts):
    elsewhere = write(EMPTY, B, "seen", conflicts, at_ms=50)
    here = write(EMPTY, A, "x", conflicts, at_ms=1, context=elsewhere.context())
    assert names(here.merge(elsewhere), Conflicts.SIBLINGS) == ["x"]


def test_last_write_wins_advances_timestamp_if_clock_is_behind() -> None:
    """A node with a fast clock wrote first; the write that came after it must still win."""
    fast = write(EMPTY, A, "first", Conflicts.LAST_WRITE_WINS, at_ms=9000)
    slow = write(fast, B, "second", Conflicts.LAST_WRITE_WINS, at_ms=10)
    assert names(slow, Conflicts.LAST_WRITE_WINS) == ["second"]
    assert [
        entry.modified_at_ms for _, entry in visible_values(slow, Conflicts.LAST_WRITE_WINS)
    ] == [9001]
    # A concurrent write with a time between the two must lose.
    other = write(EMPTY, Actor(b"actor__c"), "other", Conflicts.LAST_WRITE_WINS, at_ms=8000)
    assert names(slow.merge(other), Conflicts.LAST_WRITE_WINS) == ["second"]


def test_last_write_wins_keeps_a_later_time() -> None:
    old = write(EMPTY, A, "x", Conflicts.LAST_WRITE_WINS, at_ms=5)
    encoded = value("y", 6)
    new = state_after_write(old, A, 0, encoded, {}, Conflicts.LAST_WRITE_WINS)
    assert [stored for _, stored in new.dots()] == [encoded]


def test_raising_timestamp_preserves_other_fields() -> None:
    old = write(EMPTY, A, "x", Conflicts.LAST_WRITE_WINS, at_ms=5)
    whole = Value(
        body=b"b",
        content_type="text/plain; charset=utf-8",
        content_encoding="gzip",
        meta=(("m", "1"),),
        links=((b"b", b"k", b"t"),),
        indexes=(("f_bin", "v"),),
        modified_at_ms=5,
    )
    new = state_after_write(old, A, 0, encode_value(whole), {}, Conflicts.LAST_WRITE_WINS)
    assert [decode_value(v) for _, v in new.dots()] == [replace(whole, modified_at_ms=6)]


def test_the_newest_value_may_be_a_tombstone() -> None:
    old = write(EMPTY, A, "x", Conflicts.LATEST, at_ms=5)
    gone = state_after_write(EMPTY, B, 0, value("", 6, deleted=True), {}, Conflicts.LATEST)
    entries = visible_values(old.merge(gone), Conflicts.LATEST)
    assert [entry.deleted for _, entry in entries] == [True]
    assert len(visible_values(old.merge(gone), Conflicts.SIBLINGS)) == 2


@pytest.mark.parametrize("conflicts", ONE_VALUE)
def test_with_equal_times_the_greater_dot_wins(conflicts: Conflicts) -> None:
    states = {actor: write(EMPTY, actor, actor.decode(), conflicts, at_ms=5) for actor in (A, B)}
    assert names(states[A].merge(states[B]), conflicts) == [B.decode()]
    assert names(states[B].merge(states[A]), conflicts) == [B.decode()]


@pytest.mark.parametrize("conflicts", list(Conflicts))
def test_the_empty_state_has_no_visible_values(conflicts: Conflicts) -> None:
    assert visible_values(EMPTY, conflicts) == []
    assert visible_values(EMPTY.supersede({A: 3}), conflicts) == []


@settings(max_examples=80)
@given(
    steps=st.lists(
        st.tuples(st.sampled_from([A, B]), st.integers(0, 3), st.booleans()), max_size=12
    ),
    conflicts=st.sampled_from(list(Conflicts)),
)
def test_merged_replicas_return_the_same_values(
    steps: list[tuple[Actor, int, bool]], conflicts: Conflicts
) -> None:
    """Two replicas write and sometimes merge. At the end both return the same, also at equal
    times."""
    replicas = {A: EMPTY, B: EMPTY}
    for i, (actor, at_ms, merges) in enumerate(steps):
        if merges:
            replicas[actor] = replicas[actor].merge(replicas[B if actor == A else A])
        replicas[actor] = write(replicas[actor], actor, f"v{i}", conflicts, at_ms=at_ms)
        if conflicts is not Conflicts.SIBLINGS:
            assert names(replicas[actor], conflicts) == [f"v{i}"]
    one, other = replicas[A].merge(replicas[B]), replicas[B].merge(replicas[A])
    assert visible_values(one, conflicts) == visible_values(other, conflicts)
    if conflicts is not Conflicts.SIBLINGS:
        assert len(visible_values(one, conflicts)) == min(len(steps), 1)


@settings(max_examples=150)
@given(
    writes=st.lists(
        st.tuples(st.sampled_from([A, B]), st.integers(0, 3), st.booleans(), st.booleans()),
        max_size=5,
    ),
    conflicts=st.sampled_from(list(Conflicts)),
)
def test_liveness_matches_read_result(
    writes: list[tuple[Actor, int, bool, bool]], conflicts: Conflicts
) -> None:
    state = EMPTY
    for i, (actor, at_ms, deleted, covers) in enumerate(writes):
        context = state.context() if covers else {}
        state = state.write(actor, value(f"v{i}", at_ms, deleted=deleted), context, 0)
    is_live = any(not entry.deleted for _, entry in visible_values(state, conflicts))
    kinds = {decode_value(encoded).deleted for _, encoded in state.dots()}
    liveness = liveness_of(encode_siblings(state), conflicts, 0)
    if conflicts is not Conflicts.SIBLINGS and len(kinds) == 2:
        assert liveness is Liveness.UNSETTLED
    else:
        assert liveness is (Liveness.LIVE if is_live else Liveness.DEAD)


@pytest.mark.parametrize("conflicts", Conflicts)
def test_state_without_values_is_dead(conflicts: Conflicts) -> None:
    state = EMPTY.write(A, value("v", 1), {}, 0)
    bare = state.supersede(state.context())
    assert bare.entries
    assert not bare.dots()
    assert liveness_of(encode_siblings(bare), conflicts, 0) is Liveness.DEAD


def test_put_without_context_keeps_a_tombstone_that_may_hide_a_value() -> None:
    for policy in (None, *Conflicts):
        state = EMPTY.write(A, encode_value(Value(body=b"", deleted=True, policy=policy)), {}, 0)
        assert bool(context_of_completed_deletes(state)) == (policy is Conflicts.SIBLINGS)
