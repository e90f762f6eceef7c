import json

import pytest

from dynamo.core.ids import Key, encode_key
from tests.unit.http.nodes import add_members

PATH = "/buckets/b/keys/k1/preflist"
ENCODED = encode_key(Key(b"default", b"b", b"k1"))


@pytest.fixture
async def preferred(node, monkeypatch):
    """Who is asked for the key, best first, in a cluster of five; the second of them is down."""
    add_members(node, n2=(0,), n3=(2,), n4=(4,), n5=(5,))
    listed = node.ring.preference_list(node.ring.partition_of(ENCODED), 5).primaries
    monkeypatch.setattr(
        node.links.heartbeats, "peer_status", lambda peer: "down" if peer == listed[1] else "up"
    )
    return listed


async def entries(client, path=PATH):
    """What a preference list says."""
    response = await client.get(path)
    assert (response.status, response.headers["content-type"]) == (200, "application/json")
    return json.loads(response.body)["preflist"]


async def change(client, properties):
    body = json.dumps({"props": properties}).encode()
    response = await client.ask(
        "PUT", "/buckets/b/props", {"Content-Type": "application/json"}, body
    )
    assert response.status == 204


async def test_preflist_lists_primary_and_partition(node, client, preferred):
    partition = node.ring.partition_of(ENCODED)
    listed = [{"partition": partition, "node": preferred[0], "primary": True}]
    assert await entries(client) == listed
    assert await entries(client, "/types/default/buckets/b/keys/k1/preflist") == listed
    head = await client.ask("HEAD", PATH)
    assert (head.status, head.body) == (200, b"")


async def test_stand_in_is_not_marked_primary(client, preferred):
    await change(client, {"n_val": 3})
    first, _, third, stand_in, _ = preferred
    listed = {entry["node"]: entry["primary"] for entry in await entries(client)}
    assert listed == {first: True, third: True, stand_in: False}
    await change(client, {"sloppy_quorum": False})
    assert [entry["node"] for entry in await entries(client)] == [first, third]


async def test_preflist_rejects_unknown_type_accept_and_method(client):
    unknown = await client.get("/types/none/buckets/b/keys/k/preflist")
    refused = await client.get(PATH, Accept="text/html")
    put = await client.put(PATH)
    assert (unknown.status, unknown.text) == (404, "Unknown bucket type: none")
    assert refused.status == 406
    assert (put.status, put.headers["allow"]) == (405, "HEAD, GET")
