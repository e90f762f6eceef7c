"""Access control for the names in the hidden writes report."""

import json

import pytest

from tests.unit.http.authenticated import front_end

PATH = "/buckets/b/keys/secret%FF"


@pytest.mark.parametrize(
    ("grants", "shown"),
    [
        ([], []),
        ([("riak_kv.list_keys", "default", "other")], []),
        ([("riak_kv.list_buckets",)], [("b", None, 1)]),
        ([("riak_kv.list_keys", "default", "b")], [("b", "secret\udcff", 1)]),
        ([("riak_kv.list_keys",)], [("b", "secret\udcff", 1)]),
    ],
)
async def test_names_require_a_grant_to_list_them(grants, shown):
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
    report = json.loads(response.body)
    assert [(one["bucket"], one["key"], one["writes"]) for one in report["buckets"]] == shown
    assert report["withheld_writes"] == 1 - len(shown)
    assert ("'b'" in report["sentence"]) == bool(shown)
    assert (b"secret" in response.body) == any(key for _, key, _ in shown)
    assert json.loads(health.body)["nodes"][0]["vitals"]["hidden_writes"] == 1
    assert b"secret" not in health.body
