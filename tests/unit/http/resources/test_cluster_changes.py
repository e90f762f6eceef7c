"""`/admin/cluster`: plans, their commits, and bodies that are refused."""

import json

import pytest

from tests.support.http_client import talking
from tests.unit.http.nodes import add_members, running


async def post(talk, what, body=b""):
    return await talk.ask(
        "POST", f"/admin/cluster/{what}", {"Content-Type": "application/json"}, body
    )


async def status(talk):
    return json.loads((await talk.get("/admin/cluster")).body)


async def planned(talk, **changes):
    """The body that commits these changes."""
    preview = json.loads((await post(talk, "plans", json.dumps(changes).encode())).body)
    return json.dumps({"plan": preview["plan"]}).encode()


async def test_a_plan_changes_nothing_until_it_is_committed_and_then_outdates_others(talk):
    before = await status(talk)
    heavy, zoned = await planned(talk, weight={"n1": 2}), await planned(talk, zone={"n1": "a"})
    assert (await status(talk))["epoch"] == before["epoch"]
    assert [(await post(talk, "commit", plan)).status for plan in (heavy, zoned)] == [200, 400]
    [member] = (await status(talk))["nodes"]
    assert (member["weight"], member["zone"], member["copies_now"]) == (2, "", 8)


@pytest.mark.parametrize("what", ["plans", "commit"])
async def test_a_bad_body_is_refused_briefly_and_changes_nothing(node, talk, what):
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
        told = await post(talk, what, body)
        assert (told.status, len(told.body) < 300) == (400, True), body[:40]
    assert node.ring is before


async def test_there_is_nothing_to_give_up_while_nothing_moves(talk):
    assert (await post(talk, "abort")).status == 400


async def test_without_a_majority_there_is_a_status_but_no_plan(node, talk):
    add_members(node, n2=(0,), n3=(3,))
    assert (await status(talk))["majority"] == {"needed": 2, "reached": 1}
    assert (await post(talk, "plans", b"{}")).status == 400


async def test_a_node_without_a_cluster_is_not_ready():
    async with running(joins=False) as node, talking(node) as talk:
        told = await talk.get("/admin/cluster"), await post(talk, "plans", b"{}")
    assert [answer.status for answer in told] == [503, 503]
