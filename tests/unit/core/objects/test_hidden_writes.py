"""Detection of concurrent writes that a bucket without siblings hides."""

from dataclasses import replace
from itertools import permutations

import pytest

from dynamo.core.encoding.codec import encode_value
from dynamo.core.objects.hidden_writes import values_hidden_by_merge, values_hidden_by_write
from dynamo.core.objects.touches import make_touch_marker, state_after_touch
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from tests.support.writes import state_after_write

A, B, C = b"actor--a", b"actor--b", b"actor--c"
NOW_MS = 1000
TOMBSTONE = Value(body=b"", content_type="", deleted=True)
VALUE = Value(body=b"v")


def encoded(value, at_ms=9):
    return encode_value(replace(value, modified_at_ms=at_ms), policy=Conflicts.LATEST)


def written(state, actor, at_ms, value=VALUE):
    return state_after_write(state, actor, 0, encoded(value, at_ms), {}, Conflicts.LATEST)


def by_write(state, context, value=VALUE):
    hidden = values_hidden_by_write(state, encoded(value), context, lambda: NOW_MS)
    return [one.modified_at_ms for one in hidden]


def by_merge(held, incoming):
    return [
        one.modified_at_ms for one in values_hidden_by_merge(held, held.merge(incoming), NOW_MS)
    ]


FIRST = written(EMPTY, A, 1)
SECOND = written(FIRST, A, 2)
BESIDE_SECOND = written(FIRST, B, 3)


def test_write_hides_value_not_covered_by_context():
    assert by_write(SECOND, FIRST.context()) == [2]
    assert by_write(SECOND, FIRST.context(), TOMBSTONE) == [2]
    assert by_write(SECOND, SECOND.context()) == []
    assert by_write(FIRST, SECOND.context()) == []


def test_a_write_without_a_context_hides_nothing():
    assert by_write(SECOND, {}) == []


def test_write_does_not_recount_value_hidden_by_merge():
    both = SECOND.merge(BESIDE_SECOND)
    assert by_write(both, BESIDE_SECOND.context()) == []
    assert by_write(both, FIRST.context()) == [3]


def test_merge_hides_older_concurrent_version_in_either_order():
    assert by_merge(SECOND, BESIDE_SECOND) == by_merge(BESIDE_SECOND, SECOND) == [2]
    assert by_merge(FIRST, SECOND.merge(BESIDE_SECOND)) == [2]


def test_a_version_that_was_overwritten_is_not_hidden():
    assert by_merge(FIRST, BESIDE_SECOND) == by_merge(BESIDE_SECOND, FIRST) == []


@pytest.mark.parametrize("order", [*permutations(range(3))])
def test_each_hidden_version_counts_once_in_any_order_and_with_repeats(order):
    versions, held, counted = [SECOND, BESIDE_SECOND, written(FIRST, C, 4)], FIRST, []
    for at in (*order, *order):
        counted += by_merge(held, versions[at])
        held = held.merge(versions[at])
    assert sorted(counted) == [2, 3]


def test_a_delete_is_hidden_by_a_value_but_not_by_another_delete():
    deleted = written(FIRST, A, 2, TOMBSTONE)
    assert by_merge(deleted, BESIDE_SECOND) == by_write(deleted, FIRST.context()) == [2]
    assert by_merge(SECOND, written(FIRST, B, 3, TOMBSTONE)) == [2]
    assert by_merge(deleted, written(FIRST, B, 3, TOMBSTONE)) == []
    assert by_write(deleted, FIRST.context(), TOMBSTONE) == []


@pytest.mark.parametrize(
    "value", [Value(body=b"v", expires_at_ms=NOW_MS), Value(body=b"", datatype_state=b"state")]
)
def test_expired_values_and_data_types_are_not_counted(value):
    state = written(FIRST, A, 2, value)
    assert by_merge(state, BESIDE_SECOND) == by_write(state, FIRST.context()) == []


def test_touch_is_not_counted_as_write():
    touch = encoded(make_touch_marker(5000))
    touched = state_after_touch(FIRST, B, 0, touch, {}, Conflicts.LATEST, NOW_MS)
    assert by_merge(FIRST, touched) == by_merge(touched, SECOND) == []
    assert by_write(touched, FIRST.context()) == []
