"""A write does not start after the time in its `X-Dynamo-Deadline` header."""

import itertools

import pytest

from dynamo.core.users.permissions import Permission
from dynamo.http.server.heads import decode_header_fields_cached
from dynamo.http.server.shedding import method_of_simple_request
from tests.support.http_client import PLAIN, connected, serving
from tests.support.routes import ROUTES
from tests.unit.http.authenticated import front_end
from tests.unit.http.nodes import STARTED_AT_MS, running, until

PATH = "/buckets/b/keys/k"
DEADLINE = "X-Dynamo-Deadline"
PUT = (
    f"PUT {PATH} HTTP/1.1\r\nHost: x\r\nContent-Type: text/plain\r\nContent-Length: 3\r\n"
    f"{DEADLINE}: {STARTED_AT_MS}\r\n\r\nold"
).encode()


def assert_rejected_as_late(response):
    assert response.status == 503
    assert response.headers["x-dynamo-error"] == "deadline-passed"
    assert response.headers["x-dynamo-definite"] == "true"


async def test_write_starts_until_its_deadline(client):
    timely = await client.put(PATH, b"timely", X_Dynamo_Deadline=STARTED_AT_MS)
    late = await client.put(PATH, b"late", X_DYNAMO_DEADLINE=STARTED_AT_MS - 1)
    assert "x-dynamo-warning" not in timely.headers
    assert_rejected_as_late(late)
    assert timely.headers["x-dynamo-clock"] == late.headers["x-dynamo-clock"] == str(STARTED_AT_MS)
    assert (await client.get(PATH)).body == b"timely"
    assert (await client.put(PATH)).status == 204


async def test_every_route_that_writes_checks_the_deadline(client):
    for route in ROUTES:
        if route.writes:
            path = route.path.replace("{", "").replace("}", "")
            assert_rejected_as_late(await client.ask(route.method, path, {DEADLINE: 1}, b""))


async def test_read_ignores_a_deadline_with_a_warning(client):
    response = await client.get("/ping", X_Dynamo_Deadline=1)
    assert response.status == 200
    assert "x-dynamo-deadline" in response.headers["x-dynamo-warning"]


async def test_malformed_deadline_is_rejected(client):
    for texts in ([""], ["-1"], ["1.5"], ["²"], ["\udcff"], ["9" * 5000], [STARTED_AT_MS] * 2):
        headers = [*PLAIN.items(), *((DEADLINE, text) for text in texts)]
        response = await client.ask("PUT", PATH, headers, b"x")
        assert (response.status, DEADLINE in response.text) == (400, True), texts


@pytest.mark.parametrize("deadline", [0, 5, 30_000, STARTED_AT_MS // 1000 + 5])
async def test_deadline_in_seconds_or_as_a_duration_is_explained(client, deadline):
    response = await client.put(PATH, X_Dynamo_Deadline=deadline)
    assert_rejected_as_late(response)
    assert "Unix time in milliseconds" in response.text


async def test_deadline_from_a_slow_clock_is_not_blamed_on_its_unit(client):
    response = await client.put(PATH, X_Dynamo_Deadline=STARTED_AT_MS - 86_400_000)
    assert "86400000 ms ago" in response.text


async def test_deadline_in_the_wrong_unit_is_not_a_server_error():
    async with running() as node, serving(node) as server, connected(server) as client:
        await client.put(PATH, X_Dynamo_Deadline=5000)
        assert node.ctx.counters.server_errors == 0
        await client.put(PATH, X_Dynamo_Deadline=STARTED_AT_MS - 1)
        assert node.ctx.counters.server_errors == 1


async def test_write_whose_body_arrives_late_is_rejected():
    now_ms = STARTED_AT_MS
    async with (
        running(wall_ms=lambda: now_ms) as node,
        serving(node) as server,
        connected(server) as client,
    ):
        client.writer.write(PUT[:-1])
        await until(lambda: server.dispatcher.admission.in_flight)
        now_ms += 1
        client.writer.write(PUT[-1:])
        assert_rejected_as_late(await client.hear())
        assert (await client.get(PATH)).status == 404


async def test_write_whose_password_check_ends_late_is_rejected(monkeypatch):
    async with front_end() as front:
        login = await front.user((Permission.DELETE,), password="a chosen password")
        readings_ms = itertools.count(STARTED_AT_MS)
        monkeypatch.setattr(front.server.dispatcher._api, "cluster_ms", lambda: next(readings_ms))
        response = await front.client.ask("DELETE", PATH, {**login, DEADLINE: STARTED_AT_MS})
    assert_rejected_as_late(response)


@pytest.mark.parametrize("name", [DEADLINE, DEADLINE.lower()])
async def test_deadline_does_not_defeat_the_header_cache(client, name):
    await client.put(PATH)
    misses = decode_header_fields_cached.cache_info().misses
    await client.put(PATH, **{name: STARTED_AT_MS + 1})
    assert decode_header_fields_cached.cache_info().misses == misses


def test_write_with_a_deadline_is_shed_without_parsing():
    assert method_of_simple_request(PUT, epoch=1) == "PUT"
