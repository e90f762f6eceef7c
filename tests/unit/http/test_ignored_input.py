"""Input that does not have its intended effect is rejected, or named in a warning."""

import json

import pytest

from tests.support.http_client import PLAIN

K = "/buckets/b/keys/k"
JSON = {"Content-Type": "application/json"}


@pytest.mark.parametrize(
    ("query", "named"),
    [
        ("W=1", "mean w?"),
        ("return_body=true", "mean returnbody?"),
        ("sloppy_quorum=no", "sloppy_quorum query parameter must be true or false"),
        ("returnbody=1", "returnbody query parameter must be true or false"),
        ("timeout_s=5", "mean timeout?"),
        ("w=1&w=all", "different values for w"),
        ("n_val=0", "n_val query parameter must be a positive integer"),
        ("rw=1", "parameter rw"),
        ("vtag=1", "parameter vtag"),
        ("strict=true", "mean sloppy_quorum=false?"),
        ("n=5", "mean n_val?"),
        ("if_match=1", "mean the header If-Match?"),
        ("v=2", "parameter v:"),
        ("a%0D%0Ab%FF", "a%0D%0Ab"),
        pytest.param("&".join(f"x{n}{'y' * 50}" for n in range(100)), "100 unknown", id="many"),
    ],
)
async def test_write_with_unusable_parameter_is_rejected(client, query, named):
    response = await client.put(f"{K}?{query}")
    assert (response.status, named in response.text) == (400, True)
    assert len(response.text) < 1000
    assert (await client.get(K)).status == 404
    assert "x-dynamo-warning" not in (await client.put(f"{K}?w=1&dw=1&w=1&")).headers


@pytest.mark.parametrize(
    ("query", "status"),
    [
        *((query, 400) for query in ("prr=2", "rp=all", "R=1", "quorum=all", "strict=true")),
        *((query, 400) for query in ("sloppy_qourum=false", "sloppy_quorum=no", "r=1&r=all")),
        *((query, 400) for query in ("vtga=1", "session=1", "if_match=1")),
        *((query, 200) for query in ("_=1", "v=2", "t=1", "pre=abc", "utm_source=x", "w=1")),
    ],
)
async def test_read_is_rejected_only_for_a_mistaken_safeguard(client, query, status):
    await client.put(K)
    response = await client.get(f"{K}?{query}")
    assert (response.status, "x-dynamo-warning" in response.headers) == (status, status == 200)


@pytest.mark.parametrize(
    ("query", "status"),
    [
        *((query, 400) for query in ("key=true", "limit=1", "max_results=1", "_prefix=a")),
        *((query, 200) for query in ("_=1", "nocache=1", "t=1700000000", "0.123", "props=false")),
    ],
)
async def test_listing_accepts_only_harmless_parameters(client, query, status):
    assert (await client.get(f"/buckets/b/keys?keys=true&{query}")).status == status


@pytest.mark.parametrize(
    ("method", "path", "headers", "named"),
    [
        ("PUT", K, {"X-Dynamo-TTL": "5"}, "ttl_s"),
        ("PUT", K, {"X-TTL": "5"}, "ttl_s"),
        ("PUT", K, {"X-Idempotency-Key": "1"}, "X-Idempotency-Key"),
        ("PUT", K, {"If-None-Match": ""}, "If-None-Match must be"),
        ("PUT", K, {"If-None-Match": "true"}, "If-None-Match must be"),
        ("PUT", K, {"If-Unmodified-Since": ""}, "HTTP date"),
        ("PUT", K, {"If-Modified-Since": "x"}, "If-Unmodified-Since"),
        ("POST", "/transactions", {"Content-Encoding": "gzip"}, "without Content-Encoding"),
        ("POST", "/buckets/b/bulk/put", {"Content-Encoding": "br"}, "without Content-Encoding"),
        ("PUT", K, {"Range": "bytes=0-1"}, "Range"),
        ("PUT", f"{K}/versions", {"X-Riak-Index-f_bin": "a"}, "plain value"),
        ("POST", f"{K}/touch?ttl_s=5", {"X-Riak-Vclock": "a"}, "omit it"),
        ("POST", "/types/counters/buckets/b/datatypes", {"Idempotency-Key": "a"}, "can be retried"),
        ("GET", K, {"X-Dynamo-Sesion": "new"}, "mean X-Dynamo-Session?"),
        ("GET", "/buckets/b/keys?keys=true", {"X-Dynamo-Session": "new"}, "single key"),
        ("GET", "/buckets/b/keys?keys=yes", {}, "true or stream"),
        ("GET", "/riak/b?prefix=k", {}, "add keys=true"),
    ],
)
async def test_ignored_safeguard_is_rejected_with_a_remedy(client, method, path, headers, named):
    response = await client.ask(method, path, {**PLAIN, **headers}, b"")
    assert (response.status, named in response.text) == (400, True)


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", f"{K}?"),
        ("PUT", f"{K}?"),
        ("DELETE", f"{K}?"),
        ("GET", "/buckets/b/keys?keys=true&"),
    ],
)
async def test_tracing_parameters_and_cache_busters_are_accepted_everywhere(client, method, path):
    names = (
        "_ cb t ts timestamp nonce cacheBuster traceId trace_id traceparent spanId request_id"
        " X-Request-Id correlationId utm_source tracer"
    )
    for name in names.split():
        await client.put(K)
        response = await client.ask(method, f"{path}{name}=1798767600000", PLAIN, b"")
        assert response.status < 300, name
        assert name in response.headers["x-dynamo-warning"]


@pytest.mark.parametrize(
    ("path", "headers"),
    [
        (K, {"X-Idempotency-Key": "1"}),
        (K, {"X-TTL": "5"}),
        (f"{K}?timeout_ms=500", {}),
        ("/buckets/b/keys?keys=true", {"X-Idempotency-Key": "1"}),
        ("/buckets/b/keys?keys=true&return_body=true", {}),
        ("/buckets/b/keys?keys=true&idempotency_key=1", {}),
        ("/buckets/b/keys?keys=true&v=2", {}),
    ],
)
async def test_read_accepts_a_near_miss_of_input_that_it_would_ignore(client, path, headers):
    await client.put(K)
    response = await client.ask("GET", path, headers, b"")
    assert (response.status, "x-dynamo-warning" in response.headers) == (200, True)


async def test_delete_with_a_chunked_body_is_rejected_unless_it_is_empty(client):
    await client.put(K)
    for chunks, status in ((b'f\r\n{"context":"x"}\r\n', 400), (b"", 204)):
        head = f"DELETE {K} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
        client.writer.write(head.encode() + chunks + b"0\r\n\r\n")
        assert (await client.hear()).status == status


async def test_riak_python_client_may_spell_returnbody_twice(client):
    path = "/types/counters/buckets/b/datatypes/k?return_body=true&returnbody=true"
    assert (await client.ask("POST", path, JSON, b"1")).status == 200


async def test_lowering_only_w_suggests_dw(client):
    path = "/types/two/buckets/b/keys/k"
    response = await client.put(f"{path}?w=1&dw=2")
    assert (response.status, "w=1&dw=1" in response.text) == (503, True)
    assert (await client.put(f"{path}?w=1&dw=1")).status == 204


@pytest.mark.parametrize(
    ("method", "path", "headers", "named"),
    [
        ("GET", f"{K}?n_val=2", {}, "above the bucket's n_val of 1"),
        ("PUT", f"{K}?r=1", {}, "r has no effect on an unconditional write"),
        ("PUT", K, {"If-Match": 'W/"tag"'}, "remove W/"),
        ("GET", K, {"If-None-Match": "tag"}, "double quotes"),
        ("DELETE", f"{K}?rw=1&r=1&w=1", {}, "rw has no effect"),
        ("GET", "/types/counters/buckets/b/datatypes/k?member=x", {}, "on a counter"),
    ],
)
async def test_unusable_input_gets_a_warning_with_the_cause(client, method, path, headers, named):
    response = await client.ask(method, path, {**PLAIN, **headers}, b"")
    assert named in response.headers["x-dynamo-warning"]


async def test_headers_that_clients_and_proxies_always_send_get_no_warning(client):
    names = (
        "X-Riak-ClientId X-Request-Id X-Forwarded-For X-Forwarded-Prefix Forwarded Via TE DNT"
        " Traceparent Tracestate Baggage B3 X-B3-TraceId X-Amzn-Trace-Id X-Envoy-Attempt-Count"
        " X-Session X-Session-Id X-Context X-Timeout X-Real-IP CF-Ray L5d-Dst-Override Priority"
        " Cache-Control Pragma Cookie Date Accept-Language Content-Language Keep-Alive"
    )
    response = await client.ask("PUT", K, PLAIN | dict.fromkeys(names.split(), "1"), b"x")
    assert (response.status, response.headers.get("x-dynamo-warning")) == (204, None)


@pytest.mark.parametrize(
    ("method", "query", "headers", "status"),
    [
        ("DELETE", "?vtag=tag", {}, 400),
        ("POST", "", {"X-HTTP-Method-Override": "DELETE"}, 400),
        ("POST", "", {"x-method-override": "GET"}, 400),
        ("PUT", "", {"If-Unmodified-Since": "2007-10-02"}, 400),
        ("POST", "", {"X-Riak-If-Not-Modified": "{stale}"}, 409),
        ("DELETE", "", {"X-Riak-If-Not-Modified": "{stale}"}, 409),
        ("PUT", "", {"If-None-Match": "{tag}"}, 412),
        ("PUT", "", {"If-None-Match": '"*"'}, 412),
        ("PUT", "", {"If-None-Match": "null"}, 412),
        ("DELETE", "", {"If-None-Match": '"other", W/"*"'}, 412),
    ],
)
async def test_write_with_unmet_condition_leaves_the_value_unchanged(
    client, method, query, headers, status
):
    stale = (await client.put(f"{K}?returnbody=true", b"old")).headers["x-riak-vclock"]
    tag = (await client.put(f"{K}?returnbody=true", b"new", X_Riak_Vclock=stale)).headers["etag"]
    headers = {name: text.format(stale=stale, tag=tag[1:-1]) for name, text in headers.items()}
    assert (await client.ask(method, K + query, {**PLAIN, **headers}, b"")).status == status
    assert (await client.get(K)).body == b"new"


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("PUT", K, {"If-Unmodified-Since": "invalid", "If-Match": "*"}, 204),
        ("PUT", "/buckets/b/props", {"If-None-Match": ""}, 400),
        ("PUT", "/buckets/b/props", {"If-Match": "*"}, 204),
        ("PUT", "/riak/b", {"If-Match": "*"}, 204),
        ("POST", "/buckets/b/bulk/get", {"If-None-Match": "*"}, 200),
        ("PUT", "/buckets/b/props", {"If-None-Match": "*"}, 400),
        ("POST", "/buckets/b/bulk/delete", {"If-Match": "*"}, 400),
    ],
)
async def test_precondition_only_warns_if_it_is_harmless(client, method, path, headers, status):
    await client.put(K)
    body = b'{"keys": ["k"]}' if "bulk" in path else b'{"props": {"r": 1}}'
    response = await client.ask(method, path, {**JSON, **headers}, body)
    assert response.status == status
    assert ("if-" in response.headers.get("x-dynamo-warning", "")) == (status < 400)


async def test_if_match_accepts_an_unquoted_etag(client):
    tag = (await client.put(f"{K}?returnbody=true")).headers["etag"].strip('"')
    assert [(await client.put(K, If_Match=tag)).status for _ in range(2)] == [204, 412]


async def test_return_terms_gets_a_warning_only_if_terms_are_missing(client):
    for path, warns in (("$key/a/b", False), ("f_bin/a/a", False), ("f_bin/a", True)):
        response = await client.get(f"/buckets/b/index/{path}?return_terms=true")
        assert ("x-dynamo-warning" in response.headers) == warns, path


async def test_prefix_lists_keys_without_the_keys_parameter(client):
    for key in ("ab", "cd"):
        await client.put(f"/buckets/b/keys/{key}")
    assert json.loads((await client.get("/buckets/b/keys?prefix=a")).body) == {"keys": ["ab"]}


# -- properties ----------------------------------------------------------------------------------

PROPERTY_PATHS = ("/buckets/b/props", "/types/multi/props", "/admin/bucket-types/new")


async def put_json(client, path, document):
    return await client.ask("PUT", path, JSON, json.dumps(document).encode())


@pytest.mark.parametrize("path", PROPERTY_PATHS)
async def test_properties_are_accepted_with_at_most_one_wrapper(client, path):
    for r, document in [
        (1, {"r": 1}),
        ("all", {"props": {"r": "all"}}),
    ]:
        response = await put_json(client, path, document)
        assert (response.status, response.headers.get("x-dynamo-warning")) == (204, None)
        assert json.loads((await client.get(path)).body)["props"]["r"] == r
    assert (await put_json(client, path, {"props": {"props": {"r": "one"}}})).status == 400


@pytest.mark.parametrize("path", ["/buckets/b/props", "/types/lww/buckets/b/props"])
async def test_writing_back_all_properties_gets_no_warning(client, path):
    await put_json(client, path, {"props": {"x_owner": "me"}})
    document = json.loads((await client.get(path)).body)
    response = await put_json(client, path, document)
    assert (response.status, response.headers.get("x-dynamo-warning")) == (204, None)


@pytest.mark.parametrize("path", ["/buckets/b/props", "/types/multi/props"])
async def test_update_to_quorum_above_n_val_is_accepted_with_a_warning(client, path):
    response = await put_json(client, path, {"r": 2})
    assert response.status == 204
    assert response.headers["x-dynamo-warning"].startswith("unattainable-quorum: r ")


@pytest.mark.parametrize(
    ("method", "query", "named"),
    [("PUT", "n_val=2", "n_val of 1"), ("DELETE", "rw=all&r=1", "both r and w")],
)
async def test_write_that_would_get_fewer_replicas_is_rejected(client, method, query, named):
    response = await client.ask(method, f"{K}?{query}", PLAIN, b"")
    assert (response.status, named in response.text) == (400, True)
