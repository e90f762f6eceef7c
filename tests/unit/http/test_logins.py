"""Authentication and grants on every route, for every spelling of its path."""

import asyncio
import base64
import json
import logging

import pytest

from dynamo import Client
from dynamo.api import password_checks
from dynamo.api.logins import ConnectionOrigin
from dynamo.core.users.passwords import generate_password, hash_generated_password
from dynamo.core.users.permissions import OF_CLUSTER, OF_TYPES, Permission
from dynamo.http.server import connection
from tests.support.http_client import PLAIN
from tests.support.routes import ROUTES
from tests.unit.http.authenticated import ADMIN, basic, front_end

NAMES = {
    "field": "f_bin",
    "term": "a",
    "last_term": "b",
    "bucket_type": "counters",
    "bucket": "b",
    "key": "k",
    "node": "n9",
    "user": "nobody",
}
OBJECT = "/buckets/b/keys/k"


@pytest.fixture
def quick_scrypt(monkeypatch):
    """Counts the slow hashes, and makes them quick."""
    hashed = []

    def hash_chosen(password, salt):
        hashed.append(password)
        return b"s" + salt + password

    monkeypatch.setattr(password_checks, "hash_chosen_password", hash_chosen)
    return hashed


def narrowest(permission, route, names):
    """The narrowest grant of a permission that covers a route."""
    bucket_type = names["bucket_type"] if "{bucket_type}" in route.path else "default"
    if permission in OF_CLUSTER or not route.names_bucket_type:
        return (permission,)
    if permission in OF_TYPES or "{bucket}" not in route.path:
        return permission, bucket_type
    return permission, bucket_type, names["bucket"]


def test_only_routes_without_data_are_public():
    public = {route.path for route in ROUTES if route.needs is None}
    assert public == {
        "/",
        "/ping",
        "/ready",
        "/openapi.json",
        "/dynamo.js",
        "/console",
        "/console/{folder}/{file}",
    }
    assert {route.path for route in ROUTES if route.needs == ()} == {
        "/admin/me",
        "/admin/placement",
        "/buckets/{bucket}/retries",
        "/transactions",  # each entry is checked: see the next test
        "/types/{bucket_type}/buckets/{bucket}/retries",
    }


@pytest.mark.parametrize(
    ("action", "needed"),
    [("put", Permission.PUT), ("delete", Permission.DELETE), ("check", Permission.GET)],
)
async def test_transaction_requires_the_grant_of_each_entry_before_any_write(action, needed):
    async with front_end() as at:
        await at.client.ask("PUT", "/admin/bucket-types/one", ADMIN, b'{"consistent":true}')
        await at.client.ask("POST", "/admin/bucket-types/one/activate", ADMIN, b"")
        first = {"type": "one", "bucket": "a", "key": "k", "value": "x"}
        second = {"type": "one", "bucket": "b", "key": "k", "action": action}
        if action == "put":
            second["value"] = "x"
        body = json.dumps({"keys": [first, second]}).encode()
        others = {Permission.PUT, Permission.DELETE, Permission.GET} - {needed}
        for grants, status in (
            ([(other, "one", "b") for other in others], 403),
            ([(needed, "one", "c")], 403),
            ([(needed, "one", "b")], 200),  # it would be 412 if the first key had been created
        ):
            login = await at.user((Permission.PUT, "one", "a"), *grants)
            assert (await at.client.ask("POST", "/transactions", login, body)).status == status
        assert (await at.client.ask("POST", "/transactions", {}, body)).status == 401


async def test_each_route_requires_exactly_its_declared_grants():
    async with front_end() as at:
        logins = {}

        async def having(grants):
            if (key := tuple(grants)) not in logins:
                logins[key] = await at.user(*grants)
            return logins[key]

        for route in ROUTES:
            if not route.needs:
                continue
            path = route.path.format(**NAMES)
            exact = [narrowest(permission, route, NAMES) for permission in route.needs]
            refused = [
                [(other,) for other in Permission if other is not one] for one in route.needs
            ]
            elsewhere = [(*grant[:-1], "other") if grant[1:] else grant for grant in exact]
            if elsewhere != exact:
                refused.append(elsewhere)
            for method in route.methods:
                assert await at.status(method, path, {}) == 401, path
                for grants in refused:
                    assert await at.status(method, path, await having(grants)) == 403, path
                status = await at.status(method, path, await having(exact))
                assert status not in (401, 403, 500), path


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "//buckets//c/keys/k/"),
        ("GET", "http://x/buckets/c/keys/k"),
        ("GET", "/buckets/b%2F../keys/k"),
        ("GET", "/buckets/b+/keys/k"),
        ("GET", "/types/multi/buckets/b/keys/k"),
        ("GET", "/riak/c/k?/buckets/b/keys/k"),
        ("GET", "/riak/b?keys=true"),
        ("GET", "/riak/b?props=true;k%65ys=stream"),
        ("PUT", "/buckets/w/keys/k?returnbody=true"),
        ("POST", "/riak/w?r%65turnbody=TRUE"),
    ],
)
async def test_path_spelling_cannot_bypass_grants(method, path):
    async with front_end() as at:
        login = await at.user(
            (Permission.GET, "default", "b"),
            (Permission.GET_BUCKET, "default", "b"),
            (Permission.PUT, "default", "w"),
        )
        assert await at.status("GET", "//types/%64efault/buckets/%62/keys/k", login) == 404
        assert await at.status(method, path, login) == 403


async def test_auth_errors_match_riak():
    async with front_end() as at:
        response = await at.client.ask("GET", OBJECT, {})
        assert (response.status, response.headers["www-authenticate"]) == (
            401,
            'Basic realm="Riak"',
        )
        response = await at.client.ask("PUT", OBJECT, {**PLAIN, **await at.user(name="u")}, b"x")
        assert (
            response.body == b"Permission denied: User 'u' does not have 'riak_kv.put' on default/b"
        )
        assert response.headers["x-dynamo-definite"] == "true"


@pytest.mark.parametrize(
    "header", ["", "Basic", "Basic !", "Basic dXNlcg==", "Bearer x", "Basic é"]
)
async def test_malformed_credentials_return_401(header):
    async with front_end() as at:
        assert await at.status("GET", OBJECT, {"Authorization": header}) == 401


async def test_public_route_validates_optional_credentials():
    async with front_end() as at:
        assert await at.status("GET", "/ping", {}) == 200
        assert await at.status("GET", "/ping", basic("app", "wrong")) == 401


@pytest.mark.parametrize(("is_encrypted", "statuses"), [(False, [426, 426]), (True, [404, 401])])
async def test_remote_clients_need_tls_and_cannot_be_local_admin(
    monkeypatch, is_encrypted, statuses
):
    async with front_end() as at:
        login = await at.user((Permission.GET,))
        monkeypatch.setattr(
            connection, "origin_of", lambda _: ConnectionOrigin("::2", False, is_encrypted)
        )
        assert [await at.status("GET", OBJECT, who) for who in (login, ADMIN)] == statuses


@pytest.mark.parametrize(
    ("logins", "statuses", "counts"),
    [("off", [404, 403, 401, 401], [2, 1]), ("trial", [404] * 4, [3, 1])],
)
async def test_optional_authentication_checks_the_credentials_that_are_sent(
    logins, statuses, counts, caplog
):
    async with front_end(logins) as at:
        nobody = await at.user()
        sent = ({}, nobody, basic("app", "wrong"), {"Authorization": "Bearer x"})
        assert [await at.status("GET", OBJECT, login) for login in sent] == statuses
        stats = json.loads((await at.client.ask("GET", "/stats", ADMIN)).body)
        assert [stats["logins_refused_total"], stats["permissions_denied_total"]] == counts
        assert ("would be rejected" in caplog.text) == (logins == "trial")
        assert [await at.status("PUT", "/admin/users/x", who) for who in ({}, nobody)] == [401, 403]


async def test_password_is_hashed_once_and_invalid_after_change(quick_scrypt):
    async with front_end() as at:
        old = await at.user((Permission.GET,), name="app", password="with:a colon")
        statuses = await asyncio.gather(*(at.status("GET", OBJECT, old) for _ in range(20)))
        assert (statuses, len(quick_scrypt)) == ([404] * 20, 1)
        await at.change("POST", "app", password="the next one")
        assert await at.status("GET", OBJECT, old) == 401
        await at.change("DELETE", "app")
        assert await at.status("GET", OBJECT, basic("app", "the next one")) == 401


async def test_password_guesses_are_throttled_without_locking_out_active_user(quick_scrypt):
    async with front_end() as at:
        working = await at.user((Permission.GET,), name="app", password="a chosen one")
        assert await at.status("GET", OBJECT, working) == 404
        await at.user(name="idle", password="another one")
        quick_scrypt.clear()
        for name in ("app", "idle", "unknown"):
            statuses = [await at.status("GET", OBJECT, basic(name, n)) for n in range(8)]
            assert statuses == [401] * 5 + [429] * 3
        assert len(quick_scrypt) == 5
        assert await at.status("GET", OBJECT, working) == 404


async def test_old_password_attempts_do_not_lock_out_new_password(quick_scrypt):
    async with front_end() as at:
        old = await at.user((Permission.GET,), name="app", password="the old password")
        await at.change("POST", "app", password="the new password")
        quick_scrypt.clear()
        pool = await asyncio.gather(*(at.status("GET", OBJECT, old) for _ in range(8)))
        later = [await at.status("GET", OBJECT, old) for _ in range(8)]
        assert (pool + later, len(quick_scrypt)) == ([401] * 16, 1)
        assert await at.status("GET", OBJECT, basic("app", "the new password")) == 404


@pytest.mark.parametrize("ahead", [None, generate_password(bytes(range(200, 232)))])
async def test_guesses_do_not_lock_out_a_generated_password(ahead):
    async with front_end() as at:
        login = await at.user((Permission.GET,), name="app", password=ahead)
        assert [await at.status("GET", OBJECT, basic("app", n)) for n in range(6)][-1] == 429
        assert await at.status("GET", OBJECT, login) == 404


async def test_forwarded_headers_and_stored_hash_do_not_authenticate():
    async with front_end() as at:
        password = (await at.change("PUT", "app"))["password"]
        stored = b"app:" + hash_generated_password(password.encode())
        for login in (
            {"X-Forwarded-For": "127.0.0.1", "X-Forwarded-User": "local-admin"},
            basic("local-admin", ""),
            {"Authorization": f"Basic {base64.b64encode(stored).decode()}"},
        ):
            assert await at.status("GET", "/admin/me", login) == 401
        assert await at.status("GET", "/admin/me", basic("app", password)) == 200


async def test_realistic_requests_use_batched_path():
    """The project's client with its timeouts, a login with a rate limit, TTLs and request ids."""
    async with front_end() as at:
        grants = (Permission.GET,), (Permission.PUT,)
        login = await at.user(*grants, name="app", password="a long password", requests_per_s=999)
        url = f"http://127.0.0.1:{at.server.port}"
        async with Client([url], user="app", password="a long password") as client:
            bucket = client.bucket("b")
            await bucket.put("k", b"one", ttl_s=60)
            assert (await bucket.get("k")).value.body == b"one"
        assert await at.status("GET", OBJECT, {**login, "X-Request-Id": "of a proxy"}) == 200
        assert at.node.coordinator.batcher.tasks_started == 0


async def test_rate_limited_user_gets_429_without_affecting_others():
    async with front_end() as at:
        greedy = await at.user((Permission.GET,), requests_per_s=1)
        other = await at.user((Permission.GET,))
        answers = [await at.client.ask("GET", OBJECT, greedy) for _ in range(20)]
        assert answers[0].status == 404
        assert {
            response.headers["retry-after"] for response in answers if response.status == 429
        } == {"1"}
        assert await at.status("GET", OBJECT, other) == 404


@pytest.mark.slow
async def test_secrets_are_never_logged_or_listed(caplog):
    caplog.set_level(logging.DEBUG)
    async with front_end() as at:
        login = await at.user((Permission.GET,), name="app", password="secret-one")
        generated = (await at.change("PUT", "other"))["password"]
        for wrong in (basic("app", "secret-two"), basic("secret-three", "app")):
            assert await at.status("GET", OBJECT, wrong) == 401
        assert await at.status("GET", OBJECT, login) == 404
        listed = await at.client.ask("GET", "/admin/users", ADMIN)
    output = f"{listed.body}{[vars(record) for record in caplog.records]}"
    assert "secret-" not in output
    assert generated not in output
