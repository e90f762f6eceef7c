"""A bucket without an explicit policy keeps every write (`core/objects/overwrites.py`)."""

import json

import pytest

BUCKET = "/buckets/b"
K = f"{BUCKET}/keys/k"
JSON = {"Content-Type": "application/json"}


async def shown(client):
    values = json.loads((await client.get(f"{K}/versions")).body)["values"]
    return sorted(value.get("value", "deleted") for value in values)


async def context_of(client):
    headers = (await client.get(K)).headers
    return headers.get("x-riak-vclock") or headers["x-dynamo-context"]


async def properties_of(client):
    return json.loads((await client.get(f"{BUCKET}/props")).body)["props"]


async def set_properties(client, properties):
    body = json.dumps({"props": properties}).encode()
    response = await client.ask("PUT", f"{BUCKET}/props", JSON, body)
    assert response.status == 204
    return response.headers.get("x-dynamo-warning", "")


async def make_conflict(client, **headers):
    context = await context_of(client)
    for body in (b"a", b"b"):
        await client.put(K, body, X_Riak_Vclock=context, **headers)


@pytest.mark.parametrize("type_bytes", [10, 40, 255, 256, 20_000])
@pytest.mark.parametrize("exists", [False, True])
async def test_writes_with_the_same_context_are_siblings_until_an_overwrite(
    client, exists, type_bytes
):
    content_type = "text/".ljust(type_bytes, "x")
    if exists:
        await client.put(K, b"old", Content_Type=content_type)
    await make_conflict(client, Content_Type=content_type)
    assert await shown(client) == ["a", "b"]
    await client.put(K, b"c", Content_Type=content_type)
    assert await shown(client) == ["c"]


async def test_missing_key_has_its_context_outside_the_riak_header(client):
    response = await client.get(K)
    assert (response.status, "x-riak-vclock" in response.headers) == (404, False)
    context = response.headers["x-dynamo-context"]
    bulk = await client.ask("POST", f"{BUCKET}/bulk/get", JSON, b'{"keys":["k"]}')
    assert json.loads(bulk.body)["results"][0]["context"] == context
    assert json.loads((await client.get(f"{K}/versions")).body)["context"] == context
    assert "x-dynamo-context" in (await client.get("/types/multi/buckets/b/keys/k")).headers


async def test_delete_removes_only_what_its_context_covers(client):
    nothing = await context_of(client)
    await client.put(K, b"seen")
    outdated = await context_of(client)
    await client.put(K, b"unseen", X_Riak_Vclock=outdated)
    await client.ask("DELETE", K, {"X-Riak-Vclock": nothing})
    assert await shown(client) == ["unseen"]
    await client.ask("DELETE", K, {"X-Riak-Vclock": outdated})
    assert await shown(client) == ["deleted", "unseen"]
    await client.ask("DELETE", K)
    assert await shown(client) == []


async def test_if_match_any_replaces_unseen_values_only_without_a_context(client):
    nothing = await context_of(client)
    await client.put(K, b"a")
    await client.put(K, b"b", If_Match="*", X_Riak_Vclock=nothing)
    assert await shown(client) == ["a", "b"]
    await client.put(K, b"c", If_Match="*")
    assert await shown(client) == ["c"]


async def test_context_of_another_key_replaces_nothing(client):
    await client.put(K, b"a")
    other = await client.put(f"{BUCKET}/keys/other?returnbody=true")
    assert (await client.put(K, b"b", X_Riak_Vclock=other.headers["x-riak-vclock"])).status == 400
    assert await shown(client) == ["a"]


@pytest.mark.parametrize(
    ("given", "policy", "values"),
    [
        ({"pw": 1}, "causal", ["a", "b"]),
        ({"last_write_wins": False}, "causal", ["a", "b"]),
        ({"allow_mult": True}, "siblings", ["a", "b"]),
        ({"allow_mult": False}, "latest", ["b"]),
        ({"last_write_wins": True}, "last_write_wins", ["b"]),
    ],
)
async def test_explicit_policies_keep_their_meaning(client, given, policy, values):
    assert not await set_properties(client, given)
    assert (await properties_of(client))["conflict_policy"] == policy
    await client.put(K, b"old")
    await make_conflict(client)
    assert await shown(client) == values


async def test_properties_that_are_sent_back_keep_the_default(client):
    before = await properties_of(client)
    assert (before["allow_mult"], before["conflict_policy"]) == (False, "causal")
    assert not await set_properties(client, before)
    assert await properties_of(client) == before


async def test_reset_does_not_hide_siblings(client):
    await set_properties(client, {"allow_mult": True})
    await client.put(K, b"a")
    await client.put(K, b"b")
    await client.ask("DELETE", f"{BUCKET}/props")
    assert await shown(client) == ["a", "b"]


@pytest.mark.parametrize("given", [{"allow_mult": False}, {"last_write_wins": True}])
async def test_policy_that_hides_siblings_is_reported_and_can_be_undone(client, given):
    await make_conflict(client)
    assert (await set_properties(client, given)).startswith("hidden-siblings:")
    await client.ask("DELETE", f"{BUCKET}/props")
    assert await shown(client) == ["a", "b"]


@pytest.mark.parametrize("allow_mult", [False, True])
async def test_null_undoes_allow_mult_on_the_default_type(client, allow_mult):
    async def update_default(properties):
        body = json.dumps({"props": properties}).encode()
        assert (await client.ask("PUT", "/types/default/props", JSON, body)).status == 204
        return await properties_of(client)

    changed = await update_default({"allow_mult": allow_mult, "notfound_ok": False})
    assert changed["conflict_policy"] != "causal"
    undone = await update_default({"allow_mult": None})
    assert (undone["conflict_policy"], undone["notfound_ok"]) == ("causal", False)
    assert undone["allow_mult"] is False
    await make_conflict(client)
    assert await shown(client) == ["a", "b"]
    assert await update_default({"allow_mult": allow_mult}) == changed
