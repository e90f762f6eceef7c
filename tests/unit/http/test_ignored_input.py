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
        ("sloppy_quorum=no", "sloppy_quorum should be true or false"),
        ("returnbody=1", "returnbody should be true or false"),
        ("timeout_s=5", "mean timeout?"),
        ("w=1&w=all", "only one value of w"),
        ("n_val=0", "n_val should be a positive integer"),
        ("n_val=2", "n_val has no effect above the bucket's n_val of 1"),
        ("r=1", "r has no effect on an unconditional write"),
        ("_=1700000000", ": _ "),
        ("a%0D%0Ab%FF", "a%0D%0Ab"),
        pytest.param("&".join(f"x{n}{'y' * 50}" for n in range(100)), "x0", id="many"),
    ],
)
async def test_unknown_parameter_is_served_with_short_warning(client, query, named):
    response = await client.put(f"{K}?{query}")
    assert response.status == 204
    assert named in response.headers["x-dynamo-warning"]
    assert len(response.headers["x-dynamo-warning"]) < 1000
    assert "x-dynamo-warning" not in (await client.put(f"{K}?w=1&dw=1&")).headers


async def test_each_route_suggests_its_own_parameters(client):
    assert (
        "mean keys?" in (await client.get("/buckets/b/keys?key=true")).headers["x-dynamo-warning"]
    )


async def test_lowering_only_w_suggests_dw(client):
    path = "/types/two/buckets/b/keys/k"
    response = await client.put(f"{path}?w=1&dw=2&DW=1")
    assert (response.status, "w=1&dw=1" in response.text) == (503, True)
    assert "mean dw?" in response.headers["x-dynamo-warning"]
    assert (await client.put(f"{path}?w=1&dw=1")).status == 204


@pytest.mark.parametrize(
    ("method", "path", "headers", "named"),
    [
        ("PUT", K, {"X-Dynamo-TTL": "5"}, "ttl_s"),
        ("PUT", K, {"If-Match": 'W/"tag"'}, "remove W/"),
        ("PUT", K, {"If-None-Match": ""}, "if-none-match must be"),
        ("GET", K, {"If-None-Match": "tag"}, "double quotes"),
        ("DELETE", f"{K}?rw=1&w=1", {}, "rw has no effect"),
        ("GET", "/buckets/b/keys?keys=yes", {}, "true or stream"),
        ("GET", "/riak/b?prefix=k", {}, "without keys=true"),
        ("GET", "/types/counters/buckets/b/datatypes/k?member=x", {}, "on a counter"),
    ],
)
async def test_unusable_input_gets_a_warning_with_the_cause(client, method, path, headers, named):
    response = await client.ask(method, path, {**PLAIN, **headers}, b"")
    assert named in response.headers["x-dynamo-warning"]


async def test_headers_that_clients_and_proxies_always_send_get_no_warning(client):
    response = await client.get("/ping", X_Riak_ClientId="a", X_Request_Id="b", X_Forwarded_For="c")
    assert "x-dynamo-warning" not in response.headers


@pytest.mark.parametrize(
    ("method", "query", "headers", "status"),
    [
        ("DELETE", "?vtag=tag", {}, 400),
        ("PUT", "", {"If-Unmodified-Since": "2007-10-02"}, 400),
        ("POST", "", {"X-Riak-If-Not-Modified": "{stale}"}, 409),
        ("DELETE", "", {"X-Riak-If-Not-Modified": "{stale}"}, 409),
        ("PUT", "", {"If-None-Match": "{tag}"}, 412),
        ("PUT", "", {"If-None-Match": '"*"'}, 412),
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
        ("PUT", K, {"If-Unmodified-Since": ""}, 204),
        ("PUT", K, {"If-Unmodified-Since": "invalid", "If-Match": "*"}, 204),
        ("PUT", "/buckets/b/props", {"If-None-Match": ""}, 204),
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


async def test_n_is_accepted_with_a_warning_that_suggests_n_val(client):
    write = await client.put("/buckets/b/keys/k?n=5")
    assert write.status == 204
    assert "did you mean n_val?" in write.headers["x-dynamo-warning"]
