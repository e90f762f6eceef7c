"""The ledger of a consistent key, and cancelled attempts in ordinary buckets."""

import random

import pytest
from msgspec import msgpack

from dynamo.core.datatypes.operations import ReplaceObject, TouchObject
from dynamo.core.dumps.restoring import restore_key
from dynamo.core.encoding import codec
from dynamo.core.ids import Actor, Dot, Key, encode_key
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.objects.dead_keys import death_ms, tombstone_for
from dynamo.core.objects.hidden_writes import values_hidden_by_merge, values_hidden_by_write
from dynamo.core.objects.touches import make_touch_marker
from dynamo.core.regions.region_config import RegionConfig
from dynamo.core.reports.dots import ActorNames, ActorOwners
from dynamo.core.retries.attempts import Attempt
from dynamo.core.retries.cancellations import CLOCK_ENTRIES_MAX, context_of_attempt
from dynamo.core.retries.ledger import (
    RecordedResult,
    find_result,
    trim_ledger,
    with_result,
)
from dynamo.core.retries.limits import LANES_MAX
from dynamo.core.values import Conflicts, Value
from dynamo.core.versioning.conditions import ALWAYS, Mismatch
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import AttemptRejected, BadRequest
from dynamo.features.dumps.rules.states import validate_states

A, B = Actor(b"a" * 8), Actor(b"b" * 8)
WINDOW_MS = 30_000
DONE = RecordedResult(True, None, Dot(A, 7))


def attempt(time_ms=1, lane=1, number=1):
    return Attempt((time_ms << 80 | 2 << 62 | lane).to_bytes(16), number)


def value(number=0, body=b"mine", **fields):
    alias = attempt(number=number).alias if number else None
    return codec.encode_value(Value(body=body, **fields), alias=alias)


def written(actor, encoded):
    return EMPTY.write(actor, encoded, context_of_attempt(EMPTY, codec.alias_of(encoded), {}), 0)


def shown(state):
    return [one.body for _, one in visible_values(state, Conflicts.SIBLINGS)]


def with_ledger(ledger):
    return codec.with_stamp_and_version(value(), bytes(36), Dot(A, 1), ledger)


@pytest.mark.parametrize(("oldest_ms", "first_kept"), [(0, 300 - LANES_MAX), (200, 200)])
def test_ledger_replays_newest_writes_and_rejects_dropped_ones(oldest_ms, first_kept):
    ledger = b""
    for number in random.Random(1).sample(range(300), 300):
        ledger = with_result(ledger, attempt(number, number), DONE)
    ledger = trim_ledger(ledger, oldest_ms)
    for number in range(first_kept):
        with pytest.raises(AttemptRejected):
            find_result(ledger, attempt(number, number), 0, WINDOW_MS)
    for number in range(first_kept, 300):
        assert find_result(ledger, attempt(number, number), 0, WINDOW_MS) == DONE
    assert find_result(ledger, attempt(first_kept, 999), 0, WINDOW_MS) is None


@pytest.mark.parametrize("mismatch", Mismatch)
def test_lane_keeps_only_its_latest_write(mismatch):
    before, result = with_result(b"", attempt(1), DONE), RecordedResult(False, mismatch)
    ledger = with_result(before, attempt(2), result)
    assert (len(ledger), find_result(ledger, attempt(2), 0, WINDOW_MS)) == (len(before), result)
    with pytest.raises(AttemptRejected):
        find_result(ledger, attempt(1), 0, WINDOW_MS)


def test_other_fields_are_not_mistaken_for_a_lane():
    second = attempt(2, 2)
    result = RecordedResult(True, None, Dot(second.key[8:], 1))
    ledger = with_result(with_result(b"", attempt(), result), second, DONE)
    assert find_result(ledger, attempt(), 0, WINDOW_MS) == result


def test_reclaiming_an_expired_value_keeps_its_ledger():
    ledger = with_result(b"", attempt(), DONE)
    assert codec.ledger_of(tombstone_for(Siblings({A: (1, (with_ledger(ledger),))}))) == ledger


def test_ledger_is_not_part_of_the_value():
    stored = with_ledger(with_result(b"", attempt(), DONE))
    for encoded in stored, memoryview(stored), codec.without_stamp(stored):
        assert codec.decode_value(encoded) == Value(body=b"mine")


def test_operations_of_older_releases_have_no_attempt():
    put = ReplaceObject(b"", ALWAYS, True, False, Conflicts.LATEST, None, True, False)
    for operation in put, TouchObject(None):
        older = msgpack.encode(msgpack.decode(msgpack.encode(operation))[:-1])
        assert msgpack.decode(older, type=type(operation)) == operation


@pytest.mark.parametrize("expires_at_ms", [None, 9])
@pytest.mark.parametrize("indexes", [(), (("a_bin", "\udcff"),)])
def test_alias_does_not_affect_other_fields(expires_at_ms, indexes):
    given = Value(body=bytes(999), expires_at_ms=expires_at_ms, indexes=indexes)
    plain, aliased = (
        codec.encode_value(given, compress=True, policy=Conflicts.LATEST, alias=alias)
        for alias in (None, Dot(A, 255))
    )
    assert codec.without_alias(aliased) == plain
    assert codec.alias_of(codec.with_write_and_expiry_times(aliased, 5, 6)) == Dot(A, 255)
    for inspect in codec.decode_value, codec.has_expiry_or_datatype, codec.is_tombstone:
        assert inspect(aliased) == inspect(plain)
    one, other = (codec.encode_siblings(EMPTY.write(A, v, {}, 0)) for v in (plain, aliased))
    for inspect in death_ms, codec.index_entries, codec.plain_kind_of:
        assert inspect(one) == inspect(other)


def test_late_attempt_stays_hidden_after_its_retry_is_deleted():
    context = written(B, value(3)).context()
    deleted = EMPTY.write(B, value(body=b"", deleted=True), context, 0)
    merged = deleted.merge(written(A, value(2)))
    assert shown(merged) == [b""]
    assert death_ms(codec.encode_siblings(merged)) == 0


def test_cancelled_attempt_is_shown_if_no_other_value_is_left():
    state = written(A, value(1)).supersede({attempt().alias.actor: 1})
    assert shown(state.write(B, codec.encode_value(make_touch_marker(9)), {}, 0)) == [b"mine"]


def test_cancelled_attempt_is_not_a_hidden_write():
    first = written(A, value(1))
    assert values_hidden_by_write(first, value(2), {B: 1}, lambda: 0) == []
    assert values_hidden_by_merge(first, first.merge(written(B, value(2))), 0) == []


def test_full_clock_rejects_only_retries_that_would_enlarge_it():
    full = EMPTY.supersede({number.to_bytes(8): 1 for number in range(CLOCK_ENTRIES_MAX)})
    actor = attempt().alias.actor
    assert context_of_attempt(full, Dot(actor, 1), {}) == {}
    assert context_of_attempt(full, Dot(actor, 3), {actor: 1}) == {actor: 2}
    with pytest.raises(AttemptRejected):
        context_of_attempt(full, Dot(actor, 2), {})


def test_clock_report_labels_cancellations():
    clock = written(A, value(2)).version_vector()
    names = ActorNames(clock, ActorOwners("c", [], RegionConfig())).name_clock(clock)
    assert [dot.name.partition("#")[0] for dot in names] == ["", "retry"]


def test_undeleted_value_is_not_cancelled_by_its_old_retry():
    dumped = written(A, value(1))
    context = dumped.merge(written(B, value(2))).context()
    held = EMPTY.write(B, value(deleted=True), context, 0)
    _, state = restore_key(dumped, held, Conflicts.SIBLINGS, 0, is_own=True, undelete=True)
    assert b"mine" in shown(state.write(B, value(body=b"other"), {}, 0))


def validate(encoded):
    state = codec.encode_siblings(EMPTY.write(A, encoded, {}, 0))
    validate_states([encode_key(Key(b"t", b"b", b"k"))], [state])


@pytest.mark.parametrize("encoded", [value(1), value(1, deleted=True), with_ledger(bytes(8))])
def test_restore_accepts_retry_fields(encoded):
    validate(encoded)


@pytest.mark.parametrize("encoded", [value(1).replace(b"\xc4\x09", b"xx"), with_ledger(bytes(9))])
def test_restore_rejects_malformed_retry_fields(encoded):
    with pytest.raises(BadRequest, match=r"alias|ledger"):
        validate(encoded)


def test_copies_of_an_attempt_are_one_value_with_the_latest_expiry():
    first = written(A, value(1, expires_at_ms=9))
    merged = first.merge(written(B, value(1, expires_at_ms=5)))
    assert [one.expires_at_ms for _, one in visible_values(merged, Conflicts.SIBLINGS)] == [9]
    assert values_hidden_by_merge(first, merged, 0) == []


def test_reused_idempotency_key_does_not_hide_a_concurrent_value():
    assert shown(written(A, value(1)).merge(written(B, value(1, b"other")))) == [b"mine", b"other"]
