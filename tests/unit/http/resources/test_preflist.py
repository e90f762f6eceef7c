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


async def entries(talk, path=PATH):
    """What a preference list says."""
    told = await talk.get(path)
    assert (told.status, told.headers["content-type"]) == (200, "application/json")
    return json.loads(told.body)["preflist"]


async def change(talk, properties):
    body = json.dumps({"props": properties}).encode()
    told = await talk.ask("PUT", "/buckets/b/props", {"Content-Type": "application/json"}, body)
    assert told.status == 204


async def test_a_primary_is_listed_with_the_partition_of_the_key(node, talk, preferred):
    partition = node.ring.partition_of(ENCODED)
    listed = [{"partition": partition, "node": preferred[0], "primary": True}]
    assert await entries(talk) == listed
    assert await entries(talk, "/types/default/buckets/b/keys/k1/preflist") == listed
    head = await talk.ask("HEAD", PATH)
    assert (head.status, head.body) == (200, b"")


async def test_who_stands_in_for_a_primary_that_is_down_is_none(talk, preferred):
    await change(talk, {"n_val": 3})
    first, _, third, stand_in, _ = preferred
    listed = {entry["node"]: entry["primary"] for entry in await entries(talk)}
    assert listed == {first: True, third: True, stand_in: False}
    await change(talk, {"sloppy_quorum": False})
    assert [entry["node"] for entry in await entries(talk)] == [first, third]


async def test_an_unknown_type_and_another_form_are_refused(talk):
    unknown = await talk.get("/types/none/buckets/b/keys/k/preflist")
    refused = await talk.get(PATH, Accept="text/html")
    put = await talk.put(PATH)
    assert (unknown.status, unknown.text) == (404, "Unknown bucket type: none")
    assert refused.status == 406
    assert (put.status, put.headers["allow"]) == (405, "HEAD, GET")
