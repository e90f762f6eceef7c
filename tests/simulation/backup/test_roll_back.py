"""A roll-back undoes earlier writes, and keeps those that arrive while it runs.

undone     a key that nobody wrote meanwhile shows exactly its dumped value
lost       a write that was acknowledged meanwhile is still shown
repeated   running the roll-back again changes nothing
"""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest
from msgspec.structs import replace

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import WorldOptions
from dynamo.core.dumps.contents import DumpOrigin, KeySelection, RestoreKeysRequest
from dynamo.core.ids import Bucket, Key
from dynamo.core.values import Value
from dynamo.errors import DynamoError
from tests.planted import roll_back_bugs
from tests.simulation.support.one_object import bodies, context_in, read, remove, write
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.restoring import take_dump
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

THREE = WorldOptions(nodes=3, partitions=2)
POLICIES = {
    b"causal": {},
    b"siblings": {"allow_mult": True},
    b"latest": {"allow_mult": False},
    b"lww": {"last_write_wins": True},
}
CONSISTENT = Key(b"consistent", b"b", b"k")
PLAIN = Key(b"default", b"causal", b"k")
META, INDEXES = (("owner", "ann"),), (("city_bin", "oslo"),)
BOARD = "ZADD k " + " ".join(f"{at} p{at}" for at in range(400))


def run(scenario, seed=1):
    async def prepare(node):
        await node.bucket_types.create(b"consistent", {"consistent": True})
        await node.bucket_types.activate(b"consistent")
        for name, properties in POLICIES.items():
            if properties:
                await node.bucket_properties.change(Bucket(b"default", name), properties)

    async def started(world):
        await world.start_all()
        await world.call("n1", prepare)
        await asyncio.sleep(3)
        return await scenario(world)

    return in_world(seed, THREE, started)


async def begin(world, dump, node="n1", **options):
    request = RestoreKeysRequest(origin=dump[0].origin, dumped_ms=dump[0].began_at_ms, **options)
    begun = await world.ask(node, lambda api: api.dumps.restore_keys(request))
    return replace(request, before_ms=begun.before_ms)


async def send(world, dump, request, node="n1"):
    verdicts = Counter()
    for page in dump[1]:
        part = replace(request, keys=page.keys, states=page.states, pieces=page.pieces)
        done = await world.ask(node, lambda api, part=part: api.dumps.restore_keys(part))
        assert len(done.verdicts) == len(page.keys)
        verdicts.update(done.verdicts)
    return verdicts


async def roll_back(world, dump, **options):
    """Roll back, and check that a dry run has predicted the result."""
    await asyncio.sleep(0.1)
    request = await begin(world, dump, roll_back=True, **options)
    predicted = await send(world, dump, replace(request, dry_run=True))
    assert await send(world, dump, request) == predicted
    await begin(world, dump, roll_back=True, before_ms=request.before_ms, completes=KeySelection())
    return predicted


class Trial:
    """One roll-back under concurrent writes, with an interruption and a crash."""

    def __init__(self, world):
        self.world = world
        self.rng = world.rng("roll-back")
        buckets = [*((b"default", name) for name in POLICIES), CONSISTENT[:2], (b"redis", b"0")]
        self.keys = [Key(*bucket, b"k%d" % at) for bucket in buckets for at in range(6)]
        self.attempted = set()
        self.acknowledged = set()

    def any_node(self):
        return self.rng.choice([name for name in self.world.names if self.is_up(name)])

    def is_up(self, name):
        return self.world.machines[name].is_serving

    async def put(self, key, body):
        node = self.any_node()
        if key.bucket_type == b"redis":
            [reply] = await redis(self.world, node, f"RPUSH {key.key.decode()} {body.decode()}")
            return type(reply) is int
        context = None
        needs_context = body == b"bad" or key.bucket_type == b"consistent"
        if body != b"good" and (needs_context or self.rng.random() < 0.5):
            context = context_in(await read(self.world, node, key))
        return await write(self.world, node, key, body, context=context)

    async def shown(self, key):
        if key.bucket_type == b"redis":
            [elements] = await redis(self.world, "n1", f"LRANGE {key.key.decode()} 0 -1")
            return [element.encode() for element in elements]
        quorum = {"r": 3} if key.bucket_type == b"default" else {}
        return bodies(await read(self.world, "n1", key, **quorum))

    async def write_meanwhile(self, key):
        await asyncio.sleep(0.002 + self.rng.expovariate(30))
        self.attempted.add(key)
        with suppress(DynamoError, ProcessDied, ConnectionError):
            if await self.put(key, b"meanwhile"):
                self.acknowledged.add(key)

    async def crash(self):
        await asyncio.sleep(self.rng.uniform(0, 0.06))
        self.world.crash(self.any_node())

    async def roll_back_with_interruption(self, dump):
        """Each attempt is a new command, which knows nothing about the earlier ones."""
        for patience_s in (self.rng.uniform(0, 0.05), *[30] * 20):
            with suppress(DynamoError, ProcessDied, TimeoutError):
                async with asyncio.timeout(patience_s):
                    request = await begin(self.world, dump, self.any_node(), roll_back=True)
                    return await send(self.world, dump, request, self.any_node())
            await asyncio.sleep(self.rng.uniform(0, patience_s / 30))
        raise AssertionError("the roll-back never succeeded")

    async def run(self):
        """Returns the broken rules."""
        world = self.world
        assert all(await asyncio.gather(*(self.put(key, b"good") for key in self.keys)))
        dump = await take_dump(world)
        assert all(await asyncio.gather(*(self.put(key, b"bad") for key in self.keys)))
        await asyncio.sleep(0.1)
        await begin(world, dump, roll_back=True)
        writers = map(self.write_meanwhile, self.rng.sample(self.keys, 2 * len(self.keys) // 3))
        await asyncio.gather(self.roll_back_with_interruption(dump), self.crash(), *writers)
        await world.heal_all()
        await asyncio.sleep(5)
        shown = {key: await self.shown(key) for key in self.keys}
        broken = {("lost", key) for key in self.acknowledged if b"meanwhile" not in shown[key]}
        broken |= {("undone", key) for key in {*shown} - self.attempted if shown[key] != [b"good"]}
        await send(world, dump, await begin(world, dump, self.any_node(), roll_back=True))
        changed = {key for key in self.keys if await self.shown(key) != shown[key]}
        return broken | {("repeated", key) for key in changed}


def broken_rules(seed):
    return run(lambda world: Trial(world).run(), seed)


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(4, 60))]
)
def test_roll_back_survives_faults_and_keeps_concurrent_writes(seed):
    assert not broken_rules(seed)


@pytest.mark.parametrize(
    "bug",
    [
        roll_back_bugs.replaces_later_writes,
        roll_back_bugs.covers_unread_writes,
        roll_back_bugs.forgets_interruption,
    ],
)
def test_planted_bug_loses_a_write(bug):
    with bug():
        assert any(rule == "lost" for seed in range(20) for rule, _ in broken_rules(seed))


@pytest.mark.parametrize("key", [PLAIN, CONSISTENT])
def test_object_gets_its_metadata_back_as_a_new_write(key):
    async def scenario(world):
        await write(world, "n1", key, Value(body=b"good", meta=META, indexes=INDEXES))
        dump = await take_dump(world)
        await write(world, "n2", key, b"good", context=context_in(await read(world, "n2", key)))
        [(_, bad)] = (await read(world, "n3", key)).values
        assert await roll_back(world, dump) == {"rolled_back": 1}
        [(_, value)] = (await read(world, "n3", key)).values
        assert (value.body, value.meta, value.indexes) == (b"good", META, INDEXES)
        assert value.modified_at_ms > bad.modified_at_ms
        assert await roll_back(world, dump) == {"identical": 1}
        await remove(world, "n2", key)
        assert await roll_back(world, dump) == {"deleted": 1}
        await asyncio.sleep(600)
        assert await roll_back(world, dump) == {"missing": 1}
        assert await roll_back(world, dump, undelete=True) == {"undeleted": 1}
        assert bodies(await read(world, "n3", key)) == [b"good"]

    run(scenario)


def test_siblings_return_unless_they_have_expired():
    key = Key(b"default", b"siblings", b"k")

    async def scenario(world):
        for body, options in [(b"a", {}), (b"b", {}), (b"brief", {"ttl_s": 5})]:
            await write(world, "n1", key, body, **options)
        await write(world, "n1", PLAIN, b"brief", ttl_s=5)
        dump = await take_dump(world)
        for one in (key, PLAIN):
            await write(world, "n2", one, b"bad", context=context_in(await read(world, "n2", one)))
        await asyncio.sleep(10)
        assert await roll_back(world, dump, undelete=True) == {"rolled_back": 1, "expired": 1}
        view = await read(world, "n3", key)
        assert (bodies(view), bodies(await read(world, "n3", PLAIN))) == ([b"a", b"b"], [b"bad"])
        await write(world, "n3", key, b"resolved", context=context_in(view))
        assert bodies(await read(world, "n1", key)) == [b"resolved"]

    run(scenario)


@pytest.mark.parametrize(
    ("good", "bad", "query"),
    [
        ("SET k good", "SET k bad EX 99", "GET k"),
        ("SET k good", "EXPIRE k 99", "TTL k"),
        ("INCRBY k 5", "INCRBY k 7", "GET k"),
        ("HSET k a 1 b 2", "HSET k a 3 c 4", "HGETALL k"),
        ("SADD k a b", "SET k bad", "SMEMBERS k"),
        (BOARD, "ZREMRANGEBYRANK k 0 9", "ZRANGE k 0 -1"),
        ("ZADD k 1 a", BOARD, "ZRANGE k 0 -1"),
    ],
    ids=lambda one: f"{one:.12}",
)
def test_ordered_redis_key_is_rolled_back(good, bad, query):
    async def scenario(world):
        _, expected = await redis(world, "n1", good, query)
        dump = await take_dump(world)
        assert (await redis(world, "n2", bad, query))[1] != expected
        later = await take_dump(world)
        assert await roll_back(world, dump) == {"rolled_back": 1}
        assert await roll_back(world, dump) == {"identical": 1}
        await send(world, later, await begin(world, later))  # a plain restore keeps the roll-back
        assert await redis(world, "n3", query) == [expected]

    run(scenario)


def test_merging_data_type_is_left_unchanged_unless_it_was_deleted():
    async def scenario(world):
        merging = Bucket(b"redis", b"0"), {"sloppy_quorum": True}
        await world.call("n1", lambda node: node.bucket_properties.change(*merging))
        await asyncio.sleep(30)
        await redis(world, "n1", "INCRBY k 5")
        dump = await take_dump(world)
        assert await roll_back(world, dump) == {"identical": 1}
        await redis(world, "n1", "INCRBY k 7")
        assert await roll_back(world, dump) == {"unordered": 1}
        assert await redis(world, "n1", "GET k", "DEL k") == ["12", 1]
        assert await roll_back(world, dump, undelete=True) == {"undeleted": 1}
        assert await redis(world, "n1", "GET k") == ["5"]

    run(scenario)


def test_completed_restore_is_remembered_by_all_nodes_after_a_restart():
    async def scenario(world):
        await write(world, "n1", PLAIN, b"good")
        header, pages = await take_dump(world)
        dump = replace(header, origin=DumpOrigin("lost", 1)), pages
        request = await begin(world, dump)
        await remove(world, "n1", PLAIN)
        await asyncio.sleep(600)
        assert await send(world, dump, replace(request, dry_run=True)) == {"created": 1}
        await begin(world, dump, completes=KeySelection())
        await asyncio.sleep(3)
        for name in world.names:
            world.crash(name)
        await world.heal_all()
        assert await send(world, dump, request, "n3") == {"missing": 1}

    run(scenario)
