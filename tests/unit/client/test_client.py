"""The client with scripted nodes: failover, deadlines, and no write sent twice."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, cast

import pytest
from aiohttp import web

from dynamo.client.client import Client
from dynamo.client.errors import (
    BadAnswer,
    Conflict,
    Lost,
    Refused,
    Unavailable,
    Unreachable,
)
from dynamo.core.values import Value
from dynamo.errors import BadRequest, ConfigError, DeadlineExceeded, DynamoError, QuorumError
from tests.unit.client.scripted import (
    CONTEXT,
    HELLO,
    MISSING,
    STORED,
    VCLOCK,
    Answers,
    hangs_up,
    is_silent,
    node,
    refusing_url,
    says,
    shows,
)

pytestmark = pytest.mark.core


async def test_get_returns_value_and_context() -> None:
    async with node(shows()) as one, Client([one.url]) as client:
        found = await client.bucket("b").get("k", r=2, pr="one", notfound_ok=False)
    assert found.value == HELLO
    assert found.context == CONTEXT
    (request,) = one.requests
    assert (request.method, request.path) == ("GET", "/buckets/b/keys/k")
    query = dict(request.query)
    assert 0 < int(query.pop("timeout")) <= 10_000
    assert query == {"r": "2", "pr": "one", "notfound_ok": "false"}


async def test_get_missing_key_returns_empty_result() -> None:
    async with node(MISSING) as one, Client([one.url]) as client:
        found = await client.bucket("b").get("k")
    assert (found.value, found.context) == (None, None)


async def test_result_reports_whether_a_primary_was_reached() -> None:
    missed = says(
        404,
        b"not found\n",
        X_Dynamo_Error="not-found",
        Content_Type="text/plain",
        X_Dynamo_Primaries="0",
    )
    old = says(200, b"old", Content_Type="text/plain", X_Dynamo_Primaries="0", **VCLOCK)
    async with node(missed, old, MISSING, missed) as one, Client([one.url]) as client:
        bucket = client.bucket("b")
        found = [await bucket.get("k", allow_partial=True) for _ in range(3)]
        assert [each.reached_primary for each in found] == [False, False, True]
        with pytest.raises(QuorumError) as caught:
            await bucket.delete("k")
    assert (caught.value.what, caught.value.got, caught.value.definite) == ("PR", 0, True)


async def test_names_are_quoted_in_paths() -> None:
    async with node(MISSING) as one, Client([one.url]) as client:
        await client.bucket("a b", bucket_type=b"\xff").get("x/../é")
    assert one.requests[0].raw_path.split("?")[0] == (
        "/types/%FF/buckets/a%20b/keys/x%2F..%2F%C3%A9"
    )


async def test_put_sends_context_and_metadata() -> None:
    value = replace(HELLO, content_encoding="x-own", meta=(("color", "blue"),), body=b"\r\n\0\xff")
    async with node(STORED) as one, Client([one.url]) as client:
        await client.bucket("b").put("k", value, context=CONTEXT, w="all", dw=1)
    (request,) = one.requests
    assert request.method == "POST"
    assert one.bodies == [b"\r\n\0\xff"]
    sent = {name: request.headers[name] for name in ("Content-Type", "Content-Encoding")}
    assert sent == {"Content-Type": "text/plain", "Content-Encoding": "x-own"}
    assert request.headers["X-Riak-Vclock"] == "AQI="
    assert request.headers["X-Riak-Meta-Color"] == "blue"
    assert (request.query["w"], request.query["dw"]) == ("all", "1")


async def test_put_bytes_sends_content_type_without_context() -> None:
    async with node(STORED) as one, Client([one.url]) as client:
        bucket = client.bucket("b")
        await bucket.put("k", b"")
        await bucket.put("k", b"x", content_type="a/b")
    assert [request.headers["Content-Type"] for request in one.requests] == [
        "application/octet-stream",
        "a/b",
    ]
    assert one.bodies == [b"", b"x"]
    assert "X-Riak-Vclock" not in one.requests[0].headers


async def test_large_value_is_sent_intact_without_warning() -> None:
    large = bytes(range(256)) * 5000
    async with node(STORED) as one, Client([one.url]) as client:
        await client.bucket("b").put("k", large)
    assert one.bodies == [large]


async def test_get_does_not_decode_content_encoding() -> None:
    stored = says(200, b"no gzip", Content_Type="a/b", Content_Encoding="gzip", **VCLOCK)
    async with node(stored) as one, Client([one.url]) as client:
        value = (await client.bucket("b").get("k")).value
    assert value == Value(body=b"no gzip", content_type="a/b", content_encoding="gzip")
    assert "Accept-Encoding" not in one.requests[0].headers


async def test_siblings_are_merged_by_the_resolver() -> None:
    body = (
        b"\r\n--x\r\nContent-Type: text/plain\r\n\r\n1\r\n2"
        b"\r\n--x\r\nContent-Type: text/plain\r\n\r\n3"
        b"\r\n--x\r\nContent-Type: application/octet-stream\r\nX-Riak-Deleted: true\r\n\r\n"
        b"\r\n--x--\r\n"
    )
    siblings = shows(body, 300, "multipart/mixed; boundary=x")
    async with node(siblings) as one, Client([one.url]) as client:
        plain = await client.bucket("b").get("k")
        settled = await client.bucket("b", resolve=lambda values: values[-1]).get("k")
    assert one.requests[0].headers["Accept"].startswith("multipart/mixed")
    assert [value.body for value in plain.values] == [b"1\r\n2", b"3"]
    assert len(plain.siblings) == 3
    with pytest.raises(Conflict):
        _ = plain.value
    assert settled.value == Value(body=b"3", content_type="text/plain")


async def test_put_returning_returns_new_state() -> None:
    async with node(shows()) as one, Client([one.url]) as client:
        found = await client.bucket("b").put_returning("k", HELLO)
    assert one.requests[0].query["returnbody"] == "true"
    assert (found.value, found.context) == (HELLO, CONTEXT)


async def test_if_none_match_raises_if_key_exists() -> None:
    refused = says(412, b"Precondition Failed")
    async with node(STORED, STORED, refused) as one, Client([one.url]) as client:
        bucket = client.bucket("b")
        await bucket.put("k", b"any")
        await bucket.put("k", b"first", if_none_match=True)
        for write in (bucket.put, bucket.put_returning):
            with pytest.raises(Refused) as caught:
                await write("k", b"second", if_none_match=True)
            assert (caught.value.status, caught.value.definite) == (412, True)
    assert [sent.headers.get("If-None-Match") for sent in one.requests] == [None, "*", "*", "*"]


async def test_delete_sends_context() -> None:
    async with node(STORED, MISSING) as one, Client([one.url]) as client:
        assert await client.bucket("b").delete("k", context=CONTEXT, pw=2)
        assert not await client.bucket("b").delete("k")
    first, second = one.requests
    assert (first.method, first.query["pw"]) == ("POST", "2")
    assert first.headers["X-Riak-Vclock"] == "AQI="
    assert "X-Riak-Vclock" not in second.headers


async def test_object_requests_accept_sloppy_quorum() -> None:
    async with node(shows(), shows(), STORED) as one, Client([one.url]) as client:
        bucket = client.bucket("b")
        await bucket.get("k", sloppy_quorum=False)
        await bucket.put_returning("k", HELLO, sloppy_quorum=True)
        await bucket.put("k", HELLO, sloppy_quorum=False)
        await bucket.delete("k", sloppy_quorum=False)
        await bucket.delete("k")
    flags = [request.query.get("sloppy_quorum") for request in one.requests]
    assert flags == ["false", "true", "false", "false", None]


async def test_update_writes_with_context_of_read() -> None:
    async with node(shows(b"1"), STORED) as one, Client([one.url]) as client:
        written = await client.bucket("b").update("k", lambda value: value and value.body + b"2")
    assert written == Value(body=b"12", content_type="text/plain")
    put = one.requests[1]
    assert (put.method, put.headers["X-Riak-Vclock"], one.bodies[1]) == ("POST", "AQI=", b"12")
    assert put.headers["Content-Type"] == "text/plain"


async def test_update_skips_write_if_function_returns_none() -> None:
    async with node(MISSING) as one, Client([one.url]) as client:
        assert await client.bucket("b").update("k", lambda value: None) is None
    assert [request.method for request in one.requests] == ["GET"]


async def test_rejected_request_raises_without_failover() -> None:
    no = says(400, b'Bad timeout value "x"\n')
    async with node(no) as one, node(STORED) as two, Client([one.url, two.url]) as client:
        with pytest.raises(Refused) as caught:
            await client.bucket("b").get("k")
    assert (caught.value.status, caught.value.definite) == (400, True)
    assert two.requests == []


async def test_endpoints_are_used_in_turn() -> None:
    async with node(STORED) as one, node(STORED) as two, Client([one.url, two.url]) as client:
        for _ in range(4):
            await client.bucket("b").put("k", b"")
    assert (len(one.requests), len(two.requests)) == (2, 2)


async def test_refused_connection_fails_over() -> None:
    async with node(STORED) as one, Client([refusing_url(), one.url], rest_s=60) as client:
        bucket = client.bucket("b")
        await bucket.put("k", b"")
        assert await bucket.delete("k")
    assert len(one.requests) == 2


async def test_unreachable_is_definite_if_all_connections_are_refused() -> None:
    async with Client([refusing_url(), refusing_url()]) as client:
        with pytest.raises(Unreachable) as caught:
            await client.bucket("b").put("k", b"")
    assert caught.value.definite


async def test_read_fails_over_after_disconnect_and_server_error() -> None:
    failed = says(503, b"R-value unsatisfied: 1/2\n", X_Dynamo_Error="quorum-not-met")
    async with (
        node(hangs_up) as one,
        node(failed) as two,
        node(shows()) as three,
        Client([one.url, two.url, three.url]) as client,
    ):
        assert (await client.bucket("b").get("k")).value == HELLO
    assert [len(each.requests) for each in (one, two, three)] == [1, 1, 1]


async def test_unresponsive_endpoint_gets_one_read_and_no_writes() -> None:
    async with (
        node(is_silent) as one,
        node(shows()) as two,
        Client([one.url, two.url], rest_s=60) as client,
    ):
        for _ in range(3):
            assert (await client.bucket("b").get("k")).value == HELLO
    async with (
        node(is_silent) as three,
        node(STORED) as four,
        Client([three.url, four.url], rest_s=60) as client,
    ):
        for _ in range(3):
            await client.bucket("b").put("k", b"")
    asked = [len(each.requests) for each in (one, two, three, four)]
    assert asked == [1, 3, 0, 3]


@pytest.mark.linux
async def test_endpoint_that_hangs_on_connect_is_skipped() -> None:
    """As a host does whose packets are dropped: with a full backlog nobody answers a SYN."""
    with socket.socket() as full, socket.socket() as first, socket.socket() as second:
        full.bind(("127.0.0.1", 0))
        full.listen(0)
        for queued in (first, second):
            queued.setblocking(False)
            queued.connect_ex(full.getsockname())
        url = f"http://127.0.0.1:{full.getsockname()[1]}"
        async with node(shows(), STORED) as one, Client([url, one.url], timeout_s=60) as client:
            async with asyncio.timeout(20):
                assert (await client.bucket("b").get("k")).value == HELLO
                await client.bucket("b").put("k", b"")


async def test_the_deadline_covers_all_endpoints() -> None:
    async with (
        node(is_silent) as one,
        node(is_silent) as two,
        Client([one.url, two.url], timeout_s=1) as client,
    ):
        with pytest.raises(DeadlineExceeded) as caught:
            await client.bucket("b").get("k")
    assert caught.value.definite
    assert (len(one.requests), len(two.requests)) == (1, 1)


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (hangs_up, Lost),
        (is_silent, DeadlineExceeded),
        (
            says(503, b"request timed out\n", X_Dynamo_Error="timeout", X_Dynamo_Acks="1"),
            DeadlineExceeded,
        ),
        (
            says(
                503,
                b"W-value unsatisfied: 1/2\n",
                X_Dynamo_Error="quorum-not-met",
                X_Dynamo_Definite="false",
            ),
            QuorumError,
        ),
        (says(500, b"oops"), Unavailable),
    ],
)
async def test_write_with_unknown_outcome_is_not_retried(
    answer: Answers, error: type[DynamoError]
) -> None:
    async with (
        node(STORED, answer) as one,
        node(STORED) as two,
        Client([one.url, two.url], timeout_s=1) as client,
    ):
        bucket = client.bucket("b")
        # The first two leave a kept-alive connection to each, on which a client may be tempted.
        await bucket.put("k", b"")
        await bucket.put("k", b"")
        with pytest.raises(error) as caught:
            await bucket.put("k", b"")
    assert not caught.value.definite
    assert (len(one.requests), len(two.requests)) == (2, 1)


async def test_definitely_failed_write_fails_over() -> None:
    no = says(
        503,
        b"PW-value unsatisfied: 1/2\n",
        X_Dynamo_Error="quorum-not-met",
        X_Dynamo_Definite="true",
    )
    async with node(no) as one, node(STORED) as two, Client([one.url, two.url]) as client:
        await client.bucket("b").put("k", b"")
    assert (len(one.requests), len(two.requests)) == (1, 1)


@pytest.mark.parametrize("first", [hangs_up, is_silent], ids=["lost", "silent"])
async def test_idempotent_requests_fail_over_after_any_failure(first: Answers) -> None:
    async with node(first) as deaf, node(says(204)) as good:
        changes: list[Callable[[Client], Awaitable[None]]] = [
            lambda client: client.create_bucket_type("t", {}),
            lambda client: client.update_bucket_type("t", {"r": 1}),
            lambda client: client.bucket("b").set_properties({"r": 1}),
            lambda client: client.bucket("b").reset_properties(),
        ]

        async def make(change):
            async with Client([deaf.url, good.url], timeout_s=2) as client:
                await change(client)

        await asyncio.gather(*map(make, changes))  # so the silence is waited out only once
    assert len(deaf.requests) == len(good.requests) == 4


async def test_write_is_indefinite_if_retry_after_disconnect_fails() -> None:
    async with node(hangs_up) as deaf, Client([deaf.url, refusing_url()]) as client:
        with pytest.raises(Lost) as failed:
            await client.create_bucket_type("t", {})
    assert not failed.value.definite


async def test_timeout_error_names_endpoint() -> None:
    async with node(is_silent) as deaf, Client([deaf.url], timeout_s=0.05) as client:
        with pytest.raises(DeadlineExceeded, match=deaf.url):
            await client.bucket_types()


async def test_many_and_long_headers_are_accepted() -> None:
    link = ", ".join(f'</buckets/b/keys/{i:09}>; riaktag="t"' for i in range(2000))
    lines = {f"X_Riak_Meta_{i}": "x" for i in range(1000)}
    answer = says(200, b"x", X_Riak_Vclock="AQI=", Link=link, **lines)
    async with node(answer) as there, Client([there.url]) as client:
        [value] = (await client.bucket("b").get("k")).values
    assert (len(value.meta), len(value.links)) == (1000, 2000)


async def test_non_http_server_raises_bad_answer() -> None:
    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 mail.example.com ESMTP\r\n\r\n")
        await reader.read()
        writer.close()

    server = await asyncio.start_server(greet, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    async with server, Client([f"http://127.0.0.1:{port}"]) as client:
        with pytest.raises(BadAnswer) as caught:
            await client.bucket("b").put("k", b"")
    assert not caught.value.definite


async def test_list_keys_streams_results() -> None:
    async def streams(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        for piece in (b'{"keys":["a",', b'"b"]}{"keys"', b':["\\u00e9"]}', b'{"keys":[]}'):
            await response.write(piece)
        return response

    async with node(streams) as one, Client([one.url]) as client:
        assert [key async for key in client.bucket("b").list_keys()] == ["a", "b", "é"]
    assert one.requests[0].path == "/buckets/b/keys"
    assert one.requests[0].query["keys"] == "stream"


async def test_truncated_listing_raises() -> None:
    async with node(says(200, b'{"keys":["a"]}')) as one, Client([one.url]) as client:
        with pytest.raises(BadAnswer):
            _ = [key async for key in client.bucket("b").list_keys()]


async def test_listing_fails_over() -> None:
    end = says(200, b'{"keys":[]}')
    async with node(end) as one, Client([refusing_url(), one.url]) as client:
        assert [key async for key in client.bucket("b").list_keys()] == []


async def test_rejected_listing_does_not_fail_over() -> None:
    no = says(404, b"Unknown bucket type: t", X_Dynamo_Error="unknown-bucket-type")
    async with node(no) as one, node(no) as two, Client([one.url, two.url]) as client:
        with pytest.raises(Refused):
            _ = [key async for key in client.bucket("b", bucket_type="t").list_keys()]
    assert (len(one.requests), len(two.requests)) == (1, 0)


async def test_get_set_and_reset_properties() -> None:
    shown = says(200, b'{"props":{"n_val":3}}')
    async with node(shown, STORED, STORED) as one, Client([one.url]) as client:
        bucket = client.bucket("b", bucket_type="t")
        assert await bucket.properties() == {"n_val": 3}
        await bucket.set_properties({"allow_mult": True})
        await bucket.reset_properties()
    assert [(request.method, request.path) for request in one.requests] == [
        (method, "/types/t/buckets/b/props") for method in ("GET", "PUT", "DELETE")
    ]
    assert one.bodies[1] == b'{"props": {"allow_mult": true}}'
    assert one.requests[1].headers["Content-Type"] == "application/json"


async def test_reports_are_returned_unchanged() -> None:
    async with node(says(200, b'{"a":1}')) as one, Client([one.url]) as client:
        bucket = client.bucket("b")
        reports = [
            await client.stats(),
            await client.members(),
            await client.ring(),
            await bucket.locate("k"),
            await bucket.local("k"),
        ]
    assert reports == [{"a": 1}] * 5
    assert [request.path for request in one.requests] == [
        "/stats",
        "/admin/members",
        "/admin/ring",
        "/admin/locate/types/default/buckets/b/keys/k",
        "/admin/local/types/default/buckets/b/keys/k",
    ]


async def test_ping_reaches_available_node() -> None:
    async with node(says(200, b"OK")) as one, Client([refusing_url(), one.url]) as client:
        await client.ping()
    assert one.requests[0].path == "/ping"


def test_invalid_endpoint_raises_config_error() -> None:
    with pytest.raises(ConfigError):
        Client(["localhost:8098"])


@pytest.mark.parametrize("timeout_s", [0, -1.0, float("nan"), float("inf"), "3"])
async def test_invalid_timeout_is_rejected(timeout_s: Any) -> None:
    url = refusing_url()
    with pytest.raises(BadRequest):
        Client([url], timeout_s=timeout_s)
    async with Client([url]) as client:
        bucket = client.bucket("b")
        for asked in (
            bucket.get("k", timeout_s=timeout_s),
            bucket.put("k", b"v", timeout_s=timeout_s),
            bucket.delete("k", timeout_s=timeout_s),
            anext(bucket.list_keys(timeout_s=timeout_s)),
        ):
            with pytest.raises(BadRequest):
                await asked


@pytest.mark.parametrize("value", [None, "text", 3, bytearray(b"x")])
async def test_invalid_value_or_key_type_is_rejected(value: Any) -> None:
    async with Client([refusing_url()]) as client:
        with pytest.raises(BadRequest):
            await client.bucket("b").put("k", value)
        with pytest.raises(BadRequest):
            await client.bucket("b").put(cast("str", 7), b"v")


async def test_use_outside_async_with_raises() -> None:
    client = Client([refusing_url()])
    with pytest.raises(BadRequest):
        await client.ping()
    async with client:
        bucket = client.bucket("b")
    with pytest.raises(BadRequest):
        await bucket.get("k")


@pytest.mark.parametrize("answer", [says(200, b"{"), says(200, b"[]"), says(202)])
@pytest.mark.parametrize("change", [Client.commit_plan, Client.activate_bucket_type])
async def test_malformed_response_to_mutating_request_is_indefinite(change, answer):
    async with node(answer) as one, Client([one.url]) as client:
        with pytest.raises(BadAnswer) as failed:
            await change(client, "name")
    assert not failed.value.definite
