"""Encodings round-trip, are canonical, and raise `CodecError` on invalid input."""

import contextlib
import random
import struct
import tracemalloc
import zlib
from collections.abc import Callable
from dataclasses import replace

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.core.chunks.heads import CHUNKED, root_chunk_ids_in_encoded
from dynamo.core.encoding.codec import (
    CONTEXT_ACTORS_MAX,
    CONTEXT_COUNTER_MAX,
    UNDECIDED,
    bind_context_to_key,
    clock_of,
    decode_clock,
    decode_context,
    decode_siblings,
    decode_value,
    encode_context,
    encode_siblings,
    encode_value,
    encoded_context_of,
    index_entries,
    latest_stored_expiry_ms,
    plain_kind_of,
    supersedes,
)
from dynamo.core.ids import ACTOR_BYTES, Actor
from dynamo.core.values import VALUE_ENTRIES_MAX, Conflicts, Value
from dynamo.core.versioning.siblings import EMPTY, DottedVersionVector, ShortContext, Siblings
from dynamo.errors import BadRequest, CodecError
from dynamo.rpc.messages.replicas import MISSING
from tests.unit.core.encoding.strategies import A, B, values

DECODERS: list[Callable[[bytes], object]] = [
    decode_siblings,
    clock_of,
    decode_clock,
    decode_context,
    decode_value,
]

actors = st.binary(min_size=ACTOR_BYTES, max_size=ACTOR_BYTES).map(Actor)
entries = st.tuples(st.integers(4, 2**63), st.lists(st.binary(max_size=40), max_size=4).map(tuple))
states = st.dictionaries(actors, entries, max_size=4).map(lambda drawn: Siblings(entries=drawn))
contexts = st.dictionaries(actors, st.integers(1, CONTEXT_COUNTER_MAX), max_size=4)


@st.composite
def damaged(draw: st.DrawFn, encodings: st.SearchStrategy[bytes]) -> bytes:
    """An encoding with a piece replaced, removed or inserted."""
    data = draw(encodings)
    start = draw(st.integers(0, len(data)))
    stop = draw(st.integers(start, min(len(data), start + 4)))
    piece = draw(st.binary(max_size=4) | st.sampled_from([b"\xff" * 4, b"\0" * 8]))
    return data[:start] + piece + data[stop:]


anything = st.one_of(
    st.binary(max_size=80),
    damaged(states.map(encode_siblings)),
    damaged(contexts.map(encode_context)),
    damaged(values.map(encode_value)),
)


# -- encodings -----------------------------------------------------------------------------------


@given(states)
def test_siblings_round_trip(state: Siblings) -> None:
    encoded = encode_siblings(state)
    assert decode_siblings(encoded) == state
    assert decode_clock(clock_of(encoded)) == state.clock()


@given(contexts, st.sampled_from([dict, ShortContext]))
def test_context_round_trips(context: dict[Actor, int], kind: type) -> None:
    decoded = decode_context(encode_context(kind(context)))
    assert decoded == context
    assert type(decoded) is kind


@given(states, st.sampled_from([b"", b"key hash"]))
def test_encoded_context_of_matches_encode_context(state, key_hash):
    expected = bind_context_to_key(encode_context(state.context()), key_hash)
    assert encoded_context_of(state, key_hash) == expected


@given(values)
def test_value_round_trips(value: Value) -> None:
    assert decode_value(encode_value(value)) == value


@given(states, st.randoms(use_true_random=False))
def test_encoding_is_independent_of_entry_order(state: Siblings, rng: random.Random) -> None:
    shuffled = list(state.entries.items())
    rng.shuffle(shuffled)
    again = Siblings(entries=dict(shuffled))
    assert encode_siblings(again) == encode_siblings(state)
    assert encode_context(again.context()) == encode_context(state.context())


@given(states, states)
def test_clocks_have_equal_bytes_if_and_only_if_they_are_equal(a: Siblings, b: Siblings) -> None:
    same = clock_of(encode_siblings(a)) == clock_of(encode_siblings(b))
    assert same is (a.clock() == b.clock())


def test_empty_state_encodes_like_missing_key() -> None:
    assert encode_siblings(EMPTY) == clock_of(b"") == MISSING == b""
    assert decode_siblings(b"") == EMPTY
    assert decode_clock(b"") == DottedVersionVector(entries={})


def test_siblings_encoding_is_stable() -> None:
    state = Siblings(entries={B: (2**40, (b"new", b"")), A: (3, ())})
    clock = (
        b"actor--a" + b"\0\0\0\0\0\0\0\x03" + b"\0\0\0\0"
        b"actor--b" + b"\0\0\x01\0\0\0\0\0" + b"\0\0\0\x02"
    )
    encoded = b"\0\0\0\x28" + clock + b"\0\0\0\x03new" + b"\0\0\0\0"
    assert encode_siblings(state) == encoded
    assert clock_of(encoded) == clock


def test_context_encoding_is_stable() -> None:
    assert encode_context({B: 258, A: 1}).hex() == (
        "01" + b"actor--a".hex() + "0000000000000001" + b"actor--b".hex() + "0000000000000102"
        "c5dbb4b1"
    )
    assert (
        encode_context(ShortContext({A: 1})).hex()
        == "02" + b"actor--a".hex() + "0000000000000001003c9169"
    )


def test_value_encoding_is_stable() -> None:
    value = Value(
        body=b"body",
        content_type="text/plain",
        content_encoding="gzip",
        meta=(("name", "\udcff"),),
        links=((b"b", b"k", b"t"),),
        indexes=(("f_int", "1"),),
        modified_at_ms=1,
        deleted=False,
    )
    head = (
        b"\x97\xaatext/plain\xa4gzip\x91\x92\xa4name\xa1\xff"
        b"\x91\x93\xc4\x01b\xc4\x01k\xc4\x01t\x91\x92\xa5f_int\xa11\x01\xc2"
    )
    assert encode_value(value) == len(head).to_bytes(4) + head + b"body"


def test_encoding_of_expiry_and_datatype_state_is_stable() -> None:
    value = Value(
        body=b"b", content_type="", modified_at_ms=1, expires_at_ms=2, datatype_state=b"s"
    )
    assert encode_value(value) == b"\0\0\0\x0a\x99\xa0\xa0\x90\x90\x90\x01\x02\x01\xc2sb"


@pytest.mark.parametrize(("instant", "length"), [(-1, 0), ("1", 0), (2**60, 0), (1, -1), (1, 99)])
def test_invalid_expiry_or_state_length_is_rejected(instant, length) -> None:
    with pytest.raises(CodecError):
        decode_value(value_bytes("", "", (), (), (), 0, instant, length, False))


# -- any bytes -----------------------------------------------------------------------------------


@settings(max_examples=300)
@given(anything)
def test_decoders_raise_only_codec_error_on_arbitrary_bytes(data: bytes) -> None:
    for decode in DECODERS:
        try:
            decode(data)
        except CodecError:
            continue


@settings(max_examples=300)
@given(anything)
def test_siblings_and_contexts_have_only_one_encoding(data: bytes) -> None:
    with contextlib.suppress(CodecError):
        assert encode_siblings(decode_siblings(data)) == data
    with contextlib.suppress(CodecError):
        assert encode_context(decode_context(data)) == data


@given(states)
def test_truncated_or_padded_siblings_are_rejected(state: Siblings) -> None:
    encoded = encode_siblings(state)
    for end in range(1, len(encoded)):
        with pytest.raises(CodecError):
            decode_siblings(encoded[:end])
    with pytest.raises(CodecError):
        decode_siblings(encoded + b"\0")


def clock_bytes(*clock: tuple[bytes, int, int]) -> bytes:
    return b"".join(struct.pack(">8sQI", *entry) for entry in clock)


@pytest.mark.parametrize(
    "clock",
    [
        pytest.param(clock_bytes((B, 1, 0), (A, 1, 0)), id="actors out of order"),
        pytest.param(clock_bytes((A, 1, 0), (A, 2, 0)), id="an actor twice"),
        pytest.param(clock_bytes((A, 0, 0)), id="nothing seen"),
        pytest.param(clock_bytes((A, 1, 2)), id="more live than seen"),
        pytest.param(clock_bytes((A, 2**63 + 1, 0)), id="no room to mint"),
        pytest.param(clock_bytes((A, 1, 0))[:-1], id="truncated"),
    ],
)
@pytest.mark.parametrize("values", [0, 2])
def test_invalid_clock_is_rejected(clock: bytes, values: int) -> None:
    with pytest.raises(CodecError):
        decode_clock(clock)
    with pytest.raises(CodecError):
        decode_siblings(len(clock).to_bytes(4) + clock + b"\0\0\0\0" * values)


def test_huge_live_count_in_clock_does_not_allocate() -> None:
    clock = clock_bytes((A, 2**32, 2**32 - 1))
    assert decode_clock(clock).count_unseen_by(DottedVersionVector(entries={})) == 2**32 - 1
    with pytest.raises(CodecError):
        decode_siblings(len(clock).to_bytes(4) + clock + b"\0\0\0\0" * 2)


@pytest.mark.parametrize("encoded", [b"\0", b"\0\0\0\0", b"\0\0\0\0\0", b"\0\0\0\x15" + b"x" * 20])
def test_clock_of_rejects_malformed_siblings(encoded: bytes) -> None:
    with pytest.raises(CodecError):
        clock_of(encoded)


# -- contexts from clients -----------------------------------------------------------------------


def sealed(payload: bytes) -> bytes:
    return payload + zlib.crc32(payload).to_bytes(4)


def context_bytes(*context: tuple[bytes, int]) -> bytes:
    return sealed(b"\x01" + b"".join(struct.pack(">8sQ", *entry) for entry in context))


def test_context_accepts_maximum_counter_and_actor_count() -> None:
    highest = [(A, CONTEXT_COUNTER_MAX)]
    assert decode_context(context_bytes(*highest)) == dict(highest)
    most = [(Actor(n.to_bytes(8)), 1) for n in range(CONTEXT_ACTORS_MAX)]
    assert decode_context(context_bytes(*most)) == dict(most)


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"", id="nothing"),
        pytest.param(b"\0\0\0\0", id="a checksum of nothing"),
        pytest.param(context_bytes((A, CONTEXT_COUNTER_MAX + 1)), id="a counter too high"),
        pytest.param(context_bytes((A, 0)), id="no dot of an actor"),
        pytest.param(context_bytes((B, 1), (A, 1)), id="actors out of order"),
        pytest.param(context_bytes((A, 1), (A, 1)), id="an actor twice"),
        pytest.param(
            context_bytes(*[(n.to_bytes(8), 1) for n in range(CONTEXT_ACTORS_MAX + 1)]),
            id="too many actors",
        ),
        pytest.param(sealed(b"\x03"), id="a version to come"),
        pytest.param(sealed(b"\x01actor"), id="half an actor"),
        pytest.param(bytes.fromhex("6bce60606060cc60ca05521c4ab6"), id="of another store"),
    ],
)
def test_foreign_context_is_rejected(data: bytes) -> None:
    with pytest.raises(CodecError):
        decode_context(data)


def test_corrupt_or_truncated_context_is_rejected() -> None:
    data = encode_context({A: 5, B: 77})
    for position in range(len(data) * 8):
        turned = bytearray(data)
        turned[position // 8] ^= 1 << position % 8
        with pytest.raises(CodecError):
            decode_context(bytes(turned))
    for end in range(len(data)):
        with pytest.raises(CodecError):
            decode_context(data[:end])


# -- values --------------------------------------------------------------------------------------


def value_bytes(*head: object) -> bytes:
    packed: bytes = msgpack.packb(head)
    return len(packed).to_bytes(4) + packed + b"body"


FIELDS: list[object] = ["type", "", [], [], [], 0, False]


def test_value_with_valid_header_is_decoded() -> None:
    assert decode_value(value_bytes(*FIELDS)) == Value(body=b"body", content_type="type")


@pytest.mark.parametrize(
    ("field", "wrong"),
    [
        (0, b"type"),
        (1, None),
        (2, {}),
        (2, [["name"]]),
        (2, [["name", b"text"]]),
        (2, [[b"name", "text"]]),
        (2, ["ab"]),
        (3, [["b", "k", "t"]]),
        (3, [[b"b", b"k"]]),
        (3, [b"bkt"]),
        (4, "field"),
        (4, [["field", 1]]),
        (4, [msgpack.ExtType(1, b"ab")]),
        (5, True),
        (5, 1.5),
        (6, 0),
        (6, msgpack.Timestamp(1)),
    ],
)
def test_value_header_with_wrong_field_type_is_rejected(field: int, wrong: object) -> None:
    with pytest.raises(CodecError):
        decode_value(value_bytes(*[*FIELDS[:field], wrong, *FIELDS[field + 1 :]]))


@pytest.mark.parametrize(
    "head",
    [
        b"",
        b"\xc0",
        msgpack.packb(FIELDS[:6]),
        msgpack.packb([*FIELDS, 0]),
        msgpack.packb(FIELDS) + b"\0",
        msgpack.packb(FIELDS)[:-1],
        b"\xdf\xff\xff\xff\xff",
        b"\xdb\xff\xff\xff\xff",
        b"\xc9\xff\xff\xff\xff\x01",
        b"\xc7\0\xff",
        b"\xd6\xff\0\0\0\0",
        b"\x81\x90\x90",
    ],
)
def test_malformed_value_header_is_rejected(head: bytes) -> None:
    with pytest.raises(CodecError):
        decode_value(len(head).to_bytes(4) + head)


@pytest.mark.parametrize("length", [1, VALUE_ENTRIES_MAX, 40_000, 2**32 - 1])
def test_nested_arrays_in_value_header_are_rejected_with_bounded_memory(length: int) -> None:
    head = (b"\xdd" + length.to_bytes(4)) * 20_000
    data = len(head).to_bytes(4) + head
    tracemalloc.start()
    try:
        with pytest.raises(CodecError):
            decode_value(data)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 40_000_000


def test_header_longer_than_value_is_rejected() -> None:
    with pytest.raises(CodecError):
        decode_value(b"\xff\xff\xff\xff" + msgpack.packb(FIELDS))


@pytest.mark.parametrize("sort", ["meta", "links", "indexes"])
def test_value_with_too_many_entries_is_rejected(sort: str) -> None:
    entry: tuple[object, ...] = (b"b", b"k", b"t") if sort == "links" else ("name", "text")
    most = Value(body=b"", **{sort: (entry,) * VALUE_ENTRIES_MAX})  # type: ignore[arg-type]
    assert decode_value(encode_value(most)) == most
    more = Value(body=b"", **{sort: (entry,) * (VALUE_ENTRIES_MAX + 1)})  # type: ignore[arg-type]
    with pytest.raises(BadRequest):
        encode_value(more)


def test_failed_encode_does_not_affect_next_value() -> None:
    with pytest.raises(UnicodeEncodeError):
        encode_value(Value(body=b"", content_type="begun", content_encoding="\ud800"))
    value = Value(body=b"next")
    assert decode_value(encode_value(value)) == value


# -- tombstones ----------------------------------------------------------------------------------

ENCODING_4_MARKS = b"\x95", b"\xc4"
"""How a data type's state in encoding 4 begins, without a stamp and with one."""

encoding_4_values = st.builds(replace, values, datatype_state=st.sampled_from(ENCODING_4_MARKS))
STAMPED_VALUE = Value(body=b"x", content_type="", modified_at_ms=2**40, datatype_state=b"\xc4\0")


def state_with(value: Value) -> bytes:
    return encode_siblings(EMPTY.write(A, encode_value(value), {}, 0))


single_states = (values | encoding_4_values | st.just(STAMPED_VALUE)).map(state_with)
value_lists = st.lists((values | encoding_4_values).map(encode_value), max_size=4).map(tuple)
valued_entries = st.tuples(st.integers(4, 2**63), value_lists)
valued_states = st.dictionaries(actors, valued_entries, max_size=3).map(
    lambda drawn: Siblings(entries=drawn)
)


@given(valued_states)
def test_stored_expiry_matches_decoded_values(state: Siblings) -> None:
    values = [decode_value(value) for _, value in state.dots()]
    instants = [value.expires_at_ms for value in values if not value.deleted]
    wanted = None if None in instants or not values else max([1, *instants]) * bool(instants)
    typed = [one for one in values if one.datatype_state and not one.deleted]
    if None in instants and any(one.expires_at_ms is not None for one in typed):
        wanted = UNDECIDED
    may_record_delete = any(one.datatype_state.startswith(ENCODING_4_MARKS) for one in values)
    may_hide_rolled_back_value = any(value.deleted for value in values)
    if (may_record_delete or may_hide_rolled_back_value) and instants and len(values) > 1:
        wanted = UNDECIDED
    assert latest_stored_expiry_ms(encode_siblings(state)) == wanted


@given(st.one_of(anything, damaged(valued_states.map(encode_siblings))))
def test_stored_expiry_accepts_arbitrary_bytes(data: bytes) -> None:
    assert isinstance(latest_stored_expiry_ms(data), int | None)


@given(states)
def test_malformed_values_are_not_tombstones(state: Siblings) -> None:
    if latest_stored_expiry_ms(encode_siblings(state)) == 0:
        with contextlib.suppress(CodecError):
            assert all(decode_value(value).deleted for _, value in state.dots())


@given(valued_states.map(encode_siblings) | damaged(single_states) | single_states)
def test_plain_state_has_no_expiry_indexes_or_chunks(data: bytes) -> None:
    if plain_kind_of(data):
        assert (
            latest_stored_expiry_ms(data),
            index_entries(data),
            root_chunk_ids_in_encoded(data),
        ) == (
            None,
            [],
            [],
        )


@pytest.mark.parametrize("usual", [Value(body=b"x", content_type="text/plain"), STAMPED_VALUE])
def test_value_with_special_attributes_is_not_plain(usual: Value) -> None:
    assert plain_kind_of(state_with(usual))
    for field in (
        {"deleted": True},
        {"expires_at_ms": 2**41},
        {"indexes": (("a_bin", "x"),)},
        {"content_type": CHUNKED, "datatype_state": b"\xc4\0"},
    ):
        assert not plain_kind_of(state_with(replace(usual, **field)))


def test_state_without_values_never_expires() -> None:
    assert latest_stored_expiry_ms(b"") is None
    assert latest_stored_expiry_ms(encode_siblings(EMPTY.supersede({A: 3}))) is None


def small_states():
    """All states of two actors with counters up to 2; a dot always names the same value."""
    drawn = [None] + [
        (counter, (b"2", b"1")[2 - counter :][:live])
        for counter in (1, 2)
        for live in range(counter + 1)
    ]
    return [
        Siblings(entries={actor: entry for actor, entry in ((A, a), (B, b)) if entry})
        for a in drawn
        for b in drawn
    ]


def test_supersedes_matches_merge_for_single_writer():
    for newer in small_states():
        for held in small_states():
            is_merge = held.merge(newer).entries == newer.entries != held.entries
            expected = is_merge and newer.entries.keys() == held.entries.keys()
            expected &= len({dot.actor for dot, _ in newer.dots()}) <= 1
            assert supersedes(encode_siblings(newer), encode_siblings(held)) == expected


@given(damaged(st.just(encode_siblings(Siblings(entries={A: (9, (b"x", b"y")), B: (9, ())})))))
def test_malformed_state_does_not_supersede(newer):
    held = Siblings(entries={A: (2, (b"old",)), B: (1, ())})
    if supersedes(newer, encode_siblings(held)):
        assert encode_siblings(held.merge(decode_siblings(newer))) == newer


def test_decoded_value_is_immutable():
    value = decode_value(encode_value(Value(body=b"x")))
    assert (type(value), hash(value)) == (Value, hash(Value(body=b"x")))
    with pytest.raises(AttributeError):
        value.body = b"y"


@pytest.mark.parametrize(
    ("winner", "wanted"),
    [
        (Value(body=b"y"), None),
        (Value(body=b"y", expires_at_ms=7), UNDECIDED),
        (Value(body=b"", deleted=True), UNDECIDED),
    ],
)
def test_concurrent_expiry_is_undecided_only_if_one_value_expires(winner, wanted):
    x, y = (encode_value(one, policy=Conflicts.LATEST) for one in (Value(body=b"x"), winner))
    state = EMPTY.write(A, x, {}, 0).write(B, y, {}, 0)
    assert latest_stored_expiry_ms(encode_siblings(state)) == wanted
