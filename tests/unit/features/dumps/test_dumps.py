"""The dump file format, validation of dumped states, and restore planning."""

import hashlib
import io
import zlib
from contextlib import suppress
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import UNSET
from msgspec.structs import replace

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.datatypes.content import Content, ContentNode, Kind, Text
from dynamo.core.datatypes.versions import DatatypeVersion, encode_version
from dynamo.core.dumps.restoring import restore_key
from dynamo.core.dumps.verdicts import OUTCOMES
from dynamo.core.encoding.codec import decode_siblings, encode_siblings, encode_value
from dynamo.core.expiry.expiry_times import values_with_expiry
from dynamo.core.ids import Bucket
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.objects.touches import make_touch_marker, state_after_touch
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import BadRequest, CodecError
from dynamo.features.dumps.rules import frames, safe_changes
from dynamo.features.dumps.rules.bucket_entries import bucket_entries_of
from dynamo.features.dumps.rules.buckets import plan_restore
from dynamo.features.dumps.rules.contents import (
    BucketEntry,
    DumpCursor,
    DumpPage,
    KeySelection,
)
from dynamo.features.dumps.rules.decisions import RestoreRules, decide
from dynamo.features.dumps.rules.frames import FIRST_LINE, FrameReader, FrameWriter
from dynamo.features.dumps.rules.states import validate_states
from tests.unit.features.dumps.dump_samples import KEY, A, B, header_of

PAGES = [
    DumpPage([KEY], [b"one"], DumpCursor(0, KEY)),
    DumpPage([], [], DumpCursor(1)),
    DumpPage([], [], DumpCursor(2)),
]


def frames_of(*contents):
    writer = FrameWriter()
    return [FIRST_LINE, *map(writer.encode_frame, contents)]


def read(data):
    reader = FrameReader(io.BytesIO(data).read)
    return reader.header, list(reader.read_pages())


FRAMES = frames_of(header_of(), *PAGES)
WHOLE = b"".join(FRAMES)


def test_dump_round_trips():
    assert read(WHOLE) == (header_of(), PAGES)


def test_truncation_and_corruption_are_detected():
    for at in range(len(WHOLE)):
        for data in (WHOLE[:at], WHOLE[:at] + bytes([WHOLE[at] ^ 1]) + WHOLE[at + 1 :]):
            with pytest.raises(CodecError):
                read(data)


@pytest.mark.parametrize("order", ["0134", "01324", "012234", "012344", "0234"])
def test_missing_reordered_or_duplicate_frames_are_rejected(order):
    with pytest.raises(CodecError):
        read(b"".join(FRAMES[int(at)] for at in order))


@given(st.binary(max_size=40), st.booleans())
def test_arbitrary_body_with_valid_checksum_raises_only_codec_error(body, is_compressed):
    body = zlib.compress(body) if is_compressed else body
    framed = len(body).to_bytes(4) + body
    with suppress(CodecError):
        read(FIRST_LINE + framed + hashlib.sha256(FIRST_LINE + framed).digest())


def test_oversized_frame_is_rejected_on_read_and_write(monkeypatch):
    large = DumpPage([KEY], [bytes(2000)], DumpCursor(2))
    data = b"".join(frames_of(header_of(), large))
    monkeypatch.setattr(frames, "ENCODED_BYTES_MAX", 1000)
    with pytest.raises(CodecError):
        read(data)
    with pytest.raises(CodecError):
        frames_of(large)


def holding(counter=1, **value):
    return encode_siblings(Siblings({A: (counter, (encode_value(Value(body=b"v", **value)),))}))


@pytest.mark.parametrize(
    ("key", "state"),
    [
        (b"no key", holding()),
        (KEY, b""),
        (KEY, holding()[:-2]),
        (KEY, encode_siblings(Siblings({A: (1, (b"no value",))}))),
        (KEY, holding(counter=2**63)),
        (KEY, holding(content_type="text/plain\r\nSet-Cookie: a")),
        (KEY, holding(meta=(("note", "a\nb"),))),
        (KEY, holding(datatype_state=b"\x80")),
        (KEY, holding(content_type="touch", deleted=True)),
    ],
)
def test_invalid_state_is_rejected(key, state):
    with pytest.raises(BadRequest):
        validate_states([key], [state])


@given(st.integers(0, len(holding()) - 1), st.binary(max_size=4))
def test_mutated_state_is_rejected_or_restorable(at, patch):
    state = holding()[:at] + patch + holding()[at + len(patch) :]
    with suppress(BadRequest):
        [dumped] = validate_states([KEY], [state])
        decide(dumped, b"", RestoreRules(Conflicts.LATEST, is_own=True, undelete=True), 0)


def decided(dumped, held, now_ms, **rules):
    verdict, state = decide(dumped, encode_siblings(held), RestoreRules(**rules), now_ms)
    return OUTCOMES[verdict], state


def test_plain_fast_path_accepts_only_valid_states():
    valid = holding(expires_at_ms=7)
    for at, byte in product(range(len(valid)), (0, 1, 10, 0x7F, 0xC3)):
        state = valid[:at] + bytes([byte]) + valid[at + 1 :]
        with suppress(BadRequest):
            if until_ms := validate_states([KEY], [state])[0].plain_until_ms:
                [(_, value)] = values_with_expiry(decode_siblings(state))
                assert (value.expires_at_ms, value.deleted) == (until_ms, False)


STAMP = bytes.fromhex("238b7d8e00060a241824375842d4210d3017")


@pytest.mark.parametrize(("encoding", "stamp"), [(2, b""), (3, b""), (4, b""), (4, STAMP)])
def test_redis_string_fast_path_matches_decoded_restore(encoding, stamp):
    incarnation = Content(Kind.STRING, ContentNode((Text(A, 1, 0, b"v"),)), 0, 5)
    state = EMPTY.write(
        A,
        encode_value(
            encode_version(DatatypeVersion({A: 1}, [incarnation], encoding, stamp=stamp), 0)
        ),
        {},
        0,
    )
    [dumped] = validate_states([KEY], [encode_siblings(state)])
    assert dumped.plain_until_ms == 5
    _, reissued = restore_key(state, EMPTY, Conflicts.LATEST, 0, is_own=True, undelete=False)
    for held, now_ms, is_own in product([EMPTY, state, reissued], (4, 5), (False, True)):
        how = {"conflicts": Conflicts.LATEST, "now_ms": now_ms, "is_own": is_own, "undelete": True}
        outcome, after = restore_key(state, held, **how)
        expected = outcome, b"" if after is None else encode_siblings(after)
        assert decided(dumped, held, **how) == expected


def test_encoded_restore_matches_decoded_restore():
    value, later = Value(body=b"v"), Value(body=b"w", modified_at_ms=1, expires_at_ms=5)
    values = [encode_value(one) for one in (value, later, Value(body=b"", deleted=True))]
    lone = [EMPTY.write(A, one, {}, 0) for one in values]
    states = [
        *lone,
        *(old.write(A, new, seen, 1) for old in lone for new in values for seen in ({}, {A: 1})),
    ]
    cases = product(states, [EMPTY, *lone], Conflicts, (4, 5), (False, True))
    for state, held, conflicts, now_ms, is_own in cases:
        [dumped] = validate_states([KEY], [encode_siblings(state)])
        how = {"conflicts": conflicts, "now_ms": now_ms, "is_own": is_own, "undelete": True}
        outcome, after = restore_key(state, held, **how)
        expected = outcome, b"" if after is None else encode_siblings(after)
        assert decided(dumped, held, **how) == expected


@pytest.mark.parametrize(("order", "kept"), [((0, 1), {b"mon", b"tue"}), ((1, 0), {b"tue"})])
def test_newer_value_is_kept_whatever_order_dumps_are_restored_in(order, kept):
    monday = EMPTY.write(A, encode_value(Value(body=b"mon", modified_at_ms=1)), {}, 0)
    tuesday = monday.write(
        A, encode_value(Value(body=b"tue", modified_at_ms=2)), monday.version_vector(), 1
    )
    held = EMPTY
    for at in (*order, *order):
        dumped = (monday, tuesday)[at]
        _, held = restore_key(dumped, held, Conflicts.SIBLINGS, 0, is_own=True, undelete=False)
    assert sorted(value.body for _, value in values_with_expiry(held)) == sorted(kept)


@pytest.mark.parametrize("is_own", [False, True])
@pytest.mark.parametrize(("has_seen", "outcome"), [(True, "deleted"), (False, "conflict")])
def test_restoring_deleted_key_conflicts_unless_tombstone_covers_dumped_values(
    is_own, has_seen, outcome
):
    dumped = EMPTY.write(b"a" * 8, encode_value(Value(body=b"old", modified_at_ms=9)), {}, 0)
    seen = dumped.version_vector() if has_seen else {}
    held = EMPTY.write(b"b" * 8, encode_value(Value(body=b"", deleted=True)), seen, 0)
    outcomes = [
        restore_key(dumped, held, policy, 10, is_own=is_own, undelete=undelete)[0]
        for policy in (Conflicts.SIBLINGS, Conflicts.LAST_WRITE_WINS)
        for undelete in (False, True)
    ]
    assert outcomes == [outcome, "restored"] * 2


def test_restore_preserves_touched_expiry_and_tie_break_order():
    state = EMPTY
    for actor in (A, B):
        state = state.write(actor, encode_value(Value(body=actor, expires_at_ms=10)), {}, 0)
    touch = encode_value(make_touch_marker(99))
    state = state_after_touch(state, A, 1, touch, {}, Conflicts.SIBLINGS, 0)
    _, after = restore_key(state, EMPTY, Conflicts.LATEST, 50, is_own=True, undelete=False)
    assert [value.expires_at_ms for _, value in values_with_expiry(after)] == [99, 99]
    assert [value.body for _, value in visible_values(after, Conflicts.LATEST)] == [B]
    assert after.merge(state) is after


def registry_of(types=None, **buckets):
    registry = PropertyRegistry(types or {}, {})
    for name, changes in buckets.items():
        registry.apply(
            registry.decode(
                registry.change_gossip_record(Bucket(b"default", name.encode()), changes, "n1")
            )
        )
    return registry


def planned(source, target, *, nodes=5, n_val=3, keep=False, **options):
    header = header_of(bucket_entries_of(source, KeySelection()))
    return plan_restore(header, target, nodes=nodes, n_val=n_val, keep_properties=keep, **options)


def test_plan_is_empty_for_identical_clusters():
    registry = registry_of({"t": {"datatype": "set"}}, b={"r": 1})
    assert planned(registry, registry) == ({}, [], [], {})


def test_plan_creates_missing_types_with_capped_n_val():
    source = registry_of({"usual": {}, "wide": {"n_val": 5, "w": 4}}, b={"ttl_s": 9, "r": 3})
    missing = planned(source, registry_of(), nodes=2, n_val=1).missing
    assert missing[b"usual", b""]["n_val"] == 1
    assert (missing[b"wide", b""]["n_val"], missing[b"wide", b""]["w"]) == (2, 2)
    assert missing[b"default", b"b"] == {"ttl_s": 9, "r": 2}
    assert (b"default", b"b") not in planned(source, registry_of(), keep=True).missing


@pytest.mark.parametrize(
    ("source", "target", "is_refused"),
    [
        (registry_of({"t": {"n_val": 5}}), registry_of({"t": {}}), False),
        (registry_of({"t": {"datatype": "set"}}), registry_of({"t": {"datatype": "map"}}), True),
        (registry_of(b={"allow_mult": True}), registry_of(b={"allow_mult": False}), True),
        (registry_of(), registry_of(b={"last_write_wins": True}), True),
        (registry_of({"t": {"consistent": True}}), registry_of({"t": {"allow_mult": False}}), True),
        (registry_of({"t": {"allow_mult": False}}), registry_of({"t": {"consistent": True}}), True),
        (registry_of({"t": {"consistent": False, "r": 1}}), registry_of({"t": {}}), False),
    ],
)
def test_plan_keeps_existing_properties_and_reports_conflicts(source, target, is_refused):
    missing, notes, conflicts, _ = planned(source, target)
    assert (missing, bool(conflicts)) == ({}, is_refused)
    accepted = planned(source, target, keep=True)
    assert (sorted(accepted.notes), accepted.conflicts) == (sorted(notes + conflicts), [])
    assert accepted.notes


@pytest.mark.parametrize(
    ("bucket", "target", "is_refused"),
    [
        (b"b", registry_of(b={"allow_mult": True}), False),
        (b"b", registry_of(b={"r": 1}), True),
        (b"b", registry_of(other={"allow_mult": True}), True),
        (b"", registry_of(b={"allow_mult": True}), True),
    ],
)
def test_plan_prefers_bucket_properties_over_type_properties(bucket, target, is_refused):
    selection = KeySelection(b"default", bucket)
    entries = bucket_entries_of(PropertyRegistry({}, {"allow_mult": True}), selection)
    header = replace(header_of(entries), selection=selection)
    plan = plan_restore(header, target, nodes=3, n_val=3, keep_properties=False)
    assert (plan.missing, bool(plan.conflicts)) == ({}, is_refused)


@pytest.mark.parametrize("properties", [b"[]", b"{", b'{"n_val":"many"}'])
def test_invalid_properties_are_rejected(properties):
    header = header_of([BucketEntry(b"t", b"", properties)])
    with pytest.raises(BadRequest):
        plan_restore(header, registry_of(), nodes=3, n_val=3, keep_properties=False)


DEFAULT_TYPE = Bucket(b"default", b"")


def with_defaults(changes, **buckets):
    return registry_of(**{"": changes}, **buckets)


@pytest.mark.parametrize("names_changes", [False, True])
@pytest.mark.parametrize(
    ("target", "restored"),
    [
        (registry_of(), {"ttl_s": 9, "pw": 2}),
        (with_defaults({"pw": 0}), {"ttl_s": 9}),
        (PropertyRegistry({}, {"ttl_s": 0}), {"pw": 2}),
        (registry_of(narrow={"n_val": 1}), {"ttl_s": 9}),
    ],
)
def test_plan_restores_defaults_that_are_unset_and_safe(names_changes, target, restored):
    source = with_defaults({"ttl_s": 9, "pw": 2, "n_val": 2})
    entries = bucket_entries_of(source, KeySelection())
    if not names_changes:  # as in dumps below feature level 8
        entries = [replace(entry, set_at_run_time=UNSET) for entry in entries]
    header = header_of(entries)
    for keep, is_own in product((False, True), repeat=2):
        plan = plan_restore(header, target, nodes=3, n_val=3, keep_properties=keep, is_own=is_own)
        assert plan.missing == ({} if keep or is_own else {DEFAULT_TYPE: restored})


def test_plan_for_one_bucket_sets_defaults_on_that_bucket_only():
    selection = KeySelection(b"default", b"b")
    entries = bucket_entries_of(with_defaults({"ttl_s": 9}), selection)
    header = replace(header_of(entries), selection=selection)
    plan = plan_restore(header, registry_of(), nodes=3, n_val=3, keep_properties=False)
    assert plan.missing == {(b"default", b"b"): {"ttl_s": 9}}


@pytest.mark.parametrize("target", [registry_of(), registry_of(b={"r": 1})])
def test_plan_restores_bucket_property_that_equals_the_default(target):
    plan = planned(registry_of(b={"allow_mult": False}), target)
    assert plan.missing == {(b"default", b"b"): {"allow_mult": False}}


@pytest.mark.parametrize("target", [registry_of(), registry_of(b={"r": 1})])
@pytest.mark.parametrize("bucket", ["", "b"])
@pytest.mark.parametrize(
    "changes", [{"ttl_s": 9}, {"eviction": "allkeys-random"}, {"last_write_wins": True}]
)
def test_plan_sets_unsafe_properties_only_where_there_are_no_keys(target, bucket, changes):
    source, name = registry_of(**{bucket: changes}), Bucket(b"default", bucket.encode())
    plan = planned(source, target)
    assert (plan.missing, plan.conflicts) == ({name: changes}, [])
    with_keys = Bucket(b"default", b"b")
    plan = planned(source, target, occupied={with_keys, DEFAULT_TYPE}, with_keys=[with_keys])
    assert (plan.missing, bool(plan.conflicts)) == ({}, "last_write_wins" in changes)
    assert any("--apply-properties" in note for note in plan.notes)


def test_plan_for_one_empty_bucket_restores_the_default_conflict_policy():
    selection = KeySelection(b"default", b"b")
    entries = bucket_entries_of(with_defaults({"allow_mult": True}), selection)
    header = replace(header_of(entries), selection=selection)
    plan = plan_restore(
        header, registry_of(), nodes=3, n_val=3, keep_properties=False, occupied={DEFAULT_TYPE}
    )
    assert (plan.missing, plan.conflicts) == ({(b"default", b"b"): {"allow_mult": True}}, [])


BUCKET = Bucket(b"default", b"b")


@pytest.mark.parametrize(
    ("safe", "unsafe"),
    [
        ({"w": 3}, {"n_val": 2}),
        ({"compression": False, "owner": "ann", "basic_quorum": True}, {"w": 1}),
        ({"n_val": 4, "allow_mult": True}, {"ttl_s": 9}),
        ({"pr": 1}, {"r": "one"}),
    ],
)
def test_occupied_bucket_is_spared_only_unsafe_properties(safe, unsafe):
    plan = planned(registry_of(b=safe | unsafe), registry_of(), occupied={BUCKET})
    assert (plan.missing, plan.conflicts) == ({BUCKET: safe}, [])


@pytest.mark.parametrize("unsafe", [{"ttl_s": 9}, {"allow_mult": True}, {"last_write_wins": True}])
def test_empty_bucket_gets_the_defaults_that_its_type_is_spared(unsafe):
    source = with_defaults({"r": 3, **unsafe})
    target = registry_of(health={"w": 1})
    plan = planned(source, target, occupied={DEFAULT_TYPE}, with_keys=[BUCKET])
    assert (plan.missing, plan.conflicts) == ({DEFAULT_TYPE: {"r": 3}, BUCKET: unsafe}, [])


def test_defaults_conflict_if_they_cannot_be_set_on_each_bucket():
    buckets = [Bucket(b"default", b"%d" % number) for number in range(3000)]
    source = with_defaults({"allow_mult": True})
    plan = planned(source, registry_of(), occupied={DEFAULT_TYPE}, with_keys=buckets)
    assert (plan.missing, len(plan.conflicts)) == ({}, 1)


@pytest.mark.parametrize("changes", [{"ttl_s": 9}, {"last_write_wins": True}])
def test_plan_keeps_a_reset(changes):
    source = registry_of(b=changes)
    target = source.with_gossip_record(source.reset_gossip_record(BUCKET, "n1"))
    changed_since = target.with_gossip_record(target.change_gossip_record(BUCKET, {"r": 1}, "n1"))
    for registry in (target, changed_since):
        plan = planned(source, registry)
        assert (plan.missing, plan.conflicts) == ({}, [])
        assert planned(source, registry, keep_resets=False).missing == {BUCKET: changes}


def test_reset_bucket_regains_siblings_only_if_it_is_empty():
    source = registry_of(b={"allow_mult": True, "ttl_s": 9})
    target = source.with_gossip_record(source.reset_gossip_record(BUCKET, "n1"))
    plan = planned(source, target)
    assert (plan.missing, plan.conflicts) == ({BUCKET: {"allow_mult": True}}, [])
    plan = planned(source, target, occupied={BUCKET})
    assert (plan.missing, len(plan.conflicts)) == ({}, 1)


@pytest.mark.parametrize("is_reset", [False, True])
def test_only_an_empty_bucket_gets_a_datatype(is_reset):
    source = registry_of(b={"datatype": "set"})
    target = (
        source.with_gossip_record(source.reset_gossip_record(BUCKET, "n1"))
        if is_reset
        else registry_of()
    )
    plan = planned(source, target)
    assert (plan.missing, plan.conflicts) == ({BUCKET: {"datatype": "set"}}, [])
    plan = planned(source, target, occupied={BUCKET})
    assert (plan.missing, len(plan.conflicts)) == ({}, 1)


@pytest.mark.parametrize(
    ("changes", "applied_to"),
    [
        ({"ttl_s": 0}, {"empty", "occupied", "reset", "reset occupied"}),
        ({"eviction": "volatile-ttl"}, {"empty", "occupied", "reset", "reset occupied"}),
        ({"allow_mult": True}, {"empty", "occupied", "reset"}),
        ({"datatype": "set"}, {"empty", "reset"}),
        ({"pw": 2}, {"empty", "occupied"}),
        ({"w": 1}, {"empty"}),
    ],
)
@pytest.mark.parametrize("state", ["empty", "occupied", "reset", "reset occupied"])
def test_plan_follows_the_decision_table(changes, applied_to, state):
    defaults = {"ttl_s": 9, "eviction": "allkeys-random"}
    source = with_defaults(defaults, b=changes)
    target = with_defaults(defaults)
    if "reset" in state:
        target = source.with_gossip_record(source.reset_gossip_record(BUCKET, "n1"))
    plan = planned(source, target, occupied={BUCKET} if "occupied" in state else ())
    assert plan.missing == ({BUCKET: changes} if state in applied_to else {})


@pytest.mark.parametrize("bucket", ["", "b"])
@pytest.mark.parametrize(
    ("live", "changes"),
    [
        ({"r": 2, "w": 2}, {"n_val": 5}),
        ({"r": 2, "w": 1, "pw": "quorum"}, {"n_val": 5}),
        ({"pr": 2, "pw": 2}, {"n_val": 4}),
        ({"w": "all"}, {"rw": "quorum"}),
        ({"n_val": 5}, {"w": 2}),
        ({"notfound_ok": False}, {"basic_quorum": True}),
    ],
)
def test_change_is_withheld_if_it_is_unsafe_with_the_live_properties(bucket, live, changes):
    source = registry_of(**{bucket: changes})
    occupied = {DEFAULT_TYPE, BUCKET}
    assert planned(source, registry_of(), occupied=occupied).missing
    plan = planned(source, registry_of(b=live), occupied=occupied)
    assert (plan.missing, plan.conflicts) == ({}, [])


def test_new_property_is_withheld_until_it_is_listed_as_safe(monkeypatch):
    monkeypatch.setattr(safe_changes, "known_property_names", lambda: {"new"})
    plan = planned(registry_of(b={"new": 1, "owner": "ann"}), registry_of(), occupied={BUCKET})
    assert plan.missing == {BUCKET: {"owner": "ann"}}


@pytest.mark.parametrize("occupied", [set(), {BUCKET}])
def test_enabling_siblings_warns_the_writers_of_an_occupied_bucket(occupied):
    plan = planned(registry_of(b={"allow_mult": True}), registry_of(), occupied=occupied)
    assert any("context" in note for note in plan.notes) == bool(occupied)


@pytest.mark.parametrize("occupied", [set(), {DEFAULT_TYPE, BUCKET}])
def test_bucket_keeps_a_default_ttl_that_the_dump_does_not_mention(occupied):
    target = with_defaults({"ttl_s": 9})
    plan = planned(registry_of(), target, occupied=occupied, with_keys=[BUCKET])
    assert (plan.missing, plan.conflicts) == ({}, [])
    assert any("ttl_s 9" in note for note in plan.notes)


def test_exemption_that_customizes_no_additional_bucket_ignores_the_limit(monkeypatch):
    monkeypatch.setattr(PropertyRegistry, "custom_bucket_count", lambda _self: 3000)
    source = with_defaults({"ttl_s": 0}, b={"w": 3})
    plan = planned(source, with_defaults({"ttl_s": 9}), with_keys=[BUCKET])
    assert (plan.missing, plan.conflicts) == ({BUCKET: {"w": 3, "ttl_s": 0}}, [])


def test_occupied_bucket_keeps_eviction_that_the_dump_does_not_mention():
    target = with_defaults({"eviction": "allkeys-random"})
    plan = planned(registry_of(), target, occupied={DEFAULT_TYPE, BUCKET}, with_keys=[BUCKET])
    assert (plan.missing, plan.conflicts) == ({}, [])
    assert any("--apply-properties" in note for note in plan.notes)


@pytest.mark.parametrize(("defaults", "is_refused"), [({"ttl_s": 0}, True), ({"w": 1}, False)])
def test_restore_is_refused_if_too_many_buckets_need_an_exemption(defaults, is_refused):
    buckets = [Bucket(b"default", b"%d" % number) for number in range(3000)]
    target = with_defaults({"ttl_s": 9})
    plan = planned(with_defaults(defaults), target, occupied={DEFAULT_TYPE}, with_keys=buckets)
    assert (plan.missing, bool(plan.conflicts)) == ({}, is_refused)


def test_last_write_wins_conflicts_if_the_target_has_set_dvv_enabled():
    plan = planned(registry_of(b={"last_write_wins": True}), registry_of(b={"dvv_enabled": True}))
    assert (plan.missing, len(plan.conflicts)) == ({}, 1)


@pytest.mark.parametrize("occupied", [set(), {BUCKET}])
@pytest.mark.parametrize(
    ("dumped", "set_since"),
    [
        ({"last_write_wins": True}, {"dvv_enabled": True}),
        ({"last_write_wins": True}, {"last_write_wins": False}),
        ({"last_write_wins": True, "allow_mult": True}, {"dvv_enabled": True}),
        ({"r": 1}, {"last_write_wins": True}),
    ],
)
def test_reset_bucket_with_the_same_reads_is_restored_with_a_warning(dumped, set_since, occupied):
    source = registry_of(b=dumped)
    target = source.with_gossip_record(source.reset_gossip_record(BUCKET, "n1"))
    target = target.with_gossip_record(target.change_gossip_record(BUCKET, set_since, "n1"))
    plan = planned(source, target, occupied=occupied)
    assert (plan.missing, plan.conflicts) == ({}, [])
    assert any("was reset" in note and "last_write_wins" in note for note in plan.notes)


def test_reset_bucket_that_would_hide_siblings_prevents_the_restore():
    source = registry_of(b={"allow_mult": True})
    target = source.with_gossip_record(source.reset_gossip_record(BUCKET, "n1"))
    target = target.with_gossip_record(
        target.change_gossip_record(BUCKET, {"last_write_wins": True}, "n1")
    )
    assert planned(source, target).conflicts
