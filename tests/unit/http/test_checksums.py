"""A body is accepted only if it matches the checksums in its headers."""

import hashlib
from base64 import b64encode

import pytest

from tests.support.http_client import PLAIN

KEY = "/buckets/b/keys/k"


def digest(algorithm, body):
    return b64encode(hashlib.new(algorithm, body).digest()).decode()


def checksum_headers(body):
    return [
        {"Content-MD5": digest("md5", body)},
        {"content-md5": hashlib.new("md5", body).hexdigest()},
        {"Content-Digest": f"sha-256=:{digest('sha256', body)}:"},
        {"Repr-Digest": f"crc32c=:AAAAAA==:, sha-512=:{digest('sha512', body)}:;note=1"},
        {"Digest": f"SHA={digest('sha1', body)}"},
    ]


@pytest.mark.parametrize("size", [0, 6, 300_000])
async def test_value_is_stored_only_with_a_matching_checksum(client, size):
    good = b"g" * size
    for headers in checksum_headers(good):
        assert (await client.ask("PUT", KEY, PLAIN | headers, good)).status == 204
        rejected = await client.ask("PUT", KEY, PLAIN | headers, good[1:] + b"b")
        assert (rejected.status, "does not match" in rejected.text) == (400, True)
        assert (await client.get(KEY)).body == good


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", f"{KEY}/versions", b'{"value": "x"}'),
        ("POST", "/buckets/b/bulk/put", b'{"keys": [{"key": "k", "value": "x"}]}'),
        ("POST", "/types/counters/buckets/b/datatypes/k", b"1"),
        ("POST", "/transactions", b'{"keys": []}'),
        ("PUT", "/buckets/b/props", b'{"r": 1}'),
    ],
)
async def test_json_body_is_verified(client, method, path, body):
    for hashed, is_accepted in ((b"other", False), (body, True)):
        headers = {"Content-Type": "application/json", "Content-MD5": digest("md5", hashed)}
        assert ((await client.ask(method, path, headers, body)).status < 300) == is_accepted


@pytest.mark.parametrize(
    "headers",
    [
        {"Content-MD5": ""},
        {"Content-MD5": "é"},
        {"Content-Digest": "crc32c=:AAAAAA==:"},
        {"Content-Digest": f"sha-256=:{digest('sha256', b'x')}:, md5=:AAAA:"},
        {"Repr-Digest": digest("sha256", b"x")},
        {"Trailer": "Content-Digest"},
    ],
)
async def test_checksum_that_cannot_be_confirmed_is_rejected(client, headers):
    assert (await client.ask("PUT", KEY, PLAIN | headers, b"x")).status == 400
    assert (await client.get(KEY)).status == 404
