"""A bucket with a codec writes and reads the application's objects."""

import pytest

from dynamo import JSON, TEXT, Client, Value
from dynamo.client.codecs import decode_with, encode_with
from dynamo.client.errors import Undecodable
from dynamo.errors import BadRequest
from tests.unit.client.scripted import STORED, node, says, shows


@pytest.mark.parametrize(
    ("codec", "data"), [(JSON, {"é": [1.5, None, "\udcff"]}), (JSON, "1"), (TEXT, ""), (TEXT, "🍎")]
)
def test_what_is_written_is_read(codec, data):
    assert decode_with(encode_with(data, codec), codec) == data


def test_the_name_of_a_codec_is_not_taken_for_one():
    with pytest.raises(BadRequest):
        Client(["http://127.0.0.1:1"]).bucket("b", codec="json")


def test_text_is_read_in_its_charset():
    assert decode_with(Value(body=b"\xe9", content_type="text/plain; charset=latin-1"), TEXT) == "é"


@pytest.mark.parametrize(
    ("codec", "wrong"), [(JSON, {1}), (JSON, float("nan")), (TEXT, 3), (TEXT, "\udcff")]
)
def test_what_a_codec_cannot_write_is_refused(codec, wrong):
    with pytest.raises(BadRequest):
        encode_with(wrong, codec)


@pytest.mark.parametrize(
    ("codec", "value"),
    [
        (JSON, Value(body=b"{")),
        (JSON, Value(body=b"[" * 100_000)),
        (TEXT, Value(body=b"\xff")),
        (TEXT, Value(body=b"a", content_type="text/plain; charset=none")),
    ],
    ids=["cut", "deep", "bytes", "charset"],
)
def test_what_a_codec_cannot_read_is_an_error_that_has_the_value(codec, value):
    with pytest.raises(Undecodable) as failed:
        decode_with(value, codec)
    assert failed.value.value == value


async def test_resolvers_and_changes_get_objects():
    part = b"\r\n--x\r\nContent-Type: application/json\r\n\r\n"
    both = shows(part + b"3" + part + b"5\r\n--x--\r\n", 300, "multipart/mixed; boundary=x")
    async with node(both, says(200, b'{"props":{"allow_mult":true}}'), STORED) as one:
        async with Client([one.url]) as client:
            scores = client.bucket("b", codec=JSON, resolve=max)
            assert await scores.update("k", lambda best: {"best": best}) == {"best": 5}
        assert one.bodies[-1] == b'{"best":5}'
        assert one.requests[-1].content_type == "application/json"
