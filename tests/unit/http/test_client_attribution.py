"""The Traffic report and the log attribute HTTP requests to their clients."""

import json
import logging

import pytest

from dynamo.core.users.permissions import Permission
from dynamo.node.reports import request_log
from dynamo.node.requests import observers
from tests.support.http_client import PLAIN
from tests.unit.http.authenticated import ADMIN, basic, front_end

OBJECT = "/buckets/b/keys/k"
ALICE = {"kind": "user", "name": "alice"}


async def traffic(at):
    return json.loads((await at.client.ask("GET", "/admin/traffic", ADMIN)).body)


@pytest.mark.parametrize("headers", [{}, {"X-Request-Id": "1"}, {"If-None-Match": "*"}])
async def test_single_large_write_is_reported_with_user_and_size(headers, monkeypatch, caplog):
    monkeypatch.setattr(observers, "SLOW_S", 0)
    monkeypatch.setattr(request_log, "ANONYMOUS_PER_S_MAX", 2)  # a conditional write reads first
    caplog.set_level(logging.INFO)
    async with front_end() as at:
        login = await at.user((Permission.PUT,), (Permission.GET,), name="alice")
        await at.client.ask("PUT", OBJECT, PLAIN | login | headers, b"x" * 20_000)
        (value,) = (await traffic(at))["large_values"]
    assert (value["client"], value["size_bytes"]) == (ALICE, pytest.approx(20_000, abs=100))
    *_, line = [record for record in caplog.records if record.message == "slow request"]
    assert (line.user, line.size_bytes) == ("alice", value["size_bytes"])


async def test_users_of_one_connection_are_told_apart():
    async with front_end() as at:
        for name in ("alice", "bob"):
            login = await at.user((Permission.GET,), name=name)
            for _ in range(32):
                await at.client.ask("GET", OBJECT, login)
        await at.client.ask("DELETE", OBJECT, login)
        await at.client.ask("GET", OBJECT, basic("alice", "incorrect"))
        report = await traffic(at)
    assert {client["name"] for client in report["clients"]} == {"alice", "bob"}
    failures = {failure["code"]: failure["client"]["name"] for failure in report["failures"]}
    assert failures == {"permission-denied": "bob", "unauthenticated": "127.0.0.1"}


async def test_siblings_are_reported_without_reads():
    async with front_end(logins="off") as at:
        properties = b'{"props": {"allow_mult": true}}'
        headers = {"Content-Type": "application/json"}
        await at.client.ask("PUT", "/buckets/b/props", headers, properties)
        for number in range(102):
            await at.client.ask("PUT", OBJECT, PLAIN, b"%d" % number)
        report = await traffic(at)
    assert [(key["key"], key["siblings"]) for key in report["siblings"]] == [("k", 100)]
    failures = [(row["code"], row["count"]) for row in report["failures"]]
    assert failures == [("too-many-siblings", 2)]


async def test_grant_on_one_bucket_does_not_reveal_traffic():
    async with front_end() as at:
        login = await at.user((Permission.OBSERVE,), (Permission.LIST_KEYS, "default", "b"))
        assert await at.status("GET", "/admin/traffic", login) == 403


@pytest.mark.parametrize("scope", [(), ("default", "b")])
async def test_rights_predict_access_to_traffic(scope):
    async with front_end() as at:
        login = await at.user((Permission.OBSERVE,), (Permission.LIST_KEYS, *scope))
        rights = json.loads((await at.client.ask("GET", "/admin/me", login)).body)
        is_allowed = await at.status("GET", "/admin/traffic", login) == 200
        assert rights["may_list_all_keys"] == is_allowed == (not scope)
