"""A removal keeps the increments that it has not seen, however late other regions receive it."""

import asyncio
import random
from collections import Counter

import pytest

from chaos.simulation.links import Cut
from dynamo.core.datatypes.join import decoded_siblings_of
from dynamo.core.datatypes.merging import resets
from dynamo.core.datatypes.operations import AddScores
from dynamo.core.datatypes.versions import resets_of
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import encode_key
from dynamo.core.regions import gossip_records
from dynamo.errors import NotReady
from dynamo.features.regions.node.local_region import LocalRegion
from tests.simulation.regions.globe import on_globe, redis
from tests.simulation.support.redis_clients import redis as run_commands

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

DAY_S = 4
CONFIRMED_S = 12


@pytest.fixture
def stalled(monkeypatch):
    """The (from, to) pairs of regions between which states fail to arrive, while pings work."""
    pairs = set()
    send_states = LocalRegion.send_states

    async def send_unless_stalled(self, region, *arguments, **options):
        if (self.config.name, self.config.name_of(region)) in pairs:
            raise NotReady("replication is stalled")
        return await send_states(self, region, *arguments, **options)

    monkeypatch.setattr(LocalRegion, "send_states", send_unless_stalled)
    return pairs


@pytest.fixture
def short_day(monkeypatch):
    monkeypatch.setattr(resets, "KEPT_MS", 1000 * DAY_S)


async def share(globe, *names, deletes="lose"):
    await globe.link(*names)
    await globe.share(*names, bucket_type="redis", bucket="0", claims="each", deletes=deletes)


async def say(globe, node, command):
    [reply] = await run_commands(globe.world_of(node), node, command)
    return reply


async def synchronize(globe):
    for one in globe.worlds:
        for other in globe.worlds.keys() - {one}:
            globe.heal(one, other)
    for one in globe.worlds:
        for other in sorted(globe.worlds.keys() - {one}):
            await globe.wait(one, other)


async def add_one_to_members(globe, node, count):
    await globe.update(node, redis("k"), scores(range(count)))


def scores(numbers, *, increments=True):
    return AddScores(tuple((b"%d" % number, 1.0) for number in numbers), increments=increments)


async def score_counts(globe, node):
    """How many members have each score."""
    reply = await say(globe, node, "ZRANGE k 0 -1 WITHSCORES")
    return Counter(map(float, reply[1::2]))


def stored_resets(globe, node):
    stored = globe.world_of(node).node(node).stores.objects.get(encode_key(redis("k")))
    values = decoded_siblings_of(decode_siblings(stored))
    return [reset for value in values for reset in resets_of(value)]


def members(numbers):
    return " ".join(map(str, numbers))


@pytest.mark.parametrize("updating", ["eu1", "asia1"])
def test_increment_survives_removal_during_long_one_way_stall(stalled, short_day, updating):
    async def story(globe):
        await share(globe, *dict.fromkeys(["eu", "us", updating[:-1]]))
        await say(globe, "us1", "HINCRBY k visits 100")
        await say(globe, "us1", "HSET k name ann")
        await synchronize(globe)
        stalled.add(("eu", "us"))
        if updating == "asia1":
            stalled.add(("asia", "us"))
        await say(globe, "eu1", "HDEL k visits")
        await asyncio.sleep(DAY_S + CONFIRMED_S)
        await say(globe, updating, "HSET k name bob")
        await say(globe, "us1", "HINCRBY k visits 20")
        stalled.clear()
        await synchronize(globe)
        assert await say(globe, "eu1", "HGET k visits") == "20"

    on_globe(story)


@pytest.mark.parametrize(
    "commands",
    [
        ["DEL k"],
        ["ZREMRANGEBYRANK k 0 599"],
        [f"ZREM k {members(range(at, at + 200))}" for at in (0, 200, 400)],
    ],
    ids=["DEL", "one removal", "several removals"],
)
def test_increments_survive_removal_of_many_members(commands):
    async def story(globe):
        await share(globe, "eu", "us")
        await add_one_to_members(globe, "us1", 1000)
        await synchronize(globe)
        globe.cut("eu", "us", Cut.REFUSE)
        removed = sum([await say(globe, "eu1", command) for command in commands])
        removed = 1000 if commands == ["DEL k"] else removed
        await add_one_to_members(globe, "us1", 1000)
        await synchronize(globe)
        assert await score_counts(globe, "eu1") == Counter({1: removed, 2: 1000 - removed})

    on_globe(story)


def test_removal_is_refused_until_earlier_removals_are_confirmed(monkeypatch):
    monkeypatch.setattr(resets, "UNCONFIRMED_MAX", 700)

    async def story(globe):
        await share(globe, "eu", "us")
        await add_one_to_members(globe, "us1", 1500)
        await synchronize(globe)
        globe.cut("eu", "us", Cut.REFUSE)
        assert await say(globe, "eu1", "ZPOPMIN k 700")
        await asyncio.sleep(CONFIRMED_S)
        refusal = str(await say(globe, "eu1", "ZPOPMIN k"))
        assert refusal.startswith("TRYAGAIN")
        assert "dynamo region status" in refusal
        assert await say(globe, "eu1", "ZADD k 5 new") == 1
        assert await say(globe, "eu1", "ZREM k new") == 1
        assert await say(globe, "eu1", "ZCARD k") == 800
        await synchronize(globe)
        await asyncio.sleep(CONFIRMED_S)
        assert await say(globe, "eu1", "ZREMRANGEBYRANK k 0 99") == 100
        assert len(stored_resets(globe, "eu1")) == resets.LARGE_SPENT_MAX

    on_globe(story)


@pytest.mark.parametrize(
    ("deletes", "writer", "increments", "is_refused"),
    [
        ("lose", "us1", True, True),
        ("win", "us1", True, False),
        ("lose", "eu2", True, False),
        ("lose", "us1", False, False),
    ],
)
def test_delete_is_refused_only_if_it_cannot_record_remote_increments(
    deletes, writer, increments, is_refused
):
    count = resets.UNCONFIRMED_MAX + 1

    async def story(globe):
        await share(globe, "eu", "us", deletes=deletes)
        await globe.update(writer, redis("k"), scores(range(count), increments=increments))
        await synchronize(globe)
        reply = await say(globe, "eu1", "DEL k")
        if is_refused:
            assert "smaller batches" in str(reply)
            assert await say(globe, "eu1", "ZCARD k") == count
            assert await say(globe, "eu1", "PEXPIRE k 100") == 1
            await asyncio.sleep(0.2)
            assert str(await say(globe, "eu1", "DEL k")).startswith("TRYAGAIN")
            await asyncio.sleep(5)
            assert await say(globe, "eu1", "DEL k") == 0
        else:
            assert reply == 1
        await synchronize(globe)
        assert await say(globe, "us1", "EXISTS k") == 0

    on_globe(story)


def test_increments_survive_removal_that_also_combines_incarnations(monkeypatch):
    monkeypatch.setattr(resets, "LARGE_SPENT_MAX", 2)
    monkeypatch.setattr(resets, "UNCONFIRMED_MAX", 50)

    async def story(globe):
        await share(globe, "eu", "us")
        globe.cut("eu", "us", Cut.REFUSE)
        await add_one_to_members(globe, "us1", 600)
        await say(globe, "us1", "EXPIRE k 1000")
        await say(globe, "eu1", "ZADD k 7 other")
        await say(globe, "eu1", "EXPIRE k 2000")
        await synchronize(globe)
        globe.cut("eu", "us", Cut.REFUSE)
        commands = "MULTI", "EXPIRE k 3000", f"ZREM k {members(range(40))}", "EXEC"
        assert (await run_commands(globe.worlds["eu"], "eu1", *commands))[-1] == [1, 40]
        await add_one_to_members(globe, "us1", 600)
        await synchronize(globe)
        assert await score_counts(globe, "eu1") == {1: 40, 2: 560, 7: 1}

    on_globe(story)


def test_old_reset_is_dropped_after_other_region_confirms_it(short_day):
    async def story(globe):
        await share(globe, "eu", "us")
        await say(globe, "us1", "INCR k")
        await synchronize(globe)
        await say(globe, "eu1", "SET k 0")
        await asyncio.sleep(DAY_S + CONFIRMED_S)
        await say(globe, "eu1", "INCR k")
        assert not stored_resets(globe, "eu1")

    on_globe(story)


FIELDS = [f"f{number}" for number in range(12)]
PADDING = " ".join(f"padding{number} {'x' * 200}" for number in range(30))


async def check_random_history(globe, rng, stalled):
    """Check that each field ends as the sum of the increments that no removal has seen.

    Each increment is a different power of two, and each removal atomically reads what it removes.
    """
    names = ["eu", "us", "asia"][: rng.choice((2, 3))]
    await share(globe, *names)
    is_large = rng.random() < 0.7
    expected = dict.fromkeys(FIELDS, 0)

    async def transact(region, *commands):
        node = f"{region}{rng.randint(1, 3)}"
        replies = await run_commands(globe.world_of(node), node, "MULTI", *commands, "EXEC")
        return replies[-1]

    for step in range(50):
        # Mostly, one region counts and the others remove, so that the counting actor falls silent.
        action = rng.choice(["add", "remove", "remove", "write", "write", "stall", "heal", "wait"])
        if action == "add" or step == 0:
            fields = rng.sample(FIELDS, rng.choice((3, 12)))
            commands = [f"HINCRBY k {field} {2**step}" for field in fields]
            commands += [f"HSET k {PADDING}"] if is_large else []
            replies = await transact(rng.choice(["us", "us", *names]), *commands)
            assert all(isinstance(reply, int) for reply in replies)
            for field in fields:
                expected[field] |= 2**step
        elif action == "remove":
            fields = rng.sample(FIELDS, rng.choice((1, 4, 4, 12)))
            removal = "DEL k" if len(fields) == len(FIELDS) else f"HDEL k {members(fields)}"
            replies = await transact(
                rng.choice(["eu", *names]), f"HMGET k {members(fields)}", removal
            )
            if "would be lost" not in str(replies) and "could be lost" not in str(replies):
                for field, seen in zip(fields, replies[0], strict=True):
                    expected[field] &= ~int(seen or 0)
        elif action == "write":
            await transact(rng.choice(["eu", names[-1]]), f"HSET k step {step}")
        elif action == "stall":
            target = rng.choice(["us", *names])
            stalled.update((source, target) for source in names if rng.random() < 0.8)
        elif action == "heal" and rng.random() < 0.4:
            stalled.clear()
        elif action == "wait":
            await asyncio.sleep(DAY_S + CONFIRMED_S / 2)
        await asyncio.sleep(rng.choice((0, 0.5)))
    stalled.clear()
    await synchronize(globe)
    for name in names:
        found = await say(globe, f"{name}1", f"HMGET k {members(FIELDS)}")
        totals = [int(total or 0) for total in found]
        assert totals == list(expected.values()), (
            "a removal changed increments that it had not seen"
        )


@pytest.fixture
def low_limits(monkeypatch, short_day):
    monkeypatch.setattr(resets, "LARGE_SPENT_MAX", 2)
    monkeypatch.setattr(resets, "UNCONFIRMED_MAX", 10)


def run_random_history(seed, stalled):
    stalled.clear()
    on_globe(lambda globe: check_random_history(globe, random.Random(seed), stalled), seed=seed)


@pytest.mark.parametrize("seed", range(6))
def test_removals_subtract_exactly_the_increments_they_saw(stalled, low_limits, seed):
    run_random_history(seed, stalled)


def test_random_histories_lose_increments_if_confirmation_is_assumed(
    monkeypatch, stalled, low_limits
):
    monkeypatch.setattr(gossip_records, "confirmed_by_all_ms", lambda _, at_ms: at_ms - 1)
    with pytest.raises(AssertionError, match="had not seen"):  # noqa: PT012
        for seed in range(6):
            run_random_history(seed, stalled)
