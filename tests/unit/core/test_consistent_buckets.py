"""How consistent bucket operations handle siblings left by an ordinary bucket."""

import pytest

from dynamo.core.consistent_buckets import state_after_operation
from dynamo.core.datatypes.operations import ReadObject, ReplaceObject, RestoreObject, TouchObject
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.encoding.codec import decode_value, encode_siblings, encode_value, stamps_in
from dynamo.core.ids import Actor
from dynamo.core.retries.attempts import Attempt
from dynamo.core.values import Conflicts, Value
from dynamo.core.versioning.conditions import ALWAYS
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.core.versioning.stamps import (
    OrderPosition,
    ballot_of_ordered_update,
    next_paxos_term,
    stamp_after,
)
from dynamo.errors import BadRequest

A, B, C = (Actor(letter * 8) for letter in (b"a", b"b", b"c"))
SIBLINGS, LATEST = Conflicts.SIBLINGS, Conflicts.LATEST
STAMP = stamp_after(b"", ballot_of_ordered_update(b"ours", 1, next_paxos_term(b"", 1)), 1)
TOMBSTONE = encode_value(Value(body=b"", deleted=True))


def concurrent(older_policy, newer_policy, **newer):
    first = encode_value(Value(body=b"older", modified_at_ms=1), policy=older_policy)
    second = encode_value(Value(body=b"newer", modified_at_ms=2, **newer), policy=newer_policy)
    return Siblings({A: (1, (first,)), B: (1, (second,))})


def applied(state, operation):
    position = OrderPosition(STAMP, b"", is_agreed=True)
    moment = UpdateContext(9, 9, 0, 6, False, lambda _: False, False, True, position)
    return state_after_operation(state, C, 0, operation, moment).state


@pytest.mark.parametrize(
    "state",
    [
        concurrent(SIBLINGS, SIBLINGS),
        concurrent(SIBLINGS, LATEST),
        concurrent(LATEST, SIBLINGS),
        concurrent(None, None),
        concurrent(None, None, deleted=True),
    ],
    ids=["both", "older", "newer", "unrecorded", "unrecorded-beside-a-delete"],
)
def test_operations_reject_key_with_possible_siblings(state):
    delete = ReplaceObject(TOMBSTONE, ALWAYS, True, False, LATEST, None, True, False)
    for held, operation in [
        (state, ReadObject()),
        (state, TouchObject(99)),
        (state, delete),
        (EMPTY, RestoreObject(encode_siblings(state), False, False, False)),
    ]:
        with pytest.raises(BadRequest, match="siblings"):
            applied(held, operation)


@pytest.mark.parametrize(
    ("state", "body"),
    [
        (concurrent(LATEST, LATEST), b"newer"),
        (concurrent(Conflicts.LAST_WRITE_WINS, Conflicts.LAST_WRITE_WINS), b"newer"),
        (concurrent(SIBLINGS, SIBLINGS, deleted=True), b"older"),
        (concurrent(SIBLINGS, SIBLINGS, expires_at_ms=3), b"older"),
    ],
    ids=["hidden", "last-write-wins", "deleted", "expired"],
)
def test_read_preserves_single_visible_value(state, body):
    assert [decode_value(one).body for _, one in applied(state, ReadObject()).dots()] == [body]


def test_replay_in_a_new_term_outranks_failed_writes():
    attempt = Attempt((9 << 80).to_bytes(16), 2)
    delete = ReplaceObject(TOMBSTONE, ALWAYS, True, False, LATEST, None, True, False, attempt)
    recorded = applied(EMPTY, delete)
    term = next_paxos_term(next_paxos_term(b"", 1), 2)
    stamp = stamp_after(STAMP, ballot_of_ordered_update(b"ours", 1, term), 1)
    context = UpdateContext(9, 9, 0, 6, stamping=OrderPosition(stamp, STAMP, is_agreed=False))
    replayed = state_after_operation(recorded, B, 0, delete, context).state
    assert stamps_in(encode_siblings(replayed)) == [stamp]
