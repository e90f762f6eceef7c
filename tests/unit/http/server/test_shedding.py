"""The fast path that rejects simple requests without parsing agrees with the parser."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.http.server.heads import LargeHeadBudget
from dynamo.http.server.reader import RequestReader
from dynamo.http.server.shedding import method_of_simple_request

EPOCH = 7

PLAIN_LINES = ["Accept: */*", "X-Riak-Vclock: a85hYA==", "Connection: Keep-Alive", "X-Empty:"]
OTHER_LINES = [
    "Transfer-Encoding: chunked",
    "transfer-encoding : chunked",
    "Content-Length:2",
    "Content-Length: +2",
    "Content-Length: 2\r\nContent-Length: 0",
    "Connection: close",
    "Connection: keep-alive, close",
    "Proxy-Connection: close",
    "Expect: 100-continue",
    "Upgrade: h2c",
    "X-Note: a\nContent-Length: 2",
    " folded",
    "X-Dynamo-Epoch: 6",
    "X-Long: " + "x" * 3000,
]


def request(lines, body="", start="PUT /buckets/b/keys/k?w=2 HTTP/1.1"):
    return "\r\n".join([start, "Host: x", *lines, "", body]).encode()


def test_typical_requests_take_fast_path():
    lines = [*PLAIN_LINES, "content-length: 2", "X-Dynamo-Epoch: 7"]
    assert method_of_simple_request(request(lines, "ab"), EPOCH) == "PUT"
    assert method_of_simple_request(request([], start="GET /riak/b/k HTTP/1.1"), EPOCH) == "GET"


@pytest.mark.parametrize("line", OTHER_LINES, ids=range(len(OTHER_LINES)))
def test_special_headers_require_parser(line):
    assert method_of_simple_request(request([line]), EPOCH) is None


@pytest.mark.parametrize("start", ["GET /ping HTTP/1.1", "GET /riak/b/k HTTP/1.0"])
def test_other_paths_and_versions_require_parser(start):
    assert method_of_simple_request(request([], start=start), EPOCH) is None


@settings(max_examples=500)
@given(
    st.lists(
        st.sampled_from(PLAIN_LINES)
        | st.sampled_from(OTHER_LINES)
        | st.integers(0, 2).map("Content-Length: {}".format)
        | st.text("a: \r\n\0", max_size=5),
        max_size=3,
    ),
    st.text("a\r\n", max_size=2),
)
def test_fast_path_and_parser_agree_on_request_boundaries(lines, body):
    data = request(lines, body)
    if method := method_of_simple_request(data, EPOCH):
        reader = RequestReader(LargeHeadBudget(), lambda: None)
        reader.feed(data)
        [read] = reader.requests
        assert (read.method, read.keeps_alive, reader.error) == (method, True, None)
        assert read.content.read_nowait() == data.partition(b"\r\n\r\n")[2]
        assert reader.is_between_requests
