"""The client behind a proxy, which may resend requests and report errors of its own."""

import asyncio

import pytest

from dynamo import Client, DynamoError
from dynamo.client.errors import ConditionFailed, Refused, Unavailable
from tests.unit.client.scripted import STORED, hangs_up, node, says, shows

KEY = "/buckets/b/keys/k"


def sent_to(one):
    return [(request.method, request.path) for request in one.requests]


async def test_puts_and_deletes_use_a_method_that_proxies_do_not_resend():
    async with node(STORED) as one, Client([one.url]) as client:
        await client.bucket("b").put("k", b"v")
        await client.bucket("b").put("k", b"v", if_none_match=True)
        assert await client.bucket("b").delete("k", if_match="a1")
    assert sent_to(one) == [("POST", KEY), ("POST", KEY), ("POST", f"{KEY}/delete")]


@pytest.mark.parametrize(("status", "kind"), [(412, ConditionFailed), (503, Unavailable)])
async def test_failed_delete_is_definite_behind_a_proxy(status, kind):
    failure = says(status, Server="nginx", X_Dynamo_Definite="true")
    async with node(failure) as one, Client([one.url]) as client:
        with pytest.raises(kind) as failed:
            await client.bucket("b").delete("k", if_match="a1")
    assert failed.value.definite


@pytest.mark.parametrize(("server", "is_definite"), [("dynamo", True), ("nginx", False)])
async def test_rejected_user_creation_is_not_definite_behind_a_proxy(server, is_definite):
    async with node(says(400, Server=server)) as one, Client([one.url]) as client:
        with pytest.raises(Refused) as failed:
            await client.users.add("ann")
    assert failed.value.definite is is_definite


@pytest.mark.parametrize("status", [502, 504])
async def test_write_is_indefinite_and_not_retried_after_gateway_error(status):
    failure = says(status, X_Dynamo_Definite="true")
    async with node(failure) as one, node(failure) as two, Client([one.url, two.url]) as client:
        with pytest.raises(Unavailable) as failed:
            await client.bucket("b").put("k", b"v", if_match="a1")
    assert (failed.value.definite, len(one.requests + two.requests)) == (False, 1)


@pytest.mark.parametrize("failure", [hangs_up, says(502)], ids=["dropped", "502"])
async def test_read_at_a_single_endpoint_is_retried_once_on_a_new_connection(failure):
    async with node(shows(), failure, shows(), failure) as one, Client([one.url]) as client:
        await asyncio.gather(client.bucket("b").get("k"), client.bucket("b").get("k"))
        assert one.requests[2].headers["Connection"] == "close"
        with pytest.raises(DynamoError):
            await client.bucket("b").get("k")
    assert len(one.requests) == 5


async def test_retry_of_an_idempotent_write_does_not_hide_its_unknown_outcome():
    refusal = says(503, X_Dynamo_Definite="true")
    async with node(hangs_up, refusal) as one, Client([one.url]) as client:
        with pytest.raises(DynamoError) as failed:
            await client.bucket("b").touch("k", ttl_s=1)
    assert (failed.value.definite, len(one.requests)) == (False, 2)
