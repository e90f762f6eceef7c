"""The effect and result of each data type operation on one replica."""

from random import Random

import msgpack
import pytest

from dynamo.core.datatypes import hyperloglog, updates
from dynamo.core.datatypes.content import Kind, parse_number
from dynamo.core.datatypes.join import content_of, decoded_siblings_of
from dynamo.core.datatypes.operations import (
    Add,
    AddInteger,
    Append,
    Assign,
    Delete,
    GetAndDelete,
    HllAdd,
    KeepEmpty,
    ReadKey,
    Refusal,
    Remove,
    Restore,
    SetText,
    Touch,
    Update,
)
from dynamo.core.datatypes.updates import MEMBERS_MAX, UpdateContext
from dynamo.core.datatypes.versions import unpack_content
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.expiry.expiry_times import context_of_expired_values
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest, CodecError
from tests.unit.core.datatypes import model
from tests.unit.core.datatypes.encodings import apply_update

NOW_MS = 1000
STRING, HASH, SET, MAP = Kind.STRING, Kind.HASH, Kind.SET, Kind.MAP


class Copy:
    def __init__(self, name=b"a", state=EMPTY):
        self.actor, self.state = name * 8, state

    def run(self, *operations, bytes_max=2**20, now_ms=NOW_MS, encoding=3, **options):
        update, moment = Update(operations, **options), UpdateContext(now_ms, now_ms, 0, encoding)
        self.updated = apply_update(self.state, self.actor, 0, update, moment, bytes_max)
        self.state = self.updated.state
        return [result.refusal or result.number for result in self.updated.results]

    def merged(self, other):
        return Copy(b"m", self.state.merge(other.state))

    @property
    def content(self):
        return content_of(decoded_siblings_of(self.state), NOW_MS)

    @property
    def value(self):
        return self.content and self.content.value


@pytest.mark.parametrize(
    ("operations", "results", "value"),
    [
        (
            [SetText(b"a", "present"), SetText(b"b", "missing"), SetText(b"c", "missing")],
            [0, 1, 0],
            b"b",
        ),
        (
            [SetText(b"10"), AddInteger(STRING, 5), Append(b"0"), AddInteger(STRING, 1)],
            [1, 15, 3, 151],
            b"151",
        ),
        ([SetText(b"007"), AddInteger(STRING, 1)], [1, Refusal.NOT_A_NUMBER], b"007"),
        (
            [AddInteger(STRING, -(2**63)), AddInteger(STRING, -1)],
            [-(2**63), Refusal.OVERFLOW],
            b"%d" % -(2**63),
        ),
        ([AddInteger(STRING, 3), Delete(), Delete(), AddInteger(STRING, 1)], [3, 1, 0, 1], b"1"),
        (
            [Add(SET, (b"a",)), GetAndDelete(), SetText(b"", returns_old=True)],
            [1, *[Refusal.WRONG_KIND] * 2],
            [b"a"],
        ),
        ([Add(SET, (b"a",)), SetText(b"")], [1, 1], b""),
        ([Add(SET, (b"a", b"a")), Remove(SET, (b"a", b"a", b"z"))], [1, 1], None),
        ([Add(SET, (b"a",)), KeepEmpty(SET), Remove(SET, (b"a",))], [1, 0, 1], []),
        (
            [Add(SET, (b"a",)), Remove(SET, (b"a", b"z"), must_exist=True)],
            [1, Refusal.NOT_PRESENT],
            [b"a"],
        ),
        ([Assign(HASH, {b"n": b"1"}), AddInteger(HASH, 2, (b"n",))], [1, 3], {b"n": b"3"}),
        (
            [Assign(HASH, {b"f_set": b"1"}), Assign(HASH, {b"f_set": b"2"}, (), True)],
            [1, 0],
            {b"f_set": b"1"},
        ),
        (
            [Add(MAP, (b"x",), (b"m_map", b"s_set")), Remove(MAP, (b"x",), (b"m_map", b"s_set"))],
            [1, 1],
            None,
        ),
        ([Touch(2000), SetText(b"a"), Touch(NOW_MS)], [0, 1, 1], None),
        ([SetText(b"a", expires_at_ms=-1)], [1], None),
    ],
)
def test_batched_operations_match_individual_operations(operations, results, value):
    together, apart = Copy(), Copy()
    assert (together.run(*operations), together.value) == (results, value)
    assert ([apart.run(operation)[0] for operation in operations], apart.value) == (results, value)


def test_unconfirmed_conditional_set_is_visible_but_loses_to_concurrent_set():
    def after(actor, update, now_ms):
        moment = updates.UpdateContext(now_ms, now_ms, 0, 3)
        return updates.state_after_update(EMPTY, actor * 8, 0, update, moment, 2**20)

    filled = after(b"a", Update((SetText(b"imported", "missing", 9000),), confirms=False), 2000)
    assigned = after(b"b", Update((SetText(b"assigned"),)), 1000)
    assert not filled.has_won
    assert model.read(filled.state, 3000).value == b"imported"
    assert model.read(filled.state.merge(assigned.state), 10_000).value == b"assigned"


def test_expiry_persists_until_touch_or_replace():
    copy = Copy()
    copy.run(SetText(b"1", expires_at_ms=5000))
    copy.run(AddInteger(STRING, 1), SetText(b"2", keeps_expiry=True))
    touches = Touch(9000, ("lasting",)), Touch(9000, ("sooner",)), Touch(4000, ("later",))
    assert (copy.run(*touches), copy.content.expires_at_ms) == ([0, 0, 0], 5000)
    assert copy.run(Touch(2**63 - 1, ("expiring", "later"))) == [1]
    assert copy.content.expires_at_ms > 2**50
    copy.run(SetText(b"3"))
    assert copy.content.expires_at_ms is None


def test_read_within_batch_sees_earlier_operations():
    copy = Copy()
    copy.run(ReadKey(), Add(SET, (b"a",)), ReadKey(), Add(SET, (b"b",)))
    assert [result.found and result.found.value for result in copy.updated.results[::2]] == [
        None,
        [b"a"],
    ]


def test_atomic_update_rolls_back_on_rejected_operation():
    copy = Copy()
    copy.run(Add(SET, (b"a",)), AddInteger(STRING, 1), is_atomic=True)
    assert copy.state is EMPTY


@pytest.mark.parametrize("claim", [SetText(b"", "missing"), Assign(HASH, {b"f": b""}, (), True)])
def test_only_successful_conditional_write_needs_confirmation(claim):
    copy = Copy()
    assert [copy.run(claim) and copy.updated.has_won for _ in range(2)] == [True, False]


def test_remove_with_context_keeps_later_additions():
    copy = Copy()
    copy.run(Add(MAP, (b"old", b"again"), (b"s_set",)))
    context = copy.state.version_vector()
    copy.run(Add(MAP, (b"new", b"again"), (b"s_set",)))
    copy.run(Remove(MAP, (b"s_set",)), context=context)
    assert copy.value == {b"s_set": [b"again", b"new"]}


def test_restored_value_survives_concurrent_delete():
    original, target = Copy(), Copy()
    original.run(Assign(HASH, {b"n": b"1"}), AddInteger(HASH, 1, (b"n",)), Touch(5000))
    target.run(SetText(b"old"))
    deleter = Copy(b"b", target.state)
    deleter.run(Delete())
    target.run(Restore(original.content))
    joined = target.merged(deleter).content
    assert (joined.value, joined.expires_at_ms) == ({b"n": b"2"}, 5000)


def test_plain_object_rejects_typed_operations_but_allows_delete():
    copy = Copy(state=EMPTY.write(b"p" * 8, encode_value(Value(body=b"plain")), {}, 0))
    counter = Copy(b"c")
    counter.run(AddInteger(Kind.COUNTER, 1))
    both = copy.merged(counter)
    assert both.run(AddInteger(Kind.COUNTER, 1), Touch(5000)) == [Refusal.WRONG_KIND] * 2
    assert (len(both.state), both.value, copy.content.kind) == (2, 1, Kind.OBJECT)
    assert (both.run(Delete()), both.value) == ([1], None)


def test_metadata_does_not_grow_with_the_number_of_updates():
    copies, rng, sizes = [Copy(b"a"), Copy(b"b"), Copy(b"c")], Random(1), []
    for number in range(400):
        copy, other = rng.sample(copies, 2)
        copy.state = copy.state.merge(other.state)
        copy.run(
            KeepEmpty(MAP, (b"s_set",)),
            Remove(
                MAP, tuple(b"%d" % old for old in range(max(number - 30, 0), number)), (b"s_set",)
            ),
            Add(MAP, (b"%d" % number, b"always"), (b"s_set",)),
            AddInteger(MAP, 1, (b"n_counter",)),
            Assign(MAP, {b"r_register": b"x"}),
        )
        sizes.append(len(encode_siblings(copy.state)))
    assert max(sizes[200:]) < 1.2 * max(sizes[:50])
    assert copies[0].merged(copies[1]).merged(copies[2]).value[b"n_counter"] == 400


def test_key_over_member_limit_can_shrink_but_not_grow():
    one, other = Copy(b"a"), Copy(b"b")
    one.run(Add(SET, tuple(b"%d" % number for number in range(MEMBERS_MAX))))
    other.run(Add(SET, (b"x", b"y")))
    with pytest.raises(BadRequest, match=str(MEMBERS_MAX)):
        one.run(Add(SET, (b"x",)))
    one.state = other.state = one.state.merge(other.state)
    assert one.run(Remove(SET, (b"x",))) == [1]


def test_oversized_values_and_results_are_rejected():
    copy = Copy()
    with pytest.raises(BadRequest, match="value"):
        copy.run(SetText(bytes(200)), bytes_max=100)
    with pytest.raises(BadRequest, match="results"):
        copy.run(SetText(bytes(50)), ReadKey(), ReadKey(), bytes_max=100)


@pytest.mark.parametrize("count", [0, 1, 5, 300, 3000, 30_000])
def test_hll_estimate_is_within_three_standard_errors(count):
    registers = hyperloglog.add_members(b"", (b"%d" % number for number in range(count)), 10)
    assert abs(hyperloglog.estimate_cardinality(registers) - count) <= 3 * 1.04 / 2**5 * count


def test_concurrent_hlls_merge_across_precisions():
    members = tuple(b"%d" % number for number in range(900))
    first, apart, whole = Copy(b"a"), Copy(b"c"), Copy()
    first.run(HllAdd(members[:100], 12))
    second = Copy(b"b", first.state)
    first.run(HllAdd(members[:400], 12))
    second.run(HllAdd(members[300:700], 8))
    apart.run(HllAdd(members[600:], 10))
    whole.run(HllAdd(members, 8))
    assert first.merged(second).merged(apart).value == whole.value


@pytest.mark.parametrize("text", [b"", b"+1", b"-0", b" 1", b"1\n", b"1_0", b"%d" % 2**63])
def test_parse_number_rejects_non_canonical_forms(text):
    assert parse_number(text) is None


def test_damaged_content_raises_only_codec_error():
    copy, rng = Copy(), Random(2)
    copy.run(Add(MAP, (b"x",), (b"s_set",)), AddInteger(MAP, 1, (b"n_counter",)), encoding=2)
    [value] = decoded_siblings_of(copy.state)
    refused = 0
    for _ in range(500):
        damaged = bytearray(value.body)
        damaged[rng.randrange(len(damaged))] = rng.randrange(256)
        try:
            assert unpack_content(bytes(damaged)).value is not None
        except CodecError:
            refused += 1
    assert 0 < refused < 500


def test_delete_of_expired_key_survives_touch_and_clock_skew():
    deleting = Copy()
    deleting.run(SetText(b"session", expires_at_ms=NOW_MS + 1))
    touching = Copy(b"b", deleting.state)
    touching.run(Touch(None))
    assert deleting.run(Delete(), now_ms=NOW_MS + 1) == [0]
    assert (deleting.value, deleting.merged(touching).value) == (None, None)
    deleted = deleting.state
    deleting.run(Delete())
    assert deleting.state is deleted


def test_plain_write_does_not_resurrect_member_removed_by_expired_sibling():
    removing = Copy()
    removing.run(Add(SET, (b"removed", b"kept")))
    adding = Copy(b"b", removing.state)
    removing.run(Remove(SET, (b"removed",)), Touch(NOW_MS + 1))
    adding.run(Add(SET, (b"new",)), Touch(None))
    state = removing.merged(adding).state
    state = state.supersede(context_of_expired_values(state, lambda: NOW_MS + 1))
    assert content_of(decoded_siblings_of(state), NOW_MS + 1).value == [b"kept", b"new"]


@pytest.mark.parametrize("condition", ["later", "sooner"])
def test_conditional_touch_ignores_equal_expiry(condition):
    assert Copy().run(SetText(b"", expires_at_ms=5000), Touch(5000, (condition,))) == [1, 0]


@pytest.mark.parametrize("encoding", [2, 3])
def test_overwrite_with_slow_clock_outranks_replaced_value(encoding):
    """So it also hides what that one hid."""
    hidden, fast = Copy(b"a"), Copy(b"b")
    hidden.run(Assign(HASH, {b"f": b"hidden"}), now_ms=NOW_MS, encoding=encoding)
    fast.run(Assign(HASH, {b"f": b"replaced"}), now_ms=NOW_MS + 500, encoding=encoding)
    slow = Copy(b"c", fast.state)
    slow.run(Assign(HASH, {b"f": b"last"}), now_ms=NOW_MS - 500, encoding=encoding)
    assert slow.merged(hidden).value == {b"f": b"last"}


def test_encoding_2_is_stable():
    copy = Copy()
    copy.run(SetText(b"1", "missing", NOW_MS + 1), encoding=2)
    copy.run(AddInteger(STRING, 1), Touch(9000), now_ms=NOW_MS + 1, encoding=2)
    [value] = decoded_siblings_of(copy.state)
    run = [2, copy.actor, 2, 1, 1]
    assert msgpack.unpackb(value.body) == ["string", [[run], {}], NOW_MS + 1, 9000, None]
    assert msgpack.unpackb(value.datatype_state) == {copy.actor: 2}


def test_siblings_in_encoding_2_keep_values_and_expiry():
    """There an entry expires with the last sibling that has it."""
    setting, counting = Copy(b"a"), Copy(b"b")
    setting.run(SetText(b"10", expires_at_ms=5000), encoding=2)
    counting.run(AddInteger(STRING, 1), encoding=2)
    values = decoded_siblings_of(setting.merged(counting).state)
    shown = [content_of(values, now_ms) for now_ms in (4999, 5000)]
    assert [(one.value, one.expires_at_ms) for one in shown] == [(b"11", None), (b"1", None)]


def test_unconditional_set_overrides_concurrent_conditional_set():
    claiming, setting = Copy(b"a"), Copy(b"b")
    claiming.run(SetText(b"claimed", "missing"), now_ms=NOW_MS + 5)
    claiming.run(claiming.updated.confirm)
    setting.run(SetText(b"set"))
    assert claiming.merged(setting).value == b"set"


def test_touch_of_replaced_value_does_not_affect_new_expiry():
    setting = Copy()
    setting.run(SetText(b"old", expires_at_ms=9000))
    touching = Copy(b"b", setting.state)
    touching.run(Touch(None))
    setting.run(SetText(b"new", expires_at_ms=2000))
    assert setting.merged(touching).content.expires_at_ms == 2000


@pytest.mark.parametrize(("add_at_ms", "left"), [(1999, None), (2000, [b"new"])])
def test_add_concurrent_with_expiry_survives_only_if_made_after_expiry_time(add_at_ms, left):
    expiring = Copy()
    expiring.run(Add(SET, (b"old",)))
    adding = Copy(b"b", expiring.state)
    expiring.run(Touch(2000))
    adding.run(Add(SET, (b"new",)), now_ms=add_at_ms)
    content = content_of(decoded_siblings_of(expiring.merged(adding).state), 9000)
    assert (content and content.value) == left


def test_increments_are_kept_if_replica_was_unaware_of_expiry():
    counting = Copy()
    counting.run(AddInteger(STRING, 1))
    expiring = Copy(b"b", counting.state)
    expiring.run(Touch(2000))
    counting.run(AddInteger(STRING, 10), now_ms=3000)
    both = counting.merged(expiring)
    assert both.run(AddInteger(STRING, 100), now_ms=4000) == [111]


@pytest.mark.parametrize(
    ("old", "claim", "value"),
    [
        (SetText(b"old"), SetText(b"new", "missing"), b"new"),
        (
            Assign(HASH, {b"f": b"old", b"g": b""}),
            Assign(HASH, {b"f": b"new"}, (), True),
            {b"f": b"new", b"g": b""},
        ),
    ],
)
def test_late_ttl_extension_does_not_override_confirmed_conditional_write(old, claim, value):
    claiming = Copy()
    claiming.run(old, Touch(2000))
    extending = Copy(b"b", claiming.state)
    extending.run(Touch(None))
    assert claiming.run(claim, now_ms=2001) == [1]
    claiming.run(claiming.updated.confirm, now_ms=2002)
    assert content_of(decoded_siblings_of(claiming.merged(extending).state), 2003).value == value


def test_longest_ttl_wins_even_if_all_fields_are_overwritten():
    longer = Copy()
    longer.run(Assign(HASH, {b"f": b"1"}))
    shorter = Copy(b"b", longer.state)
    longer.run(Touch(9000))
    shorter.run(Assign(HASH, {b"f": b"2"}), Touch(2000))
    assert longer.merged(shorter).content.expires_at_ms == 9000


def test_increment_is_kept_when_preceding_set_loses_conflict():
    losing, winning = Copy(), Copy(b"b")
    losing.run(SetText(b"100"), AddInteger(STRING, 1))
    winning.run(SetText(b"5", expires_at_ms=9000), now_ms=NOW_MS + 1)
    content = losing.merged(winning).content
    assert (content.value, content.expires_at_ms) == (b"6", 9000)


def test_ttl_in_encoding_2_survives_concurrent_creation():
    old, new = Copy(), Copy(b"b")
    old.run(Add(SET, (b"a",)), Touch(9000), encoding=2)
    old.run(Add(SET, (b"b",)))
    new.run(Add(SET, (b"c",)))
    assert old.merged(new).content.expires_at_ms == 9000
