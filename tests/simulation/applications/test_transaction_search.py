"""Transactions in the timeline and the fault search of `dynamo_simulation`."""

from contextlib import suppress

import aiohttp
import pytest

from chaos.testing.search.placements import FaultPlanner
from dynamo import JSON, DynamoError
from tests.applications.running import NODES, passes, search_of

pytestmark = pytest.mark.slow


async def transfer_with_two_updates(client, accounts):
    await accounts.update("ann", lambda balance: balance - 10)
    await accounts.update("bob", lambda balance: balance + 10)


async def transfer_atomically(client, accounts):
    await client.update(keys_in(accounts), lambda ann, bob: (ann - 10, bob + 10))


def keys_in(accounts):
    return [(accounts, "ann"), (accounts, "bob")]


def bank_test(transfer):
    async def test(cluster):
        async def work():
            with suppress(DynamoError):
                await transfer(client, accounts)

        async with cluster.client("n1") as client:
            await client.ensure_bucket_type("bank", {"consistent": True})
            accounts = client.bucket("accounts", bucket_type="bank", codec=JSON)
            await client.update(keys_in(accounts), lambda *_: (100, 100))
            await cluster.under_faults(work())
            balances = await client.update(keys_in(accounts), lambda *balances: balances)
            assert balances in {(100, 100), (90, 110)}

    return test


def test_search_breaks_two_updates_but_not_a_transaction():
    options = {"faults": ["lose-replies", "kill"], "seeds": 0, "pairs": 0}
    assert search_of(bank_test(transfer_with_two_updates), **options).find_failure()
    assert not search_of(bank_test(transfer_atomically), **options).find_failure()


def test_timeline_shows_the_keys_and_result_of_a_transaction():
    async def transfer(client, accounts):
        await client.update(keys_in(accounts), lambda ann, bob: None)
        await client.update(keys_in(accounts), lambda ann, bob: (None, bob + 1))
        await client.update(keys_in(accounts), lambda ann, bob: (ann, bob - 1))

    work = passes(bank_test(transfer)).work
    check, write, _ = (request for request in work if request.text.startswith("TRANSACTION"))
    assert (check.text, check.is_write) == (
        "TRANSACTION check accounts/ann, check accounts/bob",
        False,
    )
    assert (write.text, write.is_write) == (
        "TRANSACTION put accounts/bob, check accounts/ann",
        True,
    )
    assert write.answer == "200"
    primaries = {request.key: request.primaries for request in work if not request.other_keys}
    assert {write.key: write.primaries, **write.other_keys} == primaries


def test_timeline_names_the_key_whose_condition_failed():
    async def test(cluster):
        async with cluster.client("n1") as client, aiohttp.ClientSession() as http:
            await client.ensure_bucket_type("bank", {"consistent": True})
            entry = {"type": "bank", "bucket": "accounts", "key": "ann", "json": 1}

            async def work():
                for entries in ([entry], [entry], [{"key": "ann"}]):
                    url = f"{cluster.url('n1')}/transactions"
                    async with http.post(url, json={"keys": entries}) as response:
                        await response.read()

            await cluster.under_faults(work())

    _, conflict, invalid = passes(test).work
    assert conflict.answer == "412 conflict on accounts/ann"
    assert invalid.text.startswith("POST /transactions")


def test_search_splits_the_keys_of_a_transaction_from_each_other():
    run = passes(bank_test(transfer_atomically))
    commit = run.work[-1]
    commit.primaries = ("n1", "n2", "n3")
    commit.other_keys = {"other": ("n3", "n4", "n5")}
    majorities = set()
    for placed, *_ in FaultPlanner(NODES, ["split"]).list_single_faults(run):
        if placed.at_request == len(run.work):
            [side] = [set(group) for group in placed.fault.groups if commit.node in group]
            keys = (commit.primaries, commit.other_keys["other"])
            majorities.add(tuple(len(side.intersection(primaries)) > 1 for primaries in keys))
    assert {(True, False), (False, True)} <= majorities
