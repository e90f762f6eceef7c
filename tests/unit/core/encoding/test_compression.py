"""Compressed values read like plain ones, and invalid data is rejected early."""

import contextlib
import random
import tracemalloc
from dataclasses import replace

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from chaos.checkers.recordings.values import make_incompressible_text
from dynamo.core.encoding import codec
from dynamo.core.encoding.codec import (
    decode_value,
    encode_siblings,
    encode_value,
    uncompressed_bytes,
)
from dynamo.core.encoding.compression import (
    BODY_BYTES_MAX,
    BODY_BYTES_MIN,
    COMPRESSION_RATIO_MAX,
    compress_body,
    decompress_body,
)
from dynamo.core.ids import Key, encode_key
from dynamo.core.objects.conflicts import apply_conflict_policy
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest, CodecError
from dynamo.features.dumps.rules.decisions import RestoreRules, decide
from dynamo.features.dumps.rules.states import validate_states
from tests.unit.core.encoding.strategies import A, values

TEXT = Value(body=b"milk and eggs, " * 100, modified_at_ms=5)
SMALL = encode_value(TEXT, compress=True)
KEY = encode_key(Key(b"default", b"b", b"k"))

repetitive = st.builds(
    lambda value, times: replace(value, body=value.body * times), values, st.integers(0, 300)
)


def state_of(*encoded):
    state = EMPTY
    for one in encoded:
        state = state.write(A, one, {}, 0)
    return state


def with_body(frame, size_bytes):
    """A compressed value that claims this size."""
    head = SMALL[: 4 + int.from_bytes(SMALL[:4])]
    return head + frame + (size_bytes - len(frame) - 4).to_bytes(4)


@given(repetitive)
def test_compressed_value_reads_like_plain_value(value):
    plain, small = encode_value(value), encode_value(value, compress=True)
    assert decode_value(small) == decode_value(memoryview(small)) == value
    assert (
        len(small) <= uncompressed_bytes(small) == len(plain) <= COMPRESSION_RATIO_MAX * len(small)
    )
    for read in (codec.is_tombstone, codec.has_expiry_or_datatype, codec.split_header_and_body):
        assert read(small) == read(plain)
    for read in (codec.latest_stored_expiry_ms, codec.index_entries, codec.plain_kind_of):
        assert read(encode_siblings(state_of(small))) == read(encode_siblings(state_of(plain)))


@given(repetitive, st.booleans(), st.integers(0, 2**53), st.none() | st.integers(0, 2**53))
def test_changing_times_preserves_other_fields(value, compress, now_ms, at_ms):
    changed = replace(value, modified_at_ms=now_ms, expires_at_ms=at_ms)
    encoded = codec.with_write_and_expiry_times(
        encode_value(value, compress=compress), now_ms, at_ms
    )
    assert encoded == encode_value(changed, compress=compress)


@pytest.mark.parametrize(
    ("body", "pays"),
    [
        (bytes(BODY_BYTES_MIN - 1), False),
        (bytes(BODY_BYTES_MIN), True),
        (bytes(BODY_BYTES_MAX), True),
        (bytes(BODY_BYTES_MAX + 1), False),
        (random.Random(0).randbytes(2000), False),
        (make_incompressible_text(200_000).encode(), False),
    ],
    ids=range(6),
)
def test_value_is_compressed_only_if_beneficial(body, pays):
    encoded = encode_value(value := Value(body=body), compress=True)
    assert (encoded != encode_value(value)) == pays
    assert decode_value(encoded) == value


@given(st.integers(0, len(SMALL)), st.integers(0, 4), st.binary(max_size=4))
def test_corruption_raises_only_codec_error(at, count, noise):
    damaged = SMALL[:at] + noise + SMALL[at + count :]
    assert uncompressed_bytes(damaged) >= len(damaged)
    with contextlib.suppress(CodecError):
        assert len(decode_value(damaged).body) <= COMPRESSION_RATIO_MAX * len(damaged)


@pytest.mark.parametrize("states_size", [True, False])
@pytest.mark.parametrize("claimed_bytes", [2000, 2**22])
def test_decompression_bomb_is_rejected_before_allocation(claimed_bytes, states_size):
    frame = zstandard.ZstdCompressor(write_content_size=states_size).compress(bytes(2**22))
    tracemalloc.start()
    try:
        with pytest.raises(CodecError):
            decode_value(with_body(frame, claimed_bytes))
        assert tracemalloc.get_traced_memory()[1] < 100_000
    finally:
        tracemalloc.stop()


def test_value_stays_compressed_when_timestamp_is_raised():
    raised, _ = apply_conflict_policy(state_of(SMALL), SMALL, {}, Conflicts.LAST_WRITE_WINS)
    assert (len(raised), decode_value(raised)) == (len(SMALL), replace(TEXT, modified_at_ms=6))


@pytest.mark.parametrize("count", [1, 2])
def test_dumped_value_is_validated_and_restored_unchanged(count):
    encoded = encode_siblings(state_of(*[SMALL] * count))
    with pytest.raises(BadRequest, match="compressed"):
        validate_states([KEY], [encode_siblings(state_of(*[with_body(b"?" * 99, 500)] * count))])
    [dumped] = validate_states([KEY], [encoded])
    _, state = decide(dumped, b"", RestoreRules(Conflicts.SIBLINGS, is_own=True), 0)
    assert [one for _, one in codec.decode_siblings(state).dots()] == [SMALL] * count


def test_dumped_key_cannot_expand_beyond_page_limit():
    large = encode_value(Value(body=bytes(BODY_BYTES_MAX)), compress=True)
    with pytest.raises(BadRequest, match="bytes"):
        validate_states([KEY], [encode_siblings(state_of(*[large] * 1025))])


def test_corrupt_body_does_not_affect_next_decompression():
    """The decompressor is kept from one body to the next."""
    stored = compress_body(TEXT.body)
    with pytest.raises(CodecError):
        decompress_body(stored[:8] + bytes(len(stored) - 12) + stored[-4:])
    assert decompress_body(stored) == TEXT.body
