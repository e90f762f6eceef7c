"""Data types over HTTP, at one node. Riak's recorded answers are in `tests/conformance/`."""

import json
import sys
from contextlib import asynccontextmanager

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.join import content_of, decoded_siblings_of
from dynamo.core.datatypes.updates import MEMBERS_MAX, UpdateContext, state_after_update
from dynamo.core.datatypes.versions import DEPTH_MAX
from dynamo.core.ids import Bucket
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest
from dynamo.http.datatype_json import parse_update
from tests.support.entries import as_in_earlier_releases
from tests.support.http_client import serving_client
from tests.unit.http.nodes import running

JSON = {"Content-Type": "application/json"}
KINDS = "counter", "set", "map", "hll", "gset"


class Typed:
    """The key `k` of the bucket `b` in each type."""

    def __init__(self, client):
        self.client = client

    async def post(self, kind, document, query="", **headers):
        body = document if isinstance(document, bytes) else json.dumps(document).encode()
        path = f"/types/{kind}/buckets/b/datatypes/k?{query}"
        return await self.client.ask("POST", path, {**JSON, **headers}, body)

    async def get(self, kind, query=""):
        return await self.client.get(f"/types/{kind}/buckets/b/datatypes/k?{query}")

    async def read(self, kind):
        return json.loads((await self.get(kind)).body)


@asynccontextmanager
async def typed():
    async with running() as node, serving_client(node) as client:
        for kind in KINDS:
            created = json.dumps({"props": {"datatype": kind}}).encode()
            await client.ask("PUT", f"/admin/bucket-types/{kind}", body=created)
            await client.ask("POST", f"/admin/bucket-types/{kind}/activate", body=b"")
        yield Typed(client)


def nested(depth):
    return {"update": {"m_map": nested(depth - 1)} if depth else {"n_counter": 1}}


@pytest.mark.parametrize(
    ("kind", "document"),
    [
        *(
            ("counter", document)
            for document in (1.5, True, "1", 2**63, {"increment": 1, "decrement": 1})
        ),
        *(
            ("set", document)
            for document in (5, {"add": ["a"]}, {"add_all": "a"}, {"add": "\ud800"})
        ),
        ("set", {"add": "a", "context": "bm8="}),
        ("set", {"add_all": ["a"] * (2 * MEMBERS_MAX + 1)}),
        ("set", b'{"add": "a", "add": "b"}'),
        ("set", b"[" * 100_000),
        ("set", b"\xff"),
        ("gset", {"remove": "a"}),
        ("hll", {"remove_all": ["a"]}),
        *(("map", {"update": {name: 1}}) for name in ("n", "_counter", "n_gset", "f_flag")),
        ("map", {"update": {"m_map": {"context": ""}}}),
        ("map", {"remove": "nameless"}),
        ("map", nested(DEPTH_MAX)),
    ],
    ids=lambda document: repr(document)[:30],
)
def test_invalid_operation_is_rejected(kind, document):
    body = document if isinstance(document, bytes) else json.dumps(document).encode()
    with pytest.raises(BadRequest):
        parse_update(body, Kind(kind), 14)


def test_json_near_recursion_limit_is_rejected():
    for depth in range(sys.getrecursionlimit() - 200, sys.getrecursionlimit()):
        with pytest.raises(BadRequest):
            parse_update(b"[" * depth + b"]" * depth, Kind.COUNTER, 14)


_WORDS = "add add_all remove remove_all update increment assign enable disable context"
_NAMES = st.sampled_from([*_WORDS.split(), "n_counter", "s_set", "r_register", "f_flag", "m_map"])
_DOCUMENTS = st.recursive(
    _NAMES | st.integers(-2, 2) | st.none(),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(_NAMES, inner, max_size=2),
    max_leaves=6,
)


@given(kind=st.sampled_from(KINDS), document=_DOCUMENTS)
def test_arbitrary_json_is_rejected_or_yields_bucket_datatype(kind, document):
    try:
        update = parse_update(json.dumps(document).encode(), Kind(kind), 4)
    except BadRequest:
        return
    state = state_after_update(EMPTY, b"a" * 8, 0, update, UpdateContext(0, 0, 0, 3), 2**20).state
    assert content_of(decoded_siblings_of(state), 0).kind == kind


async def test_emptied_map_fields_remain_and_removed_fields_reset():
    async with typed() as keys:
        first = {"s_set": {"add": "é"}, "f_flag": "enable", "n_counter": 5, "m_map": nested(0)}
        await keys.post("map", {"update": first})
        second = {
            "s_set": {"remove": "é"},
            "f_flag": "disable",
            "n_counter": "decrement",
            "m_map": {"remove": "n_counter"},
        }
        response = await keys.post(
            "map", {"remove": "n_counter", "update": second}, "returnbody=true"
        )
        value = {"f_flag": False, "m_map": {}, "n_counter": -1, "s_set": []}
        assert json.loads(response.body) == await keys.read("map")
        assert json.loads((await keys.get("map", "include_context=false")).body) == {
            "type": "map",
            "value": value,
        }
        assert (await keys.post("map", nested(DEPTH_MAX - 1))).status == 204


async def test_rejected_update_has_no_effect():
    async with typed() as keys:
        await keys.post("set", {"add": "a"})
        await keys.post("counter", 2**63 - 1)
        too_many = {"add_all": [str(number) for number in range(MEMBERS_MAX)]}
        answers = [
            await keys.post("set", {"add": "b", "remove": "missing"}),
            await keys.post("set", too_many),
            await keys.post("set", {"add": "b"}, "ttl_s=-1"),
            await keys.post("set", {"add": "b"}, **{"Content-Type": "text/plain"}),
            await keys.post("counter", 1),
        ]
        assert [response.status for response in answers] == [412, 400, 400, 406, 400]
        assert (await keys.read("set"))["value"] == ["a"]
        assert (await keys.read("counter"))["value"] == 2**63 - 1


async def test_ttl_survives_updates_and_is_changed_by_touch():
    async def left_s():
        return float((await keys.get("counter")).headers.get("x-dynamo-ttl", "inf"))

    async with typed() as keys:
        response = await keys.post("counter", 1, "ttl_s=100")
        assert 90 < float(response.headers["x-dynamo-ttl"]) <= 100
        await keys.post("counter", 1)
        assert 90 < await left_s() <= 100
        await keys.client.ask("POST", "/types/counter/buckets/b/keys/k/touch?ttl_s=500", body=b"")
        assert 490 < await left_s() <= 500
        await keys.post("counter", 1, "ttl_s=0")
        assert (await left_s(), (await keys.read("counter"))["value"]) == (float("inf"), 3)


async def test_bucket_without_siblings_rejects_updates():
    """There a delete would drop, and a read would hide, an add that the delete has not seen."""
    stored = {"allow_mult": True, "last_write_wins": True, "dvv_enabled": False}
    async with running() as node, serving_client(node) as client:
        await node.bucket_types.create(b"set", {"datatype": "set"})
        await node.bucket_types.activate(b"set")
        for bucket_type in (b"set", b"default"):  # as an earlier release would have stored them
            await node.bucket_properties.change(Bucket(bucket_type, b"b"), stored)
        keys = Typed(client)
        assert (await keys.post("set", {"add": "a"})).status == 400
        assert (await keys.client.ask("POST", "/buckets/b/counters/k", body=b"1")).status == 400


async def test_datatype_is_readable_as_object_and_never_overwrites_one():
    path = "/types/set/buckets/b/keys/k"
    async with typed() as keys:
        with as_in_earlier_releases():
            await keys.client.put(path, b"plain", Content_Type="application/riak_set")
        assert (await keys.post("set", {"add": "a"})).status == 400
        assert (await keys.client.get(path)).body == b"plain"
        await keys.client.ask("DELETE", path)
        response = await keys.post("set", {"add": "a"}, **{"X-Dynamo-Session": "new"})
        assert (response.status, "x-dynamo-session" in response.headers) == (204, True)
        response = await keys.client.get(path)
        assert (response.headers["content-type"], response.body) == (
            "application/riak_set",
            b'["a"]',
        )
        with as_in_earlier_releases():
            await keys.client.put(path, b"beside it")
        assert (await keys.client.get(path)).status == 300
        assert (await keys.read("set"))["value"] == ["a"]


async def test_legacy_counter_requires_allow_mult_and_integer():
    async with running() as node, serving_client(node) as client:
        path = "/buckets/b/counters/k?returnvalue=true"
        assert (await client.ask("POST", path, body=b"1")).status == 409
        await client.ask("PUT", "/buckets/b/props", JSON, b'{"props":{"allow_mult":true}}')
        bodies = b"+7\n", b"", b"x", b"9" * 30, b"-2"
        answers = [await client.ask("POST", path, body=body) for body in bodies]
        assert [response.status for response in answers] == [200, 400, 400, 400, 200]
        assert answers[-1].body == b"5"


async def test_delete_of_plain_object_keeps_concurrent_write():
    async with running() as node, serving_client(node) as client:
        path = "/buckets/b/keys/k"
        await client.ask("PUT", "/buckets/b/props", JSON, b'{"props":{"allow_mult":true}}')
        await client.put(path)
        seen = (await client.get(path)).headers["x-riak-vclock"]
        await client.put(path, b"concurrent")
        await client.ask("DELETE", path, {"X-Riak-Vclock": seen})
        assert (await client.get(path)).status == 300
        await client.ask("PUT", "/buckets/b/props", JSON, b'{"props":{"allow_mult":false}}')
        assert (await client.get(path)).body == b"concurrent"
        await client.ask("DELETE", path)
        assert (await client.get(path)).status == 404


def test_long_field_name_counts_toward_size_limit_for_each_nested_update():
    def below_a_long_name(count):
        fields = {f"{number}_counter": 1 for number in range(count)}
        document = {"update": {"a" * 100_000 + "_map": {"update": fields}}}
        return parse_update(json.dumps(document).encode(), Kind.MAP, 14)

    assert len(below_a_long_name(100).operations) == 100
    with pytest.raises(BadRequest, match="paths"):
        below_a_long_name(1000)


@pytest.mark.parametrize(
    ("kind", "addition", "empty"),
    [("set", {"add": "a_counter"}, []), ("map", {"update": {"a_counter": 1}}, {})],
)
async def test_retried_removal_does_not_recreate_a_deleted_key(kind, addition, empty):
    async with typed() as keys:
        await keys.post(kind, addition)
        removal = {"remove": "a_counter", "context": (await keys.read(kind))["context"]}
        await keys.post(kind, removal)
        assert (await keys.read(kind))["value"] == empty
        await keys.client.ask("DELETE", f"/types/{kind}/buckets/b/keys/k")
        assert (await keys.post(kind, removal)).status == 204
        response = await keys.post(kind, removal, "returnbody=true&ttl_s=60")
        assert json.loads(response.body)["value"] == empty
        assert (await keys.get(kind)).status == 404


async def test_put_keeps_the_tombstone_of_an_untyped_counter():
    async with running() as node, serving_client(node) as client:
        await client.ask("PUT", "/buckets/b/props", JSON, b'{"props":{"allow_mult":true}}')
        await client.ask("POST", "/buckets/b/counters/k", body=b"5")
        path = "/buckets/b/keys/k"
        context = (await client.get(path)).headers["x-riak-vclock"]
        await client.ask("DELETE", path, {"X-Riak-Vclock": context})
        await client.put(path)
        assert b"X-Riak-Deleted" in (await client.get(path, Accept="multipart/mixed")).body


async def test_field_replaces_other_types_only_with_plain_names():
    async with typed() as keys:
        await keys.post("map", {"update": {"a_counter": 1}}, "ttl_s=60")
        await keys.post("map", {"update": {"a_flag": "enable"}})
        assert (await keys.read("map"))["value"] == {"a_counter": 1, "a_flag": True}
        both = {"a_register": "x", "a_set": {}}
        response = await keys.post("map", {"update": both}, "plain_names=true")
        assert (response.status, response.headers.get("x-dynamo-warning")) == (204, None)
        assert (await keys.read("map"))["value"] == {"a_register": "x", "a_set": []}
        assert (await keys.get("map")).headers["x-dynamo-ttl"]


async def test_plain_names_do_not_lower_the_number_of_fields_in_an_update():
    async with typed() as keys:
        strict = b'{"props": {"sloppy_quorum": false}}'  # allows more than 10,000 fields
        assert (
            await keys.client.ask("PUT", "/types/map/buckets/b/props", JSON, strict)
        ).status == 204
        for fields, count in (
            ({f"{number}_counter": 1 for number in range(9_000)}, 9_000),
            ({f"{number}_counter": 1 for number in range(9_000, 11_000)}, 11_000),
            ({f"{number}_register": "x" for number in range(10_990, 19_000)}, 19_000),
        ):
            response = await keys.post("map", {"update": fields}, "plain_names=true&timeout=60000")
            assert response.status == 204, response.text
            assert json.loads((await keys.get("map", "max_results=1")).body)["count"] == count
