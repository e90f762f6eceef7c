"""The client reports mistakes that the server would accept silently."""

import json
import pickle

import pytest

from dynamo import DELETE, JSON, BulkError, Client, Codec, Put, SyncClient, Write
from dynamo.errors import BadRequest
from tests.unit.client.scripted import CONTEXT, STORED, node, refusing_url, says, shows

CHANGES = [
    lambda client, given, **how: client.bucket("b").set_properties(given, **how),
    lambda client, given, **how: client.create_bucket_type("t", given, **how),
    lambda client, given, **how: client.update_bucket_type("t", given, **how),
]


def has(**properties):
    return says(200, json.dumps({"props": properties}).encode())


def first(values):
    return values[0]


@pytest.mark.parametrize("change", CHANGES)
async def test_allow_unknown_is_passed_to_the_node(change):
    async with node(STORED) as one, Client([one.url]) as client:
        await change(client, {"team": "shop"})
        await change(client, {"team": "shop"}, allow_unknown=True)
    assert [request.query.get("allow_unknown") for request in one.requests] == [None, "true"]


@pytest.mark.parametrize("change", CHANGES)
async def test_properties_are_accepted_with_or_without_the_props_wrapper(change):
    async with node(STORED) as one, Client([one.url]) as client:
        await change(client, {"n_val": 2})
        await change(client, {"props": {"n_val": 2}})
        for wrong in ({"props": {"n_val": 2}, "r": 1}, {"n_val": {2}}, "n_val=2", None):
            with pytest.raises(BadRequest):
                await change(client, wrong)
    assert [*map(json.loads, one.bodies)] == [{"props": {"n_val": 2}}] * 2


@pytest.mark.parametrize("change", CHANGES)
async def test_each_property_without_effect_warns_once(change):
    texts = ["ignored-property: linkfun has no effect (a; b)", "ignored-property: backend has none"]
    async with (
        node(says(204, X_Dynamo_Warning="; ".join(texts))) as one,
        Client([one.url]) as client,
    ):
        with pytest.warns(UserWarning, match="ignored-property") as warned:
            await change(client, {"linkfun": "f", "backend": "x"})
    assert [(str(each.message), each.filename) for each in warned] == [
        (text, __file__) for text in texts
    ]


async def test_server_warnings_are_issued_for_requests_without_a_key():
    async with node(says(200, b"{}", X_Dynamo_Warning="a-b: c")) as one, Client(one.url) as client:
        with pytest.warns(UserWarning, match="a-b: c") as warned:
            await client.stats()
    assert warned[0].filename == __file__


async def test_misspelled_parameter_raises_with_suggestion():
    async with Client([refusing_url()]) as client:
        with pytest.raises(TypeError, match=r"'timeout'.*timeout_s\?"):
            await client.bucket("b").get("k", timeout=1)
        with pytest.raises(TypeError, match="'w'"):
            await client.bucket("b").get("k", w=1)


async def test_parameter_values_are_escaped_and_validated():
    async with node(shows()) as one, Client([one.url]) as client:
        await client.bucket("b").get("k", sloppy_quorum=0, r="1&pr=2")
        with pytest.raises(BadRequest, match="sloppy_quorum"):
            await client.bucket("b").get("k", sloppy_quorum="flase")
        with pytest.raises(BadRequest):
            await client.bucket("b").get("k", timeout_s="1")
    query = one.requests[0].query
    assert (query["sloppy_quorum"], query["r"], query.get("pr")) == ("false", "1&pr=2", None)


@pytest.mark.parametrize(
    "properties", [has(allow_mult=False), has(allow_mult=True, last_write_wins=True)]
)
async def test_write_that_relies_on_an_unused_resolver_is_rejected(properties):
    async with node(properties) as one, Client([one.url]) as client:
        bucket = client.bucket("b", resolve=first)
        with pytest.raises(BadRequest, match=r"resolver.*(allow_mult=false|last_write_wins)"):
            await bucket.put("k", b"", context=CONTEXT)
        with pytest.raises(BulkError, match="resolver"):
            await bucket.put_many([Put("k", b"", CONTEXT)])
    assert {request.method for request in one.requests} == {"GET"}


async def test_failed_bucket_check_is_retried_without_blocking_write():
    script = says(503), STORED, has(allow_mult=True), STORED
    async with node(*script) as one, Client([one.url]) as client:
        for _ in range(3):
            await client.bucket("b", resolve=first).put("k", b"", context=CONTEXT)
    assert [request.method for request in one.requests] == ["GET", "POST", "GET", "POST", "POST"]


async def test_wrong_context_manager_suggests_other_client():
    with pytest.raises(TypeError, match="use SyncClient"), Client([refusing_url()]):
        pass
    with pytest.raises(TypeError, match="use Client"):
        async with SyncClient([refusing_url()]):
            pass


@pytest.mark.filterwarnings("error")
async def test_timeout_parameter_added_by_client_causes_no_warning():
    warning = "unknown-parameter: timeout has no effect (did you mean timeout_s?)"
    async with node(says(200, b"{}", X_Dynamo_Warning=warning)) as one, Client(one.url) as client:
        assert await client.wait_for_hints(1)


@pytest.mark.parametrize("codec", [JSON, Codec(pickle.dumps, pickle.loads)])
@pytest.mark.parametrize("result", [DELETE, Write("value", ttl_s=60)])
async def test_result_for_a_transaction_is_never_stored_as_a_value(codec, result):
    async with node(STORED) as one, Client([one.url]) as client:
        with pytest.raises(BadRequest, match="function of an update"):
            await client.bucket("b", codec=codec).put("k", result)
    assert not one.bodies
