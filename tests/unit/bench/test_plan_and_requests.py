"""Node addresses, and the encoding of requests from a benchmark plan."""

from dataclasses import replace
from random import Random

import pytest

from dynamo.bench.plan import BenchPlan, HeaderProfile, NodeAddress
from dynamo.bench.requests import BenchRequestEncoder, key_names

NODE = NodeAddress(host="127.0.0.1", port=8098)


def a_plan(
    *,
    bucket_type: str = "default",
    bucket: str = "bench",
    value_bytes: int = 4,
    quorums: tuple[tuple[str, str], ...] = (),
) -> BenchPlan:
    return BenchPlan(
        nodes=(NODE,),
        bucket_type=bucket_type,
        bucket=bucket,
        connections=1,
        rate=None,
        read_fraction=0.5,
        keys=10,
        value_bytes=value_bytes,
        contexts=False,
        n_val=None,
        quorums=quorums,
        duration_s=1.0,
        warmup_s=0.0,
        timeout_s=1.0,
        deadline_s=None,
        preload=False,
        seed=7,
    )


def test_node_address_is_parsed_from_url() -> None:
    assert NodeAddress.parse("http://127.0.0.1:8098/") == NODE
    assert NodeAddress.parse("http://[::1]:8098") == NodeAddress(host="::1", port=8098)
    assert str(NodeAddress(host="::1", port=8098)) == "[::1]:8098"


@pytest.mark.parametrize(
    "url",
    ["", "127.0.0.1:8098", "ftp://a:1", "http://a", "http://a:0", "http://a:1/x", "http://[a"],
)
def test_malformed_node_url_is_rejected(url: str) -> None:
    with pytest.raises(ValueError):
        NodeAddress.parse(url)


def test_read_is_encoded_as_get_with_read_parameters() -> None:
    plan = a_plan(quorums=(("r", "2"), ("w", "3"), ("node_confirms", "1")))
    assert BenchRequestEncoder(plan, NODE).read(b"k") == (
        b"GET /buckets/bench/keys/k?r=2&node_confirms=1 HTTP/1.1\r\nHost: 127.0.0.1:8098\r\n\r\n"
    )


def test_write_is_encoded_as_put_with_write_parameters_and_body() -> None:
    plan = a_plan(quorums=(("r", "2"), ("w", "3"), ("dw", "one")))
    head, _, body = BenchRequestEncoder(plan, NODE).write(b"k").partition(b"\r\n\r\n")
    assert head.split(b"\r\n") == [
        b"PUT /buckets/bench/keys/k?w=3&dw=one HTTP/1.1",
        b"Host: 127.0.0.1:8098",
        b"Content-Type: application/octet-stream",
        b"Content-Length: 4",
    ]
    assert body == Random(7).randbytes(4)


def test_write_with_context_adds_vclock_header() -> None:
    requests = BenchRequestEncoder(a_plan(value_bytes=0), NODE)
    head = requests.write_with_context(b"k", b"AQI=").split(b"\r\n")
    assert b"X-Riak-Vclock: AQI=" in head
    assert [line for line in head if not line.startswith(b"X-Riak")] == (
        requests.write(b"k").split(b"\r\n")
    )


def test_path_includes_bucket_type_and_escapes_names() -> None:
    plan = a_plan(bucket_type="multi", bucket="a/b")
    assert (
        BenchRequestEncoder(plan, NODE)
        .read(b"k")
        .startswith(b"GET /types/multi/buckets/a%2Fb/keys/k HTTP")
    )


def test_keys_are_unique_and_equal_length() -> None:
    keys = key_names(1000)
    assert len(set(keys)) == 1000
    assert {len(key) for key in keys} == {11}


@pytest.mark.parametrize("headers", HeaderProfile)
def test_requests_carry_the_selected_headers(headers: HeaderProfile) -> None:
    encoder = BenchRequestEncoder(replace(a_plan(), headers=headers), NODE)
    traces = set()
    for request in encoder.read(b"k"), encoder.write(b"k"), encoder.write_with_context(b"k", b"c"):
        lines = request.partition(b"\r\n\r\n")[0].split(b"\r\n")
        assert (b"Accept-Encoding: gzip, deflate" in lines) == (headers != HeaderProfile.BARE)
        traces.update(line for line in lines if line.startswith(b"traceparent: "))
    assert len(traces) == (3 if headers == HeaderProfile.TRACED else 0)
