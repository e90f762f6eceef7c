"""Mistakes that the server would let pass are pointed out by the client."""

import json

import pytest

from dynamo import Client, SyncClient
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
async def test_a_misspelt_property_is_stored_with_a_warning_that_names_the_right_one(change):
    async with node(STORED) as one, Client([one.url]) as client:
        with pytest.warns(UserWarning, match="alow_mult.*allow_mult") as warned:
            await change(client, {"alow_mult": True})
        await change(client, {"alow_mult": True}, allow_unknown=True)
        await change(client, {"allow_mult": True, "name": "b", "owner": "me"})
    assert [warning.filename for warning in warned] == [__file__]
    assert json.loads(one.bodies[0]) == {"props": {"alow_mult": True}}


async def test_a_misspelt_parameter_is_refused_with_the_right_one():
    async with Client([refusing_url()]) as client:
        with pytest.raises(TypeError, match=r"'timeout'.*timeout_s\?"):
            await client.bucket("b").get("k", timeout=1)
        with pytest.raises(TypeError, match="'r'"):
            await client.bucket("b").put("k", b"", r=1)


async def test_the_value_of_a_parameter_is_never_ignored_or_taken_for_another():
    async with node(shows()) as one, Client([one.url]) as client:
        await client.bucket("b").get("k", sloppy_quorum=0, r="1&pr=2")
        with pytest.warns(UserWarning, match="sloppy_quorum"):
            await client.bucket("b").get("k", sloppy_quorum="flase")
        with pytest.raises(BadRequest):
            await client.bucket("b").get("k", timeout_s="1")
    query = one.requests[0].query
    assert (query["sloppy_quorum"], query["r"], query.get("pr")) == ("false", "1&pr=2", None)


@pytest.mark.parametrize(
    "properties", [has(allow_mult=False), has(allow_mult=True, last_write_wins=True)]
)
async def test_a_resolver_in_a_bucket_without_siblings_warns_once(properties):
    async with node(shows(), properties, STORED, shows(), STORED) as one:
        async with Client([one.url]) as client:
            with pytest.warns(UserWarning, match="resolver.*allow_mult"):
                await client.bucket("b", resolve=first).update("k", lambda _: b"1")
            await client.bucket("b", resolve=first).update("k", lambda _: b"2")
        assert [request.method for request in one.requests] == ["GET", "GET", "PUT", "GET", "PUT"]


async def test_a_write_goes_on_if_the_bucket_cannot_be_checked_and_the_next_checks_again():
    script = says(503), STORED, has(allow_mult=True), STORED
    async with node(*script) as one, Client([one.url]) as client:
        for _ in range(3):
            await client.bucket("b", resolve=first).put("k", b"", context=CONTEXT)
    assert [request.method for request in one.requests] == ["GET", "PUT", "GET", "PUT", "PUT"]


async def test_the_wrong_kind_of_with_names_the_other_client():
    with pytest.raises(TypeError, match="use SyncClient"), Client([refusing_url()]):
        pass
    with pytest.raises(TypeError, match="use Client"):
        async with SyncClient([refusing_url()]):
            pass
