import asyncio
import gzip
import random
import threading
import zlib

import pytest

from dynamo.http.flow import compression, gzip_encoding
from dynamo.http.flow.compression import AT_ONCE_MAX, LOOP_BYTES_MAX, WAITING_MAX, Compressor
from dynamo.http.reply import HTML, PLAIN, VARY, HttpReply, StreamedReply, text_reply
from tests.support.http_client import PLAIN as SENT_AS_PLAIN

GZIP = {"Accept-Encoding": "gzip"}


def unpacked(response):
    assert response.headers["content-encoding"] == "gzip"
    return gzip.decompress(response.body)


async def test_gzip_response_matches_plain_response(client):
    await client.put("/buckets/b/keys/k", b"a value " * 200, X_Riak_Meta_M="1")
    plain = await client.get("/buckets/b/keys/k")
    packed = await client.get("/buckets/b/keys/k", Accept_Encoding="gzip")
    head = await client.ask("HEAD", "/buckets/b/keys/k", GZIP)
    unmodified = await client.get(
        "/buckets/b/keys/k", Accept_Encoding="gzip", If_None_Match=packed.headers["etag"]
    )
    assert unpacked(packed) == plain.body
    assert len(packed.body) < len(plain.body) / 10
    ours = {"content-encoding", "content-length", "date", "etag"}
    assert packed.headers["etag"] != plain.headers["etag"]
    assert {k: v for k, v in packed.headers.items() if k not in ours} == {
        k: v for k, v in plain.headers.items() if k not in ours
    }
    assert head.headers | {"date": ""} == packed.headers | {"date": ""}
    assert plain.headers["vary"] == "Accept-Encoding"
    assert (unmodified.status, unmodified.headers["etag"]) == (304, packed.headers["etag"])
    assert "content-encoding" not in unmodified.headers


async def test_encoded_partial_and_empty_responses_are_not_compressed(client):
    await client.put("/buckets/b/keys/stored", b"xx", Content_Encoding="gzip")
    await client.put("/buckets/b/keys/k", b"0123456789", X_Riak_Meta_M="Content-Encoding: br")
    await client.put("/buckets/b/keys/empty", b"")
    stored = await client.ask("GET", "/buckets/b/keys/stored", GZIP)
    part = await client.ask("GET", "/buckets/b/keys/k", {**GZIP, "Range": "bytes=2-4"})
    whole = await client.ask("GET", "/buckets/b/keys/k", GZIP)
    empty = await client.ask("GET", "/buckets/b/keys/empty", GZIP)
    done = await client.ask("PUT", "/buckets/b/keys/k", {**GZIP, "Content-Type": "text/plain"}, b"")
    assert (stored.body, stored.headers["content-encoding"]) == (b"xx", "gzip")
    assert "vary" not in stored.headers
    assert (part.status, part.body) == (206, b"234")
    assert unpacked(whole) == b"0123456789"
    for response in (part, empty, done):
        assert "content-encoding" not in response.headers


async def test_sibling_and_returnbody_responses_are_compressed(client):
    path = "/types/multi/buckets/b/keys/k"
    await client.put(path, b"one")
    stored = await client.ask(
        "PUT", f"{path}?returnbody=true", {**SENT_AS_PLAIN, **GZIP, "Accept": "*/*"}, b"two"
    )
    listed = await client.ask("GET", path, GZIP)
    parts = await client.ask("GET", path, {**GZIP, "Accept": "multipart/mixed"})
    assert [response.status for response in (stored, listed, parts)] == [300, 300, 300]
    assert unpacked(listed).startswith(b"Siblings:\n")
    boundary = parts.headers["content-type"].partition("boundary=")[2]
    assert unpacked(parts).startswith(f"\r\n--{boundary}\r\n".encode())
    assert b"two" in unpacked(stored)
    assert listed.headers["vary"] == "Accept, Accept-Encoding"


@pytest.mark.parametrize(
    ("path", "status", "vary"),
    [
        ("/", 200, "Accept, Accept-Encoding"),
        ("/ping", 200, "Accept-Encoding"),
        ("/stats", 200, "Accept, Accept-Encoding"),
        ("/metrics", 200, "Accept, Accept-Encoding"),
        ("/buckets/b/props", 200, "Accept-Encoding"),
        ("/buckets/b/keys?keys=true", 200, "Accept-Encoding"),
        ("/buckets/b/keys/none", 404, "Accept-Encoding"),
        ("/buckets/b/keys/k?r=x", 400, "Accept-Encoding"),
        ("/nosuch", 404, "Accept-Encoding"),
    ],
)
async def test_every_response_with_body_is_compressed(client, path, status, vary):
    packed = await client.ask("GET", path, GZIP)
    assert packed.status == status
    assert unpacked(packed)
    assert packed.headers["vary"] == vary


async def test_stream_is_compressed(client):
    for number in range(5):
        await client.put(f"/buckets/b/keys/{number}")
    path = "/buckets/b/keys?keys=stream"
    plain = await client.get(path)
    packed = await client.ask("GET", path, GZIP)
    head = await client.ask("HEAD", path, GZIP)
    after = await client.get("/ping")
    assert packed.headers["transfer-encoding"] == "chunked"
    assert unpacked(packed) == plain.body
    assert head.headers["content-encoding"] == "gzip"
    assert after.status == 200


async def test_compressed_stream_flushes_each_batch():
    made = []

    async def batches():
        for batch in (b"one", b"x" * (LOOP_BYTES_MAX + 1), b"three"):
            made.append(batch)
            yield batch

    compressor = Compressor()
    stream = await compressor.compress_reply(StreamedReply(PLAIN, batches()))
    assert isinstance(stream, StreamedReply)
    reader = zlib.decompressobj(16 + 15)
    read = []
    async for piece in stream.chunks:
        read.append(reader.decompress(piece))
        assert b"".join(read) == b"".join(made)
    assert reader.eof
    compressor.close()


async def test_closing_compressed_stream_closes_source():
    ended = False

    async def batches():
        nonlocal ended
        try:
            while True:
                yield b"more"
        finally:
            ended = True

    compressor = Compressor()
    stream = await compressor.compress_reply(StreamedReply(PLAIN, batches()))
    assert isinstance(stream, StreamedReply)
    await anext(stream.chunks)
    await stream.chunks.aclose()
    assert ended
    compressor.close()


async def test_large_value_round_trips_with_gzip(client):
    body = random.Random(1).randbytes(300_000) + bytes(300_000)
    await client.put("/buckets/b/keys/k", body)
    packed = await client.ask("GET", "/buckets/b/keys/k", GZIP)
    assert unpacked(packed) == body


async def test_large_response_is_uncompressed_when_thread_queue_is_full():
    compressor, all_began = Compressor(), threading.Event()
    for _ in range(AT_ONCE_MAX):  # or a quick thread would make room for the next
        compressor._threads.submit(all_began.wait, 60)
    large = HttpReply(200, PLAIN, bytes(LOOP_BYTES_MAX + 1))
    answers = asyncio.gather(
        *(compressor.compress_reply(large) for _ in range(WAITING_MAX + 3)),
        compressor.compress_reply(text_reply(200, "small")),
    )
    asyncio.get_running_loop().call_soon(all_began.set)
    replies = await answers
    assert [reply is large for reply in replies] == [False] * WAITING_MAX + [True] * 3 + [False]
    assert await compressor.compress_reply(large) is not large
    compressor.close()


async def test_vary_header_is_not_duplicated():
    compressor = Compressor()
    for head, vary in (
        (HTML, VARY),
        (HTML + VARY, VARY),
        (HTML + "Vary: Accept\r\n", "Vary: Accept, Accept-Encoding\r\n"),
        ("X-Riak-Meta-M: Vary: Accept\r\n" + VARY, VARY),
    ):
        packed = await compressor.compress_reply(HttpReply(200, head, b"body"))
        lines = packed.head.splitlines(keepends=True)
        assert [line for line in lines if line.startswith("Vary")] == [vary]
        assert "Content-Encoding: gzip\r\n" in lines
        assert all(line in lines for line in head.splitlines(keepends=True) if line[0] == "X")
    assert await compressor.compress_reply(text_reply(200, "")) == text_reply(200, "")
    compressor.close()


@pytest.fixture(params=["default", "zlib"])
def library(request, monkeypatch):
    if request.param == "zlib":
        monkeypatch.setattr(gzip_encoding, "_library", zlib)


@pytest.mark.usefixtures("library")
@pytest.mark.parametrize("size", [1, 1400, 1401, 20_000, 65_535, 65_536, 131_070, 300_000])
async def test_text_anywhere_in_a_body_shrinks_and_head_agrees_with_get(client, size):
    generator = random.Random(size)
    for text_size in (0, size // 4, size):
        text = b"".join(generator.choices([b"milk ", b"tea, ", b"bread"], k=text_size // 5))
        noise = generator.randbytes(size - len(text))
        position = generator.randint(0, len(noise))
        body = noise[:position] + text + noise[position:]
        path = f"/buckets/b/keys/{text_size}"
        await client.put(path, body, Content_Type="image/jpeg")
        head = await client.ask("HEAD", path, GZIP)
        packed = await client.ask("GET", path, GZIP)
        assert unpacked(packed) == body
        assert head.headers | {"date": ""} == packed.headers | {"date": ""}
        if text and size > gzip_encoding.PACKET_BYTES:
            assert len(packed.body) < size
        else:
            assert packed.body == gzip_encoding.encode_stored(body)


async def test_head_compresses_only_text_whose_length_is_not_cached(monkeypatch):
    compressed = []
    encode = gzip_encoding.encode_compressed

    def record(body):
        assert threading.current_thread() is not threading.main_thread()
        compressed.append(body)
        return encode(body)

    photo = random.Random(1).randbytes(100_000)
    text = b"text" * 25_000
    zeros = bytes(100_000)
    lengths = {body: len(gzip_encoding.encode_gzip(body)) for body in (photo, text, zeros)}
    monkeypatch.setattr(gzip_encoding, "encode_compressed", record)
    monkeypatch.setattr(compression, "CACHED_LENGTHS_MAX", 2)
    compressor = Compressor()
    for body in (text, photo, text, zeros, zeros, text):
        reply = await compressor.compress_reply(HttpReply(200, 'ETag: "a"\r\n', body), is_head=True)
        assert (reply.body, reply.omitted_bytes) == (b"", lengths[body])
    assert compressed == [text, zeros, text]
    compressor.close()
