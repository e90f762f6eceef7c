"""Request parsing is independent of read boundaries and uses bounded memory."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.http.server.heads import HEAD_BYTES_MAX, LargeHeadBudget
from dynamo.http.server.reader import BODY_AHEAD_BYTES, SLICE_BYTES, RequestReader

GET = b"GET /a HTTP/1.1\r\nHost: x\r\n\r\n"
PUT = b"PUT /a HTTP/1.1\r\nHost: x\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
UPGRADE = b"Connection: Upgrade\r\nUpgrade: h2c\r\n"


def read(*pieces):
    """The requests in these reads, each with its body; and the error behind them."""
    heads = LargeHeadBudget()
    reader = RequestReader(heads, lambda: None)
    found = []
    for piece in pieces:
        while piece or reader.unparsed:
            reader.feed(piece)
            piece = b""
            found += [(request, bytearray()) for request in reader.requests]
            reader.requests.clear()
            for request, body in found:
                body += request.content.read_nowait()
    reader.close()
    assert heads.held_bytes == sum(request.large_head_bytes for request, _ in found)
    return found, reader.error


@st.composite
def requests(draw):
    """The bytes of a request; and its path, its header `Note` and its body."""
    path = draw(st.sampled_from(["/", "/a?b=c", "/" + "p" * 5000]))
    note = draw(st.sampled_from([None, "", "é", "n" * 5000]))
    chunks = draw(st.lists(st.sampled_from([b"x", GET, b"0\r\n\r\n", bytes(70_000)]), max_size=3))
    body = b"".join(chunks)
    sent = f"PUT {path} HTTP/1.1\r\n".encode()
    sent += b"" if note is None else f"nOTE: {note} \r\n".encode()
    sent += b"Host: x\r\n" + draw(st.sampled_from([b"", UPGRADE]))
    if draw(st.booleans()):
        sent += b"Content-Length: %d\r\n\r\n%b" % (len(body), body)
    else:
        sent += CHUNKED + b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)
        sent += b"0\r\n" + draw(st.sampled_from([b"", b"Note: a trailer\r\n"])) + b"\r\n"
    return sent, (path, note, body)


@given(st.lists(requests(), min_size=1, max_size=4), st.data())
def test_parsing_is_independent_of_read_boundaries(drawn, data):
    sent = b"".join(one for one, _ in drawn)
    cuts = range(len(sent))
    if len(sent) > 1000 or data.draw(st.booleans()):
        cuts = sorted(data.draw(st.lists(st.integers(0, len(sent)), max_size=8)))
    found, error = read(*(sent[start:end] for start, end in pairwise([0, *cuts, len(sent)])))
    assert error is None
    assert all(request.content.is_whole for request, _ in found)
    seen = [(request.raw_path, request.headers.get("Note"), body) for request, body in found]
    assert seen == [meant for _, meant in drawn]


@pytest.mark.parametrize("upgrade", [b"", UPGRADE], ids=["plain", "upgrade"])
@pytest.mark.parametrize(
    "rest",
    [
        b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n",
        b"Content-Length: 1\r\n" + CHUNKED,
        b"Content-Length : 1\r\n\r\n",
        b"Transfer-Encoding: gzip\r\n\r\n",
        b"Transfer-Encoding: gzip\r\n" + CHUNKED,
        b"Transfer-Encoding: gzip, chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n",
        CHUNKED + b"zz\r\n",
        b"host: y\r\n\r\n",
        b"A: b\nContent-Length: 1\r\n\r\n",
        b"A: b\rc\r\n\r\n",
        b"A: b\r\n c\r\n\r\n",
    ],
)
def test_parsing_stops_at_ambiguous_request(upgrade, rest):
    found, error = read(GET + PUT + upgrade + rest + GET, GET)
    whole = [request.method for request, _ in found if request.content.is_whole]
    assert (whole, error.status) == (["GET"], 501 if b"gzip, chunked" in rest else 400)


@pytest.mark.parametrize(
    ("beginning", "again"),
    [
        (b"", b"\r\n"),
        (b"GET /", b"a"),
        (PUT, b"a"),
        (PUT + b"A: ", b"a"),
        (PUT + CHUNKED + b"1;", b"a"),
        (PUT + CHUNKED + b"0\r\n", b"A: b\r\n"),
    ],
    ids=["empty lines", "path", "name", "value", "chunk extension", "trailers"],
)
def test_every_request_part_has_size_limit(beginning, again):
    _, error = read(beginning + again * (HEAD_BYTES_MAX + 2 * SLICE_BYTES))
    assert error.status in ((414,) if beginning == b"GET /" else (400, 431))


def test_parsing_pauses_until_requests_are_consumed():
    reader = RequestReader(LargeHeadBudget(), lambda: None)
    for _ in range(3):
        reader.feed(GET * 1000)
    assert 0 < len(reader.requests) <= SLICE_BYTES / len(GET)


def test_parsing_pauses_until_body_is_read():
    reader = RequestReader(LargeHeadBudget(), lambda: None)
    reader.feed(PUT + b"Content-Length: 9000000\r\n\r\n")
    request = reader.requests.pop()
    for _ in range(10):
        reader.feed(bytes(BODY_AHEAD_BYTES))
    assert len(request.content.read_nowait()) == BODY_AHEAD_BYTES


def test_chunked_http_10_request_disables_keep_alive():
    head = b"PUT /a HTTP/1.0\r\nConnection: keep-alive\r\n"
    found, _ = read(head + b"Content-Length: 1\r\n\r\nx", head + CHUNKED + b"0\r\n\r\n")
    assert [request.keeps_alive for request, _ in found] == [True, False]


@pytest.mark.parametrize("method", [b"PUT", b"POST"])
def test_http_10_body_requires_content_length(method):
    head = method + b" /a HTTP/1.0\r\nContent-Type: text/plain\r\n"
    found, error = read(head + b"\r\n", b"value")
    assert (found, error.status) == ([], 411)
    for whole in (head + b"Content-Length: 0\r\n\r\n", method + b" /a HTTP/1.0\r\n\r\n"):
        found, error = read(whole)
        assert (len(found), error) == (1, None)
