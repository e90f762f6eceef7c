"""A body is accepted only if it matches the checksums in its headers and trailers."""

import asyncio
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


async def put_chunked(client, body, trailers, headers=(), *, is_delayed=False):
    def lines(fields):
        return "".join(f"{name}: {text}\r\n" for name, text in dict(fields).items())

    head = lines(PLAIN | {"Host": "localhost", "Transfer-Encoding": "chunked"} | dict(headers))
    client.writer.write(f"PUT {KEY} HTTP/1.1\r\n{head}\r\n".encode())
    client.writer.write(b"%x\r\n%b\r\n" % (len(body), body))
    if is_delayed:  # the handler then starts before the trailers arrive
        await asyncio.sleep(0.01)
    client.writer.write(f"0\r\n{lines(trailers)}\r\n".encode())
    return await client.hear()


@pytest.mark.parametrize("is_announced", [False, True])
@pytest.mark.parametrize(("size", "is_delayed"), [(6, False), (6, True), (600_000, False)])
async def test_checksum_in_a_trailer_is_verified(client, size, is_delayed, is_announced):
    good = b"g" * size
    for trailers in checksum_headers(good):
        headers = {"Trailer": ",".join(trailers)} if is_announced else {}
        for body, status in ((good, 204), (good[1:] + b"b", 400)):
            response = await put_chunked(client, body, trailers, headers, is_delayed=is_delayed)
            assert response.status == status
            assert (await client.get(KEY)).body == good


RIGHT_MD5 = digest("md5", b"x")


@pytest.mark.parametrize(
    ("headers", "trailers", "status"),
    [
        ({}, {"Note": "no checksum"}, 204),
        ({}, {"Content-Digest": "crc32c=:AAAAAA==:"}, 400),
        ({}, {"Content-MD5": "é"}, 400),
        ({}, {"Content-MD5": "AAAA", "content-md5": RIGHT_MD5}, 400),
        ({"Content-MD5": RIGHT_MD5}, {"Content-MD5": "AAAA"}, 400),
        ({"Content-MD5": "AAAA"}, {"Content-MD5": RIGHT_MD5}, 400),
        ({"Trailer": "Content-Digest"}, {"Content-MD5": RIGHT_MD5}, 400),
    ],
)
async def test_every_sent_or_announced_checksum_must_match(client, headers, trailers, status):
    assert (await put_chunked(client, b"x", trailers, headers)).status == status
    assert (await client.get(KEY)).status == (200 if status == 204 else 404)
