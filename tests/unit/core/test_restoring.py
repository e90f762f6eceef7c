"""Restoring or importing a key that was written independently in the cluster."""

import pytest

from dynamo.core.bulk.transfers import RedisWrite
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.join import content_of, decoded_siblings_of
from dynamo.core.datatypes.operations import (
    Add,
    AddInteger,
    AddScores,
    Assign,
    Delete,
    HllAdd,
    Pop,
    PushElements,
    SetText,
    Touch,
    Update,
)
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.datatypes.updates import state_after_update
from dynamo.core.dumps.restoring import restore_key
from dynamo.core.encoding.codec import encode_value
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY

A, B = b"a" * 8, b"b" * 8
INCR, EXPIRE = AddInteger(Kind.STRING, 1), Touch(999)


def written(actor, at_ms, *operations, state=EMPTY):
    update, moment = (
        Update(operations, is_atomic=True),
        UpdateContext(at_ms, at_ms, 0, 3, is_ordered=True),
    )
    return state_after_update(state, actor, at_ms, update, moment, 2**20).state


def restore(dumped, held, conflicts=Conflicts.SIBLINGS, **how):
    return restore_key(dumped, held, conflicts, 50, **{"is_own": False, "undelete": True, **how})


def shown(state):
    return content_of(decoded_siblings_of(state), 50).value


def sadd(member):
    return Add(Kind.SET, (member,))


def hset(**fields):
    return Assign(Kind.HASH, {name.encode(): text for name, text in fields.items()})


def register(text):
    return Assign(Kind.MAP, {b"r_register": text}, (b"m_map",))


@pytest.mark.parametrize("live_ms", [5, 20])
@pytest.mark.parametrize(
    ("old", "new", "both"),
    [
        ([sadd(b"a")], [sadd(b"b")], [b"a", b"b"]),
        ([sadd(b"a"), EXPIRE], [sadd(b"b"), Touch(99)], [b"a", b"b"]),
        ([hset(a=b"1")], [hset(a=b"1", b=b"2")], {b"a": b"1", b"b": b"2"}),
        ([INCR], [INCR], b"2"),
        ([SetText(b"7")], [INCR], b"8"),
        ([HllAdd((b"a",), 14)], [HllAdd((b"b",), 14)], 2),
        ([INCR], [SetText(b"7")], None),
        ([SetText(b"a")], [INCR], None),
        ([SetText(b"a")], [SetText(b"b")], None),
        ([hset(a=b"1")], [hset(a=b"2")], None),
        ([register(b"1")], [register(b"2")], None),
        ([AddScores(((b"a", 9.0),))], [AddScores(((b"a", 1.0),))], None),
        ([PushElements((b"a", b"b"))], [PushElements((b"x",))], None),
        ([sadd(b"a")], [hset(a=b"1")], None),
        ([sadd(b"a"), EXPIRE], [sadd(b"b")], None),
        ([sadd(b"a")], [sadd(b"b"), EXPIRE], None),
    ],
)
def test_restore_merges_losslessly_or_reports_conflict(old, new, both, live_ms):
    dumped, held = written(A, 10, *old), written(B, live_ms, *new)
    if both is None:
        assert restore(dumped, held) == ("conflict", None)
    outcome, after = restore(dumped, held, replace=True)
    assert (outcome, shown(after)) == ("restored", both or shown(dumped))
    assert restore(dumped, after) == ("kept", after)


@pytest.mark.parametrize("is_own", [False, True])
def test_later_dump_keeps_sibling_from_earlier_dump(is_own):
    monday = written(A, 10, sadd(b"a"))
    tuesday = monday.merge(written(B, 20, sadd(b"b")))
    _, held = restore(monday, EMPTY, is_own=is_own)
    assert shown(restore(tuesday, held, is_own=is_own)[1]) == [b"a", b"b"]


def test_hashes_merge_unless_same_field_changed():
    first = written(A, 10, hset(a=b"0", b=b"0"))
    dumped = written(A, 20, hset(a=b"1"), state=first)
    _, after = restore(dumped, written(B, 30, hset(b=b"2"), state=first))
    assert shown(after) == {b"a": b"1", b"b": b"2"}
    assert restore(dumped, written(B, 30, hset(a=b"2"), state=first))[0] == "conflict"


@pytest.mark.parametrize("actor", [A, B])
@pytest.mark.parametrize(("old", "new"), [([sadd(b"a")], sadd(b"b")), ([INCR, INCR], INCR)])
def test_restore_into_source_cluster_conflicts_with_recreated_key(old, new, actor):
    dumped, held = written(A, 10, *old), written(actor, 20, new)
    assert restore(dumped, held, is_own=True, undelete=False)[0] == "conflict"
    assert restore(dumped, written(actor, 20, new, state=dumped), is_own=True)[0] == "kept"


@pytest.mark.parametrize("live_ms", [5, 20])
def test_plain_objects_merge_only_as_siblings(live_ms):
    def put(actor, at_ms, body):
        return EMPTY.write(actor, encode_value(Value(body=body, modified_at_ms=at_ms)), {}, 0)

    dumped, held = put(A, 10, b"old"), put(B, live_ms, b"new")
    assert restore(dumped, held) == ("restored", held.merge(dumped))
    assert restore(dumped, held, Conflicts.LATEST) == ("conflict", None)
    assert restore(dumped, put(B, live_ms, b"old"), Conflicts.LATEST)[0] == "kept"
    assert restore(written(A, 10, INCR), held)[0] == "conflict"


@pytest.mark.parametrize("first", [sadd(b"x"), hset(a=b"x"), PushElements((b"x",)), INCR])
def test_import_skips_key_written_after_read(first):
    held = written(B, 10, first)
    for value, is_list in (([b"a"], False), ([b"a"], True), ({b"a": b"1", b"b": b"2"}, False)):
        operations = RedisWrite(value, left_ms=99, is_list=is_list).operations(20)
        assert written(A, 20, *operations, state=held) is held
        assert shown(written(A, 20, *operations)) == value


@pytest.mark.parametrize("is_own", [False, True])
@pytest.mark.parametrize(
    ("fill", "empty"),
    [
        (PushElements((b"a",)), Pop(Kind.LIST, 1)),
        (sadd(b"a"), Delete()),
        (hset(a=b"1"), Delete()),
        (INCR, Touch(40)),
    ],
)
def test_restoring_emptied_key_conflicts_unless_removal_covers_dumped_values(fill, empty, is_own):
    dumped, how = written(A, 10, fill), {"is_own": is_own, "undelete": False}
    assert restore(dumped, written(B, 30, empty, state=dumped), **how) == ("deleted", None)
    held = written(B, 30, empty, state=written(B, 20, fill))
    assert restore(dumped, held, **how) == ("conflict", None)
    for option in ("undelete", "replace"):
        outcome, after = restore(dumped, held, **{**how, option: True})
        assert (outcome, shown(after)) == ("restored", shown(dumped))


def put(state, actor, at_ms, body, **more):
    value = encode_value(Value(body=body, modified_at_ms=at_ms, **more))
    return state.write(actor, value, state.version_vector(), 5)


def test_newer_dump_replaces_restored_values_but_not_client_writes():
    def restore_own(dumped, held):
        return restore(dumped, held, Conflicts.LATEST, is_own=True, undelete=False)

    monday = put(EMPTY, A, 10, b"monday")
    tuesday, (_, held) = put(monday, A, 30, b"tuesday"), restore_own(monday, EMPTY)
    _, after = restore_own(tuesday, held)
    assert [value.body for _, value in visible_values(after, Conflicts.LATEST)] == [b"tuesday"]
    assert restore_own(tuesday, put(held, B, 20, b"of a client")) == ("conflict", None)


@pytest.mark.parametrize("first", [Conflicts.SIBLINGS, Conflicts.LATEST])
@pytest.mark.parametrize("second", [Conflicts.SIBLINGS, Conflicts.LATEST])
def test_default_bucket_shows_no_replaced_value_beside_a_newer_dump(first, second):
    def restore_own(dumped, held, **how):
        return restore(dumped, held, Conflicts.CAUSAL, is_own=True, undelete=False, **how)

    monday = put(EMPTY, A, 10, b"monday", policy=first)
    tuesday = put(monday, A, 30, b"tuesday", policy=second)
    _, held = restore_own(monday, EMPTY)
    are_overwrites = first is second is Conflicts.LATEST
    assert restore_own(tuesday, held)[0] == ("restored" if are_overwrites else "conflict")
    _, after = restore_own(tuesday, held, replace=True)
    assert [value.body for _, value in visible_values(after, Conflicts.CAUSAL)] == [b"tuesday"]
    for dumped in (monday, tuesday):
        assert restore_own(dumped, after, replace=True) == ("kept", after)


def test_restore_conflicts_with_newer_expiring_value():
    held = put(EMPTY, B, 20, b"new", expires_at_ms=99, policy=Conflicts.LATEST)
    assert restore(put(EMPTY, A, 10, b"old"), held) == ("conflict", None)


@pytest.mark.parametrize("is_own", [False, True])
@pytest.mark.parametrize("conflicts", Conflicts)
@pytest.mark.parametrize("body", [b"tuesday", b"monday"], ids=["new_body", "longer_ttl"])
def test_newer_dump_conflicts_with_an_undeleted_older_value(body, conflicts, is_own):
    monday = put(EMPTY, A, 10, b"monday", expires_at_ms=60)
    tuesday = put(monday, A, 20, body, expires_at_ms=70)
    _, held = restore(monday, put(tuesday, A, 30, b"", deleted=True), conflicts, is_own=is_own)
    assert restore(tuesday, held, conflicts, is_own=is_own, undelete=False)[0] == "conflict"
    _, after = restore(tuesday, held, conflicts, is_own=is_own, replace=True)
    assert decoded_siblings_of(after) == decoded_siblings_of(tuesday)
    for dumped in (monday, tuesday):
        assert restore(dumped, after, conflicts, is_own=is_own, replace=True) == ("kept", after)


def test_newer_dump_of_a_recreated_string_conflicts_with_the_undeleted_older_value():
    monday, tuesday = written(A, 10, SetText(b"monday")), written(B, 20, SetText(b"tuesday"))
    _, held = restore(monday, written(B, 30, Delete(), state=tuesday), is_own=True)
    assert restore(tuesday, held, is_own=True) == ("conflict", None)


def test_overwrite_with_a_slow_clock_is_kept():
    dumped = put(EMPTY, A, 20, b"old")
    assert restore(dumped, put(dumped, B, 10, b"new"), is_own=True, replace=True)[0] == "kept"


SIBLINGS = put(EMPTY, A, 10, b"a").merge(put(EMPTY, B, 10, b"b"))
PERMANENT = put(EMPTY, A, 10, b"a")
SAME_VALUES_OR_FEWER = {
    "siblings_resolved": (SIBLINGS, put(SIBLINGS, A, 20, b"a")),
    "ttl_added": (PERMANENT, put(PERMANENT, A, 20, b"a", expires_at_ms=70)),
    "set_recreated": (written(A, 10, sadd(b"a"), sadd(b"b")), written(B, 20, sadd(b"a"))),
    "ttl_removed": (written(A, 10, SetText(b"a"), EXPIRE), written(B, 20, SetText(b"a"))),
}


@pytest.mark.parametrize(
    ("change", "is_flushed"),
    [
        *((one, False) for one in SAME_VALUES_OR_FEWER),
        ("set_recreated", True),
        ("ttl_removed", True),
    ],
)
def test_newer_dump_conflicts_with_an_older_value_that_contains_it(change, is_flushed):
    monday, tuesday = SAME_VALUES_OR_FEWER[change]
    deleted = EMPTY if is_flushed else put(tuesday, B, 30, b"", deleted=True)
    _, held = restore(monday, deleted, is_own=True)
    assert restore(tuesday, held, is_own=True) == ("conflict", None)
    _, after = restore(tuesday, held, is_own=True, replace=True)
    assert decoded_siblings_of(after) == decoded_siblings_of(tuesday)
    assert restore(tuesday, after, is_own=True, replace=True) == ("kept", after)
