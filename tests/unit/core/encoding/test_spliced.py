"""Spliced encodings equal ordinary ones, and contain the large values without a copy."""

import random

import msgspec
import pytest

from dynamo.core.encoding.spliced import encode_spliced
from dynamo.core.sizes import SPLICED_BYTES_MIN


class Row(msgspec.Struct, tag="R", array_like=True):
    key: object
    value: object = None


def random_value(dice, large, depth):
    if depth == 0:
        return dice.choice([large, large[1:], b"", "text", -1, 2**40, None, True])
    first = random_value(dice, large, depth - 1)
    second = random_value(dice, large, dice.randrange(depth))
    padding = [0] * dice.choice([0, 13, 14])
    return dice.choice([Row(first), Row(first, second), (first,), [first, second, *padding]])


@pytest.mark.parametrize("seed", range(20))
def test_pieces_equal_the_ordinary_encoding_and_share_large_values(seed):
    dice = random.Random(seed)
    large = dice.randbytes(SPLICED_BYTES_MIN)
    value = [random_value(dice, large, 4), large]
    spliced = encode_spliced(value)
    expected = msgspec.msgpack.encode(value)
    assert b"".join(spliced.pieces) == expected
    assert len(spliced) == len(expected)
    assert spliced.pieces[-1] is large


@pytest.mark.parametrize("length", [0, 15, 16, 2**16 - 1, 2**16])
def test_array_headers_match_the_ordinary_encoding(length):
    assert encode_spliced([0] * length).pieces == [msgspec.msgpack.encode([0] * length)]
