"""The log reader drops a torn tail and rejects all other corruption."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import Corrupted
from dynamo.storage.disk.log.frames import (
    BLOCK_BYTES,
    empty_log_file_bytes,
    encode_body,
    encode_frame,
    read_generation,
)
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.tables import Table

pytestmark = pytest.mark.core

SALT = b"saltsalt"
GENERATION = 7

BATCHES = [
    [PutRow(Table.OBJECTS, b"a", b"1"), DeleteRow(Table.HINTS, b"b")],
    [PutRow(Table.OBJECTS, b"c", b"2" * 5000)],
    [PutRow(Table.META, b"d", b"3" * 5000)],
]


def file_of(batches, generation=GENERATION, over=bytes(10 * BLOCK_BYTES)):
    content = empty_log_file_bytes(SALT)[:BLOCK_BYTES]
    for batch in batches:
        content += encode_frame(SALT, generation, len(content), 0, encode_body([batch]))
    return content + over[len(content) :]


def read(content):
    return read_generation(bytes(content), SALT, GENERATION)


WHOLE = file_of(BATCHES)
OLDER = file_of([[PutRow(Table.META, b"old", b"")]] * 8, GENERATION - 2)
LAST, END = 4 * BLOCK_BYTES, 6 * BLOCK_BYTES


def test_frame_encoding_matches_format_5():
    written = encode_frame(SALT, 7, 4096, 8192, encode_body(BATCHES[:1]))
    assert written == bytes.fromhex(
        "73616c7473616c74000000000000000700000000000010000000000000002000000000000000002c"
        "364758a898e7143e23f42b9636a52039919294a150a76f626a65637473c40161c4013193a144b268"
        "696e74735f62795f706172746974696f6ec40162"
    ).ljust(BLOCK_BYTES, b"\0")


@pytest.mark.parametrize("count", range(4))
def test_frames_from_older_generation_are_ignored(count):
    found = read(file_of(BATCHES[:count], over=OLDER))
    assert (found.batches, found.is_torn) == (BATCHES[:count], False)


@given(st.sets(st.sampled_from(range(LAST, END, 512))), st.sampled_from([OLDER, bytes(len(OLDER))]))
def test_partially_written_last_frame_is_atomic(landed, over):
    content = bytearray(file_of(BATCHES[:2], over=over))
    for at in landed:
        content[at : at + 512] = WHOLE[at : at + 512]
    assert read(content).batches in (BATCHES[:2], BATCHES)


def test_flipped_bit_never_drops_frame_silently():
    for at in range(END):
        content = bytearray(WHOLE)
        content[at] ^= 1 << at % 8
        with suppress(Corrupted):
            found = read(content)
            if found.batches != BATCHES:
                assert at >= LAST
                assert (found.batches, found.is_torn) == (BATCHES[:2], True)


@pytest.mark.parametrize("at", range(0, LAST, BLOCK_BYTES))
@pytest.mark.parametrize("other", [OLDER, bytes(END), WHOLE[BLOCK_BYTES:]], ids=len)
def test_wrong_block_before_last_frame_raises_corrupted(at, other):
    block = other[at or BLOCK_BYTES :][:BLOCK_BYTES]
    with pytest.raises(Corrupted):
        read(WHOLE[:at] + block + WHOLE[at + BLOCK_BYTES :])


def test_truncated_file_raises_corrupted():
    for size in range(0, END + 1, 32):
        with pytest.raises(Corrupted):
            read(WHOLE[:size])


def test_log_newer_than_store_is_rejected():
    with pytest.raises(Corrupted):
        read(file_of(BATCHES, GENERATION + 2))


def test_log_from_other_store_is_rejected():
    with pytest.raises(Corrupted):
        read_generation(WHOLE, b"another!", GENERATION)


@given(st.binary())
def test_arbitrary_body_raises_only_corrupted(body):
    written = encode_frame(SALT, GENERATION, BLOCK_BYTES, 0, body)
    with suppress(Corrupted):
        read(WHOLE[:BLOCK_BYTES] + written + bytes(BLOCK_BYTES))
