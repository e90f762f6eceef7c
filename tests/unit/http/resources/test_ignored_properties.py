"""A bucket property takes effect or is refused, before anything is changed or created."""

import json

import pytest

from dynamo.core.ids import Bucket

BUCKET = "/buckets/b/props"
NEW_TYPE = "/admin/bucket-types/new"
PATHS = (BUCKET, "/riak/b", "/types/multi/props", "/types/multi/buckets/b/props", NEW_TYPE)
REDIS_PATHS = ("/types/redis/props", "/types/redis/buckets/0/props")
HOOKS = [{"mod": "validate_json", "fun": "validate"}]

NOWHERE = {
    "n_vla": 1,
    "owner": "me",
    "precommit": HOOKS,
    "postcommit": HOOKS,
    "search": True,
    "search_index": "people",
    "hll_precision": 8,
    "name": "other",
    "conflict_policy": "latest",
}
NOT_IN_REDIS = {"ttl_s": 2, "ttl_jitter": 0.1, "allow_mult": False, "rw": 1}
REFUSED = [
    *((path, {name: value}) for path in PATHS for name, value in NOWHERE.items()),
    *((path, {name: value}) for path in REDIS_PATHS for name, value in NOT_IN_REDIS.items()),
    (REDIS_PATHS[1], {"last_write_wins": True, "dvv_enabled": False}),
    (BUCKET, {"datatype": "set"}),
    (BUCKET, {"allow_mult": True, "last_write_wins": True}),
    (NEW_TYPE, {"allow_mult": True, "write_once": True}),
    (NEW_TYPE, {"last_write_wins": True, "dvv_enabled": False, "datatype": "set"}),
    (NEW_TYPE, {"compression": True, "datatype": "set"}),
]


async def put(client, path, properties, **others):
    body = json.dumps({"props": properties, **others}).encode()
    return await client.ask("PUT", path, {"Content-Type": "application/json"}, body)


@pytest.mark.parametrize(("path", "properties"), REFUSED)
async def test_property_without_effect_is_refused_and_nothing_changes(client, path, properties):
    before = await client.get(path)
    response = await put(client, path, {"r": 1, **properties})
    assert (response.status, response.headers["x-dynamo-error"]) == (400, "bad-request")
    assert next(iter(properties)) in response.text
    assert (await client.get(path)).body == before.body


@pytest.mark.parametrize("path", PATHS)
async def test_property_next_to_the_wrapper_is_refused(client, path):
    response = await put(client, path, {"r": 1}, w=1)
    assert (response.status, response.text.split()[0]) == (400, "w")


async def test_refusal_suggests_a_name_and_is_bounded(client):
    assert "did you mean n_val?" in (await put(client, BUCKET, {"n": 5})).text
    assert len((await put(client, BUCKET, dict.fromkeys(map(str, range(1000)), 1))).body) < 2000


@pytest.mark.parametrize("path", PATHS)
async def test_harmless_properties_are_accepted(client, path):
    given = {"precommit": [], "postcommit": [], "search": False, "x_team": "a", "big_vclock": 9}
    response = await put(client, path, given)
    assert response.status == 204
    assert response.headers["x-dynamo-warning"].startswith("ignored-property: big_vclock ")
    assert given.items() <= json.loads((await client.get(path)).body)["props"].items()


@pytest.mark.parametrize("path", PATHS)
async def test_allow_unknown_stores_any_name_but_no_hook(client, path):
    allowing = f"{path}?allow_unknown=true"
    assert (await put(client, allowing, {"precommit": HOOKS})).status == 400
    assert (await put(client, allowing, {"team": "a"})).status == 204
    assert json.loads((await client.get(path)).body)["props"]["team"] == "a"


@pytest.mark.parametrize("bucket", [Bucket(b"multi", b"b"), Bucket(b"redis", b"0")])
async def test_properties_stored_by_an_earlier_release_can_be_written_back(node, client, bucket):
    await node.bucket_properties.change(bucket, {"precommit": HOOKS, "team": "a", "ttl_s": 5})
    path = f"/types/{bucket.bucket_type.decode()}/buckets/{bucket.bucket.decode()}/props"
    shown = json.loads((await client.get(path)).body)["props"]
    assert (await put(client, path, {**shown, "r": 1, "claimant": "n2"})).status == 204
    assert (await put(client, path, {"team": "b", "precommit": [], "ttl_s": 0})).status == 204


async def test_writing_back_a_changed_policy_can_be_repeated(client):
    changed = {**json.loads((await client.get(BUCKET)).body)["props"], "allow_mult": True}
    assert [(await put(client, BUCKET, changed)).status for _ in range(2)] == [204, 204]
