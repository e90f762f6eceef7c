"""The decisions of a roll-back, and which dumped keys a cluster has had."""

from itertools import product

from dynamo.core.encoding.codec import decode_siblings, encode_siblings, encode_value
from dynamo.core.ids import Bucket, Dot, Key, encode_key
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.features.dumps.rules.contents import DumpOrigin, KeySelection
from dynamo.features.dumps.rules.decisions import RestoreRules, decide
from dynamo.features.dumps.rules.origins import completed_restore_gossip_record, restored_until_ms
from dynamo.features.dumps.rules.states import validate_states

A, B = b"a" * 8, b"b" * 8
KEY = encode_key(Key(b"default", b"b", b"k"))
NOW_MS = 100


def put(state, actor, body, at_ms, *, encoding=None, **more):
    value = encode_value(Value(body=body, modified_at_ms=at_ms, **more), **encoding or {})
    return state.write(actor, value, state.version_vector(), 5)


def dumped_state(state):
    return validate_states([KEY], [encode_siblings(state)])[0]


GOOD = put(EMPTY, A, b"good", 10)
BAD = put(GOOD, B, b"bad", 20)


def test_no_option_undoes_a_change_after_the_start():
    lives = [
        put(GOOD, B, b"", 20, deleted=True),
        put(EMPTY, B, b"", 20, deleted=True),
        put(EMPTY, B, b"other", 20),
    ]
    undone = set()
    for live, is_own, undelete, replace, roll_back in product(lives, *[(False, True)] * 4):
        rules = RestoreRules(
            Conflicts.LATEST, is_own, undelete=undelete, replace=replace, roll_back=roll_back
        )
        earlier, later = (
            decide(dumped_state(GOOD), encode_siblings(live), rules._replace(before_ms=at), NOW_MS)
            for at in (20, 19)
        )
        assert later == (("changed", b"") if earlier[1] else earlier)
        if earlier[1]:
            undone.add(earlier[0])
    assert undone == {"undeleted", "replaced", "rolled_back"}


def test_shortcut_for_single_objects_matches_the_general_rules():
    variants = [
        {},
        {"expires_at_ms": 50},
        {"expires_at_ms": 500},
        {"meta": (("a", "b"),)},
        {"policy": Conflicts.SIBLINGS},
        {"encoding": {"compress": True}},
        {"encoding": {"alias": Dot(b"c" * 8, 1)}},
    ]
    bodies = b"good" * 500, b"bad"
    cases = product(variants, [*variants, {"deleted": True}], bodies, (20, 60), Conflicts)
    for old_fields, live_fields, body, at_ms, conflicts in cases:
        old = put(EMPTY, A, bodies[0], 10, **old_fields)
        held = encode_siblings(put(old, B, body, at_ms, **live_fields))
        rules = RestoreRules(conflicts, roll_back=True, before_ms=50)
        dumped = dumped_state(old)
        general = decide(dumped._replace(plain_until_ms=0), held, rules, NOW_MS)
        assert decide(dumped, held, rules, NOW_MS) == general


def test_two_roll_backs_of_the_same_state_leave_one_value():
    first, second = (
        decide(dumped_state(GOOD), encode_siblings(BAD), rules, NOW_MS)[1]
        for rules in (
            RestoreRules(Conflicts.SIBLINGS, roll_back=True, before_ms=at_ms) for at_ms in (50, 51)
        )
    )
    merged = decode_siblings(first).merge(decode_siblings(second))
    assert [value.body for _, value in visible_values(merged, Conflicts.SIBLINGS)] == [b"good"]


def test_replace_does_not_revive_a_key_whose_tombstone_is_unrelated():
    held = encode_siblings(put(EMPTY, B, b"", 30, deleted=True))
    rules = RestoreRules(Conflicts.CAUSAL, is_own=True, known_until_ms=10, replace=True)
    assert decide(dumped_state(GOOD), held, rules, NOW_MS) == ("missing", b"")


def test_later_dump_brings_only_keys_that_the_restored_dump_could_not_have_had():
    origin = DumpOrigin("shop", 1)
    record = completed_restore_gossip_record(origin, KeySelection(b"default", b"b"), 15)

    def verdict(state, dumped_ms, bucket=b"b", origin=origin):
        gossip_records = {record.name: record}
        until_ms = restored_until_ms(
            gossip_records.get, origin, dumped_ms, Bucket(b"default", bucket)
        )
        rules = RestoreRules(Conflicts.CAUSAL, known_until_ms=until_ms)
        return decide(dumped_state(state), b"", rules, NOW_MS)[0]

    assert (verdict(GOOD, 30), verdict(BAD, 30)) == ("missing", "created")
    assert verdict(BAD, 15) == "missing"  # it was written while the dump ran
    assert verdict(GOOD, 15, bucket=b"other") == "created"
    assert verdict(GOOD, 15, origin=DumpOrigin("shop", 2)) == "created"
