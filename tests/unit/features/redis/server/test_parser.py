"""The RESP parser turns any input into commands or one error, however it is split."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.redis.server.parser import WORD_BYTES, CommandLimits, MalformedCommand, Parser
from dynamo.rpc.frames import encode_frame
from tests.support.redis_client import encode_command

LIMITS = CommandLimits(words_max=5, bytes_max=5 * WORD_BYTES + 100, line_bytes_max=40)

PARTS = [
    b"*",
    b"$",
    b"\r\n",
    b"\n",
    b"\r",
    b"0",
    b"1",
    b"2",
    b"-1",
    b"9" * 12,
    b'"',
    b"'",
    b"\\",
    b" ",
]
COMMANDS = st.lists(st.binary(max_size=20), min_size=1, max_size=5)
ANYTHING = st.lists(
    st.sampled_from(PARTS)
    | st.binary(max_size=5)
    | COMMANDS.map(lambda words: encode_command(*words))
).map(b"".join)


def parsed(*chunks):
    parser, found = Parser(), []
    try:
        for chunk in chunks:
            parser.feed(chunk)
            while (words := parser.next_command(LIMITS)) is not None:
                found.append(words)
            assert not parser.has_input
            assert parser.buffered_bytes <= LIMITS.bytes_max + 2 * 24
    except MalformedCommand as error:
        found.append(str(error))
    return found


@given(st.lists(COMMANDS))
def test_commands_round_trip(commands):
    assert parsed(b"".join(encode_command(*words) for words in commands)) == commands


@given(ANYTHING, st.lists(st.integers(0, 200)))
def test_parsing_is_independent_of_read_boundaries(data, cuts):
    edges = [0, *sorted(cuts), None]
    pieces = [data[start:end] for start, end in pairwise(edges)]
    assert parsed(*pieces) == parsed(data) == parsed(*(bytes([byte]) for byte in data))


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (b"  get \t k \r\n", [b"get", b"k"]),
        (b'set "a b" ""\n', [b"set", b"a b", b""]),
        (rb'"\x41\n\q\"\xZ"' + b"\n", [b'A\nq"xZ']),
        (rb"'it\'s \n'" + b"\n", [rb"it's \n"]),
        (b'pre"fix"\n', [b"prefix"]),
        (b"\r\n", []),
    ],
)
def test_inline_commands_support_quotes_and_escapes(line, words):
    assert parsed(line) == [words]


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"*6\r\n", "multibulk length"),
        (b"*x\r\n", "multibulk length"),
        (b"*" + b"1" * 30, "multibulk length"),
        (b"*1\r\n$999999999\r\n", "bulk length"),
        (b"*1\r\n$-1\r\n", "bulk length"),
        (b"*1\r\n:1\r\n", "expected '$'"),
        (b"*1\r\n$1\r\nab\r\n", "longer"),
        (b"a" * 40, "too big"),
        (b"a b c d e f\n", "too big"),
        (b'"a"b\n', "unbalanced"),
        (b"'a\n", "unbalanced"),
    ],
)
def test_protocol_errors_are_raised_early(data, message):
    (error,) = parsed(data)
    assert message in error


def test_rpc_handshake_is_rejected_immediately():
    parser = Parser()
    parser.feed(encode_frame(b"hello"))
    with pytest.raises(MalformedCommand):
        parser.next_command(LIMITS)


def test_long_pipeline_frees_memory_as_it_is_parsed():
    parser = Parser()
    limits = CommandLimits(10, 2**20, 2**20)
    for _ in range(100):
        parser.feed(b"ECHO %b\r\n" % (b"x" * 9993))
    for left in reversed(range(100)):
        assert parser.next_command(limits) == [b"ECHO", b"x" * 9993]
        assert 10_000 * left <= parser.buffered_bytes <= 10_000 * (left + 7)
