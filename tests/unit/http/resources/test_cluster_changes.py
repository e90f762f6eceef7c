"""`/admin/cluster`: plans, their commits, and bodies that are refused."""

import json

import pytest

from tests.support.http_client import serving_client
from tests.unit.http.nodes import add_members, running


async def post(client, what, body=b""):
    return await client.ask(
        "POST", f"/admin/cluster/{what}", {"Content-Type": "application/json"}, body
    )


async def status(client):
    return json.loads((await client.get("/admin/cluster")).body)


async def planned(client, **changes):
    """The body that commits these changes."""
    preview = json.loads((await post(client, "plans", json.dumps(changes).encode())).body)
    return json.dumps({"plan": preview["plan"]}).encode()


async def test_plan_takes_effect_only_on_commit_and_invalidates_other_plans(client):
    before = await status(client)
    heavy, zoned = await planned(client, weight={"n1": 2}), await planned(client, zone={"n1": "a"})
    assert (await status(client))["epoch"] == before["epoch"]
    assert [(await post(client, "commit", plan)).status for plan in (heavy, zoned)] == [200, 400]
    [member] = (await status(client))["nodes"]
    assert (member["weight"], member["zone"], member["copies_now"]) == (2, "", 8)


@pytest.mark.parametrize("what", ["plans", "commit"])
async def test_invalid_body_is_rejected_without_effect(node, client, what):
    before, long = node.ring, b"9" * 5000
    for body in [
        b"",
        b"[]",
        b"null",
        b'{"leave":' + b"[" * 100_000,
        b'{"leave":"n1"}',
        b'{"leave":["n1"]}',
        b'{"leave":["\xff"]}',
        b'{"dead":[null]}',
        b'{"%s":[]}' % long,
        b'{"join":["%s"]}' % long,
        b'{"replace":{"%s":"n1"}}' % long,
        b'{"weight":{"n1":1.5}}',
        b'{"weight":{"n1":true}}',
        b'{"weight":{"n1":%s}}' % long,
        b'{"weight":{"n1":%s}}' % long[:4000],
        b'{"zone":{"n1":"\\ud800"}}',
        b'{"accept_loss":-1}',
        b'{"plan":1}',
        b'{"plan":""}',
        b'{"plan":"%s"}' % long,
    ]:
        response = await post(client, what, body)
        assert (response.status, len(response.body) < 300) == (400, True), body[:40]
    assert node.ring is before


async def test_abort_without_rebalance_returns_400(client):
    assert (await post(client, "abort")).status == 400


async def test_planning_requires_majority_but_status_does_not(node, client):
    add_members(node, n2=(0,), n3=(3,))
    assert (await status(client))["majority"] == {"needed": 2, "reached": 1}
    assert (await post(client, "plans", b"{}")).status == 400


async def test_cluster_routes_return_503_before_join():
    async with running(joins=False) as node, serving_client(node) as client:
        responses = await client.get("/admin/cluster"), await post(client, "plans", b"{}")
    assert [answer.status for answer in responses] == [503, 503]
