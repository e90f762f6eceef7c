"""Access control for the example key in the hidden writes report."""

import json

import pytest

from tests.unit.http.authenticated import front_end

PATH = "/buckets/b/keys/secret%FF"


@pytest.mark.parametrize(
    ("grants", "is_shown"),
    [
        ([], False),
        ([("riak_kv.list_keys", "default", "other")], False),
        ([("riak_kv.list_keys", "default", "b")], True),
        ([("riak_kv.list_keys",)], True),
    ],
)
async def test_example_key_requires_list_keys_grant(grants, is_shown):
    async with front_end() as opened:
        ask = opened.client.ask
        writer = await opened.user(("riak_kv.put",), ("riak_kv.get",), ("riak_core.set_bucket",))
        as_json = {**writer, "Content-Type": "application/json"}
        changed = await ask("PUT", "/buckets/b/props", as_json, b'{"props":{"allow_mult":false}}')
        assert changed.status == 204
        writer = {**writer, "Content-Type": "text/plain"}
        await ask("PUT", PATH, writer, b"first")
        context = (await ask("GET", PATH, writer, b"")).headers["x-riak-vclock"]
        for body in (b"hidden", b"shown"):
            await ask("PUT", PATH, {**writer, "X-Riak-Vclock": context}, body)
        assert (await ask("GET", "/admin/hidden-writes", writer, b"")).status == 403

        observer = await opened.user(("dynamo.observe",), *grants)
        response = await ask("GET", "/admin/hidden-writes", observer, b"")
        health = await ask("GET", "/admin/health", observer, b"")
    [bucket] = json.loads(response.body)["buckets"]
    assert (bucket["bucket"], bucket["writes"]) == ("b", 1)
    assert bucket["key"] == ("secret\udcff" if is_shown else None)
    assert (b"secret" in response.body) == is_shown
    assert json.loads(health.body)["nodes"][0]["vitals"]["hidden_writes"] == 1
    assert b"secret" not in health.body
