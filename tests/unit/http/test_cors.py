"""CORS for allowed origins, and rejection of all other origins."""

import aiohttp
import pytest

from dynamo.http.paths import DATA_PATHS
from dynamo.http.routes.route import ADMIN
from dynamo.http.server.shedding import method_of_simple_request
from tests.support.http_client import connected, serving, serving_client
from tests.support.routes import ROUTES
from tests.unit.http.nodes import running

SHOP, K = "https://shop.example", "/buckets/b/keys/k"
ALLOW = "Access-Control-Allow-Origin"


async def asked(method, path, headers, origins=(SHOP,), **settings):
    async with running(http_origins=origins, **settings) as node, serving(node) as server:
        url = f"http://127.0.0.1:{server.port}{path}"
        sent = {"Origin": SHOP, "Sec-Fetch-Site": "cross-site", **headers}
        async with aiohttp.request(method, url, headers=sent) as answer:
            return answer


@pytest.mark.parametrize(
    ("method", "path", "headers", "status", "allowed"),
    [
        ("PUT", K, {}, 204, SHOP),
        ("GET", f"{K}?r=x", {}, 400, SHOP),
        ("PUT", "/types/two/buckets/b/keys/k", {}, 503, SHOP),
        ("GET", "/buckets?buckets=stream", {}, 200, SHOP),
        ("GET", K, {"Host": "other.example"}, 403, SHOP),
        ("GET", "/admin/members", {}, 403, None),
        ("OPTIONS", f"{K}/more", {}, 204, SHOP),
        ("PUT", f"{K}/more", {}, 404, SHOP),
        ("OPTIONS", "/bukets/b/keys/k", {}, 204, SHOP),
        ("PUT", "/bukets/b/keys/k", {}, 404, SHOP),
        ("OPTIONS", "/admin/members", {}, 405, None),
        ("PUT", K, {"Origin": f"{SHOP}:8443"}, 403, None),
        ("OPTIONS", K, {"Origin": "null"}, 405, None),
    ],
)
async def test_cors_allows_only_data_routes_for_listed_origin(
    method, path, headers, status, allowed
):
    answer = await asked(method, path, headers)
    assert (answer.status, answer.headers.get(ALLOW)) == (status, allowed)
    assert "Origin" in answer.headers.getall("Vary")


def test_admin_routes_are_outside_data_paths():
    assert not [one.path for one in ROUTES if one.tag == ADMIN and one.path.startswith(DATA_PATHS)]


async def test_no_origin_is_allowed_by_default():
    answer = await asked("GET", K, {}, origins=())
    assert (answer.status, answer.headers.get(ALLOW)) == (403, None)


async def test_preflight_skips_authentication_but_request_does_not():
    answer = await asked("OPTIONS", K, {"Access-Control-Request-Method": "PUT"}, logins="required")
    assert (answer.status, answer.headers[ALLOW]) == (204, SHOP)
    assert "PUT" in answer.headers["Access-Control-Allow-Methods"]
    assert "Authorization" in answer.headers["Access-Control-Allow-Headers"]
    answer = await asked("PUT", K, {}, logins="required")
    assert (answer.status, answer.headers[ALLOW]) == (401, SHOP)
    assert "Access-Control-Allow-Credentials" not in answer.headers


def test_cross_origin_request_bypasses_fast_rejection():
    assert (
        method_of_simple_request(f"GET {K} HTTP/1.1\r\nOrigin: {SHOP}\r\n\r\n".encode(), 0) is None
    )


LONG = "a" * 70_000


@pytest.mark.parametrize("origin", [SHOP, "https://other.example"])
@pytest.mark.parametrize(
    ("method", "path", "headers", "body", "status"),
    [
        pytest.param("GET", K + LONG, {}, b"", 414, id="path"),
        pytest.param("GET", K, {"X-Long": LONG}, b"", 400, id="line"),
        pytest.param("GET", K, {"X-Long": LONG * 4}, b"", 431, id="head"),
        pytest.param("GET", K, {"Host": "no host"}, b"", 400, id="host"),
        pytest.param("PUT", K, {"Transfer-Encoding": "chunked"}, b"zz\r\n", 400, id="chunk"),
    ],
)
async def test_parse_errors_have_cors_headers_for_allowed_origin(
    method, path, headers, body, status, origin
):
    lines = {"Origin": origin, "Host": "localhost", **headers}
    head = "".join(f"{name}: {text}\r\n" for name, text in lines.items())
    async with running(http_origins=(SHOP,)) as node, serving_client(node) as client:
        client.writer.write(f"{method} {path} HTTP/1.1\r\n{head}\r\n".encode() + body)
        response = await client.hear()
    assert (response.status, response.headers.get(ALLOW.lower())) == (
        status,
        SHOP if origin == SHOP else None,
    )


@pytest.mark.parametrize(("origins", "allowed"), [((SHOP,), "*"), ((), None)])
async def test_overlong_path_returns_414_with_cors_header(origins, allowed):
    async with running(http_origins=origins) as node, serving_client(node) as client:
        response = await client.get(K + LONG * 4, Origin=SHOP)
    assert (response.status, response.headers.get(ALLOW.lower())) == (414, allowed)


async def test_preflight_succeeds_even_if_request_will_be_rejected():
    async with running(http_origins=(SHOP,)) as node, serving(node) as server:
        async with connected(server) as client:
            assert (await client.ask("OPTIONS", K + LONG, {"Origin": SHOP})).status == 204
        admission = server.dispatcher.admission
        while not admission.is_at_fixed_limit:
            admission.count_started()
        async with connected(server) as client:
            responses = [
                await client.ask(one, K, {"Origin": SHOP}) for one in ("OPTIONS", "DELETE")
            ]
        while admission.in_flight:
            admission.count_ended()
    assert [(one.status, one.headers[ALLOW.lower()]) for one in responses] == [
        (204, SHOP),
        (503, SHOP),
    ]
