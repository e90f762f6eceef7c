"""What the pages of allowed origins may ask, and what all others still may not."""

import aiohttp
import pytest

from dynamo.http.paths import DATA_PATHS
from dynamo.http.routes.route import ADMIN
from dynamo.http.routes.table import ROUTES
from dynamo.http.server.shedding import method_of_simple_request
from tests.support.http_client import connected, serving, talking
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
async def test_only_data_is_open_and_only_to_that_origin(method, path, headers, status, allowed):
    answer = await asked(method, path, headers)
    assert (answer.status, answer.headers.get(ALLOW)) == (status, allowed)
    assert "Origin" in answer.headers.getall("Vary")


def test_no_route_for_operators_has_a_data_path():
    assert not [one.path for one in ROUTES if one.tag == ADMIN and one.path.startswith(DATA_PATHS)]


async def test_no_origin_is_allowed_without_the_setting():
    answer = await asked("GET", K, {}, origins=())
    assert (answer.status, answer.headers.get(ALLOW)) == (403, None)


async def test_a_preflight_needs_no_login_but_the_request_does():
    answer = await asked("OPTIONS", K, {"Access-Control-Request-Method": "PUT"}, logins="required")
    assert (answer.status, answer.headers[ALLOW]) == (204, SHOP)
    assert "PUT" in answer.headers["Access-Control-Allow-Methods"]
    assert "Authorization" in answer.headers["Access-Control-Allow-Headers"]
    answer = await asked("PUT", K, {}, logins="required")
    assert (answer.status, answer.headers[ALLOW]) == (401, SHOP)
    assert "Access-Control-Allow-Credentials" not in answer.headers


def test_an_overloaded_node_parses_the_request_of_a_page_so_that_it_can_read_the_refusal():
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
async def test_an_allowed_page_can_read_why_its_request_is_unreadable(
    method, path, headers, body, status, origin
):
    lines = {"Origin": origin, "Host": "localhost", **headers}
    head = "".join(f"{name}: {text}\r\n" for name, text in lines.items())
    async with running(http_origins=(SHOP,)) as node, talking(node) as talk:
        talk.writer.write(f"{method} {path} HTTP/1.1\r\n{head}\r\n".encode() + body)
        told = await talk.hear()
    assert (told.status, told.headers.get(ALLOW.lower())) == (
        status,
        SHOP if origin == SHOP else None,
    )


@pytest.mark.parametrize(("origins", "allowed"), [((SHOP,), "*"), ((), None)])
async def test_a_path_that_leaves_no_room_for_the_origin_is_refused_readably(origins, allowed):
    async with running(http_origins=origins) as node, talking(node) as talk:
        told = await talk.get(K + LONG * 4, Origin=SHOP)
    assert (told.status, told.headers.get(ALLOW.lower())) == (414, allowed)


async def test_a_preflight_succeeds_although_its_request_will_be_refused():
    async with running(http_origins=(SHOP,)) as node, serving(node) as server:
        async with connected(server) as talk:
            assert (await talk.ask("OPTIONS", K + LONG, {"Origin": SHOP})).status == 204
        admission = server.dispatcher.admission
        while not admission.is_at_fixed_limit:
            admission.count_started()
        async with connected(server) as talk:
            told = [await talk.ask(one, K, {"Origin": SHOP}) for one in ("OPTIONS", "DELETE")]
        while admission.in_flight:
            admission.count_ended()
    assert [(one.status, one.headers[ALLOW.lower()]) for one in told] == [(204, SHOP), (503, SHOP)]
