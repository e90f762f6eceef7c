"""`Client.update` of several keys, with the real clients against simulated nodes."""

import asyncio
import inspect
import json
import os
import pickle
import random
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from uuid import uuid4

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.world import WorldOptions
from dynamo import (
    DELETE,
    JSON,
    TEXT,
    BadRequest,
    Client,
    Codec,
    ConditionFailed,
    DynamoError,
    Lost,
    SyncClient,
    Undecodable,
    Unreachable,
    Value,
    Write,
)
from dynamo.client.network.transport import Transport
from tests.search import sized
from tests.simulation.support.scenario import in_world
from tests.support.virtual_threads import in_thread, use_virtual_threads

pytestmark = pytest.mark.simulation


@dataclass
class Item:
    left: int
    label: str = field(default_factory=lambda: uuid4().hex)


class Bank:
    """A client and two accounts. `intercept` can replace each of any client's requests."""

    def __init__(self, world, client):
        self.world = world
        self.client = client
        self.accounts = self.bucket("accounts")
        self.keys = [(self.accounts, "ann"), (self.accounts, "bob")]
        self.intercept = lambda request, send: send()

    def bucket(self, name, codec=JSON, client=None):
        return (client or self.client).bucket(name, bucket_type="strict", codec=codec)

    async def balances(self):
        return [found.value for found in await self.accounts.get_many(["ann", "bob"])]


def transfer(source, target):
    return source - 10, target + 10


def run(program, seed=0):
    exchange = Transport.exchange

    async def scenario(world):
        def intercepted(transport, request, timeout_s):
            return bank.intercept(request, lambda: exchange(transport, request, timeout_s))

        serve_clients(world)
        await world.start_all()
        with application(world), pytest.MonkeyPatch.context() as patch:
            async with Client(url("n1")) as client:
                await client.ensure_bucket_type("strict", {"consistent": True})
                bank = Bank(world, client)
                patch.setattr(Transport, "exchange", intercepted)
                assert await client.update(bank.keys, lambda *_: (100, 100)) == (100, 100)
                await program(bank)

    in_world(seed, WorldOptions(nodes=3, partitions=8), scenario)


def simulated(program):
    """Turn `program(bank, ...)` into a test that runs in virtual time."""

    def test(**parameters):
        run(lambda bank: program(bank, **parameters))

    signature = inspect.signature(program)
    test.__signature__ = signature.replace(parameters=list(signature.parameters.values())[1:])
    return test


@simulated
async def test_update_creates_replaces_and_deletes_keys_with_different_codecs(bank):
    stock = bank.bucket("stock", Item)
    orders = bank.bucket(b"orders\xff", TEXT)
    await stock.put("pen", Item(5, "blue"))

    def checkout(item, order, ann, bob, missing):
        item.left -= 1
        return item, Write("pen", indexes={"user_bin": "ann"}, ttl_s=60), DELETE, None, DELETE

    keys = [(stock, "pen"), (orders, b"\xfe"), *bank.keys, (orders, "missing")]
    values = await bank.client.update(keys, checkout)
    assert values == (Item(4, "blue"), "pen", None, 100, None)
    assert tuple([(await bucket.get(key)).value for bucket, key in keys]) == values
    assert len([key async for key in orders.query("user_bin", "ann")]) == 1
    assert (await orders.get(b"\xfe")).ttl_s == pytest.approx(60, abs=5)
    assert await bank.client.update(bank.keys, lambda *_: (1, 2)) == (1, 2)


@simulated
async def test_update_keeps_attributes_expiry_and_unknown_fields(bank):
    stock = bank.bucket("stock", Item)
    body = b'{"left":5,"label":"x","price":1.10}'
    stored = Value(body=body, content_type="application/json", meta=(("owner", "ann"),))
    for key in ("a", "b"):
        await stock.put(key, stored, indexes={"shelf_bin": "top", "tag_bin": "old"}, ttl_s=500)

    def sell(first, second):
        first.left = second.left = 4
        return first, Write(second, indexes={"tag_bin": []}, ttl_s=0)

    await bank.client.update([(stock, "a"), (stock, "b")], sell)
    first, second = await stock.get_many(["a", "b"])
    for found in (first, second):
        assert found.siblings[0].body == body.replace(b"5", b"4")
        assert found.siblings[0].meta == stored.meta
    assert set(first.siblings[0].indexes) == {("shelf_bin", "top"), ("tag_bin", "old")}
    assert second.siblings[0].indexes == (("shelf_bin", "top"),)
    assert first.ttl_s == pytest.approx(500, abs=5)
    assert second.ttl_s is None


@pytest.mark.parametrize("codec", [JSON, Item])
@simulated
async def test_value_that_moves_to_another_key_keeps_its_digits(bank, codec):
    stock = bank.bucket("stock", codec)
    body = b'{"left":5,"label":"x","price":12345678901234567.80}'
    await stock.put("old", Value(body=body, content_type="application/json"))
    await bank.client.update([(stock, "old"), (stock, "new")], lambda old, _: (DELETE, old))
    assert (await stock.get("new")).siblings[0].body == body


@pytest.mark.parametrize("target_codec", [Item, Codec(pickle.dumps, pickle.loads)])
@simulated
async def test_moved_value_ignores_the_default_ttl_and_jitter_of_its_bucket(bank, target_codec):
    source = bank.bucket("stock", Item)
    target = bank.bucket("cache", target_codec)
    await target.set_properties({"ttl_s": 60, "ttl_jitter": 0.9})

    def move(item, _):
        item.left += 1
        return DELETE, item

    for ttl_s in (0, 5000):
        await source.put("k", Item(1, "x"), ttl_s=ttl_s, indexes={"shelf_bin": "top"})
        await bank.client.update([(source, "k"), (target, "k")], move)
        found = await target.get("k")
        assert found.value == Item(2, "x")
        assert found.siblings[0].indexes == (("shelf_bin", "top"),)
        assert (found.ttl_s or 0) == pytest.approx(ttl_s, abs=5)


@simulated
async def test_transfer_that_exchanges_two_balances_moves_no_attributes(bank):
    await bank.accounts.update("ann", lambda _: Write(110, indexes={"owner_bin": "ann"}, ttl_s=60))
    assert await bank.client.update(bank.keys, transfer) == (100, 110)
    ann, bob = await bank.accounts.get_many(["ann", "bob"])
    assert (ann.siblings[0].indexes, bob.siblings[0].indexes) == ((("owner_bin", "ann"),), ())
    assert ann.ttl_s
    assert not bob.ttl_s


@simulated
async def test_list_is_refused_as_the_result_for_one_missing_key(bank):
    keys = [(bank.accounts, "tags")]
    with pytest.raises(BadRequest, match="tuple"):
        await bank.client.update(keys, lambda tags: [*(tags or []), "new"])
    assert await bank.client.update(keys, lambda _: (["new"],)) == (["new"],)
    assert await bank.client.update(bank.keys[:1], lambda *all_: [n + 1 for n in all_]) == (101,)


@pytest.mark.parametrize("bucket_type", ["default", "strict"])
@pytest.mark.parametrize("rival", ["update", "delete"])
@simulated
async def test_delete_by_an_update_starts_over_after_a_lost_race(bank, bucket_type, rival):
    holds = bank.client.bucket("holds", bucket_type=bucket_type, codec=JSON)
    seen = []

    async def race(request, send):
        if not request.is_read and not request.path.endswith("/retries"):
            bank.intercept = lambda request, send: send()
            await (holds.update("k", lambda _: "bob") if rival == "update" else holds.delete("k"))
        return await send()

    def release(holder):
        seen.append(holder)
        return DELETE if holder == "ann" else None

    await holds.put("k", "ann")
    bank.intercept = race
    await holds.update("k", release)
    remaining = "bob" if rival == "update" else None
    assert seen == ["ann", remaining]
    assert (await holds.get("k")).value == remaining


@simulated
async def test_part_that_moves_to_another_key_keeps_its_digits(bank):
    body = b'{"items":[{"price":12345678901234567.80}],"tax":1.10}'
    carts = bank.bucket("carts")
    await carts.put("old", Value(body=body, content_type="application/json"))
    await bank.client.update([(carts, "old"), (carts, "new")], lambda old, _: ({}, {**old}))
    assert (await carts.get("new")).siblings[0].body == body


@simulated
async def test_part_that_moves_to_another_key_never_loses_unknown_fields(bank):
    carts = bank.bucket("carts", list[Item])
    keys = [(carts, "old"), (carts, "new")]
    body = b'[{"left":5,"label":"x","colour":"red"}]'
    await carts.put("old", Value(body=body, content_type="application/json"))
    for move in (lambda old, _: ([], [*old]), lambda old, _: (DELETE, Write([*old]))):
        with pytest.raises(BadRequest, match=r"colour.*moved to another key"):
            await bank.client.update(keys, move)
    await bank.client.update(keys, lambda old, _: (None, [*old]))  # a copy loses nothing
    assert (await carts.get("old")).siblings[0].body == body
    await bank.client.update(keys, lambda old, _: ([], [*old]), drop_undeclared=True)
    assert [found.value for found in await carts.get_many(["old", "new"])] == [[], [Item(5, "x")]]


@simulated
async def test_update_of_100_keys_writes_only_the_changed_ones(bank):
    keys = [(bank.accounts, f"k{number}") for number in range(100)]
    await bank.client.update(keys, lambda *_: list(range(100)))
    before = await bank.accounts.get_many(key for _, key in keys)
    await bank.client.update(keys, lambda first, *others: (first + 1, *others))
    after = await bank.accounts.get_many(key for _, key in keys)
    assert [found.value for found in after] == [1, *range(1, 100)]
    assert [found.etag for found in after[1:]] == [found.etag for found in before[1:]]


@simulated
async def test_value_that_is_returned_untouched_is_not_encoded_again(bank):
    stored = Value(body=b"[3, 2, 1]", content_type="application/json")
    keys = [(bank.bucket("sets", set[int]), "k"), (bank.bucket("lists"), "k")]
    await bank.client.update(keys, lambda *_: (stored, stored))
    assert await bank.client.update(keys, lambda *values: values) == ({1, 2, 3}, [3, 2, 1])
    for bucket, key in keys:
        assert (await bucket.get(key)).siblings[0].body == stored.body


@pytest.mark.parametrize("results", [None, (None, 0)])
@simulated
async def test_modified_value_that_is_not_returned_is_refused(bank, results):
    class Local(list):
        """It cannot be pickled."""

    salted = Codec(lambda data: os.urandom(4) + pickle.dumps(data), lambda b: pickle.loads(b[4:]))
    local = Codec(json.dumps, lambda text: Local(json.loads(text)))
    for name, codec in {"json": JSON, "salted": salted, "local": local}.items():
        keys = [(bank.bucket(name, codec), "list"), (bank.accounts, "ann")]
        await bank.client.update(keys, lambda *_: ([1], None))
        assert await bank.client.update(keys, lambda *_: None) is None
        with pytest.raises(BadRequest, match="modified the value of key 'list'"):
            await bank.client.update(keys, lambda items, _: items.append(2) or results)
    assert await bank.balances() == [100, 100]


@simulated
async def test_mistakes_are_refused_and_write_nothing(bank):
    async def asynchronous(*values):
        return values

    ann, bob = bank.keys
    other = bank.bucket("accounts", client=Client(url("n1")))
    too_many = ((bank.accounts, str(number)) for number in range(10**9))
    for keys in ("ann", ann, [], [ann, ann], [ann, (other, "bob")], [(ann[0], "")], too_many):
        with pytest.raises(BadRequest):
            await bank.client.update(keys, pytest.fail)
    wrong = [1, "ab", (1,), {"a": 1, "b": 2}, (1, {1}), (1, Write(None)), (1, Write(1, ttl_s=-1))]
    for change in (asynchronous, *(lambda *_, result=result: result for result in wrong)):
        with pytest.raises(BadRequest):
            await bank.client.update([ann, bob], change)
    for result in (None, (1, b"1")):
        with pytest.raises(BadRequest, match="consistent"):
            await bank.client.update(
                [ann, (bank.client.bucket("plain"), "k")], lambda *_, result=result: result
            )
    with pytest.raises(Undecodable):
        await bank.client.update([ann, (bank.bucket("accounts", Item), "bob")], pytest.fail)
    assert await bank.balances() == [100, 100]


def tear_next_read(bank, then=None):
    """Run a transfer between the two reads of the next attempt."""
    ann_is_read = asyncio.Event()

    async def intercept(request, send):
        if request.path.endswith("/bob"):
            await ann_is_read.wait()
            bank.intercept = lambda request, send: send()
            async with Client(url("n2")) as other:
                accounts = bank.bucket("accounts", client=other)
                await other.update([(accounts, "ann"), (accounts, "bob")], transfer)
            bank.intercept = then or bank.intercept
        answer = await send()
        ann_is_read.set()
        return answer

    bank.intercept = intercept


@pytest.mark.parametrize("reaction", [lambda: 1 / 0, lambda: None, lambda: (0, None), lambda: 7])
@simulated
async def test_reaction_to_a_mixture_of_states_has_no_effect(bank, reaction):
    totals = []

    def audit(ann, bob):
        totals.append(ann + bob)
        return (ann, bob) if ann + bob == 200 else reaction()

    tear_next_read(bank)
    assert await bank.client.update(bank.keys, audit) == (90, 110)
    assert totals == [210, 200]


@simulated
async def test_exception_escapes_only_once_the_reads_are_verified(bank):
    def refuse(*_):
        raise ConditionFailed  # the function's own exception is not a lost race

    async def cut_off(request, send):
        if request.path == "/transactions":
            raise Unreachable("cut off")
        return await send()

    with pytest.raises(ConditionFailed) as raised:
        await bank.client.update(bank.keys, refuse)
    assert not hasattr(raised.value, "__notes__")
    tear_next_read(bank, then=cut_off)
    with pytest.raises(Unreachable) as raised:
        await bank.client.update(bank.keys, refuse)
    assert raised.value.__context__ is None


@pytest.mark.parametrize("is_delivered", [False, True])
@pytest.mark.parametrize("creates", [False, True])
@simulated
async def test_unknown_outcome_never_applies_a_change_twice(bank, is_delivered, creates):
    """The first commit fails as if its retries had run out. A delete then follows any creation."""
    new = (bank.accounts, "new")

    async def lose_commit(request, send):
        if request.path != "/transactions":
            return await send()
        bank.intercept = lambda request, send: send()
        if is_delivered:
            await send()
            await bank.accounts.delete("new")
        raise Lost("connection reset", definite=False)

    bank.intercept = lose_commit
    change = (lambda *_: (None, None, 1)) if creates else (lambda a, b, _: (*transfer(a, b), None))
    update = bank.client.update([*bank.keys, new], change)
    if creates or is_delivered:
        with pytest.raises(Lost) as raised:
            await update
        assert not raised.value.definite
    else:
        assert await update == (90, 110, None)
    assert await bank.balances() == ([100, 100] if creates else [90, 110])
    assert not await bank.accounts.get("new")


@simulated
async def test_minority_fails_definitely_and_leaves_no_trace(bank):
    async def crash_before_commit(request, send):
        if request.path == "/transactions":
            bank.world.crash("n2")
            bank.world.crash("n3")
            await asyncio.sleep(10)
        return await send()

    bank.intercept = crash_before_commit
    with pytest.raises(DynamoError) as raised:
        await bank.client.update(bank.keys, transfer)
    assert raised.value.definite
    await bank.world.heal_all()
    assert await bank.balances() == [100, 100]


@pytest.mark.parametrize("clients", [1, sized(4, thorough=32)])
@simulated
async def test_32_contenders_all_finish(bank, clients):
    commits = []

    def count_commits(request, send):
        commits.append(request.path == "/transactions")
        return send()

    async def contend(number, client):
        accounts = bank.bucket("accounts", client=client)
        keys = [(accounts, "ann"), (accounts, "bob")]
        if number % 2:
            return (await client.update(keys[::-1], lambda bob, ann: (bob + 10, ann - 10)))[::-1]
        return await client.update(keys, transfer)

    async with AsyncExitStack() as stack:
        opened = [await stack.enter_async_context(Client(url(f"n{n % 3 + 1}"))) for n in range(32)]
        bank.intercept = count_commits
        results = await asyncio.gather(*(contend(n, opened[n % clients]) for n in range(32)))
    assert sorted(results) == [(100 - 10 * n, 100 + 10 * n) for n in range(32, 0, -1)]
    assert clients > 1 or sum(commits) == 32, "one client's updates do not compete"


@simulated
async def test_blocking_client_updates_several_keys(bank):
    client = SyncClient(url("n1"))
    accounts = bank.bucket("accounts", client=client)
    keys = [(accounts, "ann"), (accounts, "bob")]
    with pytest.MonkeyPatch.context() as patch:
        use_virtual_threads(patch, bank.client._client_parts.connections)
        await asyncio.gather(*(in_thread(client.update, keys, transfer) for _ in range(4)))
        for wrong in (keys[0], bank.keys):
            with pytest.raises(BadRequest):
                client.update(wrong, transfer)
    assert await bank.balances() == [60, 140]


@pytest.mark.parametrize("seed", range(sized(2, thorough=40)))
def test_random_transfers_with_crashes_match_their_reported_outcomes(seed):
    """Each transfer leaves a receipt, so the balances show whether it was applied exactly once."""
    rng = random.Random(seed)
    outcomes = {}

    async def transact(bank, client, receipt):
        accounts = bank.bucket("accounts", client=client)
        keys = [(accounts, "ann"), (accounts, "bob"), (accounts, receipt)]

        def change(ann, bob, applied):
            assert ann + bob == 200
            assert applied is None
            return *transfer(ann, bob), True

        try:
            await client.update(keys, change, timeout_s=rng.choice([0.5, 10]), retry_s=10)
            outcomes[receipt] = {True}
        except DynamoError as error:
            outcomes[receipt] = {None} if error.definite else {None, True}

    async def work(bank, name):
        async with Client([url(node) for node in bank.world.names]) as client:
            for number in range(6):
                await transact(bank, client, f"{name}{number}")
                await asyncio.sleep(rng.uniform(0, 0.3))

    async def program(bank):
        workers = asyncio.gather(*(work(bank, name) for name in "abcd"))
        for _ in range(3):
            await asyncio.sleep(rng.uniform(0, 0.5))
            node = rng.choice(bank.world.names)
            bank.world.crash(node)
            await asyncio.sleep(rng.uniform(0, 1))
            await bank.world.start(node)
        await workers
        await bank.world.heal_all()
        receipts = {receipt: (await bank.accounts.get(receipt)).value for receipt in outcomes}
        assert all(receipts[receipt] in outcomes[receipt] for receipt in outcomes)
        moved = 10 * list(receipts.values()).count(True)
        assert moved > 0
        assert await bank.balances() == [100 - moved, 100 + moved]

    run(program, seed)
