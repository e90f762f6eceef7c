"""Under the same partition, independent writes break a total, and transactions fail on one side.

Ann, Bob and Cy have 100 each. During the partition, Ann pays 80 to Bob on one side, and 70 to Cy
on the other.
"""

from tests.chaos.support.waiting import wait_until

MINORITY, MAJORITY = "n1", "n3"


async def open_accounts(http, name, **properties):
    bucket = await http.create_bucket(name, **properties)
    accounts = await http.find_keys(bucket, 3, replicas="n1,n3,n4")
    for account in accounts:
        await http.preload(account, "100")
    return accounts


async def balances(http, node, accounts):
    return [int((await http.get(node, account)).text) for account in accounts]


async def test_independent_writes_stay_available_but_create_money(dynamo_cluster, http):
    accounts = await open_accounts(http, "loose", last_write_wins=True, dvv_enabled=False)
    ann, bob, cy = accounts

    async def transfer(node, payer, payee, amount):
        paying, receiving = await balances(http, node, [payer, payee])
        debit = await http.put(node, payer, str(paying - amount))
        credit = await http.put(node, payee, str(receiving + amount))
        return debit.status, credit.status

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        assert await transfer(MINORITY, ann, bob, 80) == (204, 204)
        assert await transfer(MAJORITY, ann, cy, 70) == (204, 204)

    # Both credits survive, but only the later debit does. The total is now 380 instead of 300.
    for node in (MINORITY, MAJORITY):
        await wait_until(lambda node=node: balances(http, node, accounts), equals=[30, 180, 170])


async def test_transactions_keep_the_total_but_fail_in_the_minority(dynamo_cluster, http):
    accounts = await open_accounts(http, "atomic", consistent=True)
    ann, bob, cy = accounts
    contexts = {account: (await http.get(MAJORITY, account)).context for account in accounts}

    async def transfer(node, payer, payee, amount):
        """Commit both new balances, on the condition that neither account has changed."""
        values = {payer: str(100 - amount), payee: str(100 + amount)}
        return await http.put_together(node, values, contexts)

    async with dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse"):
        refused = await transfer(MINORITY, ann, bob, 80)
        assert (refused.status, refused.headers["X-Dynamo-Definite"]) == (503, "true")
        assert (await transfer(MAJORITY, ann, cy, 70)).status == 200

    # Ann's balance has changed, so the refused transfer cannot simply be repeated.
    assert (await transfer(MINORITY, ann, bob, 80)).status == 412
    for node in (MINORITY, MAJORITY):
        assert await balances(http, node, accounts) == [30, 100, 170]  # still 300
