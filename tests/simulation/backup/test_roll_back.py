"""A roll-back undoes earlier writes, and keeps those that arrive while it runs.

undone     a key that nobody wrote meanwhile shows exactly its dumped value
lost       a write that was acknowledged meanwhile is still shown
undeleted  a key whose delete was acknowledged meanwhile is absent
repeated   running the roll-back again changes nothing
"""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest
from msgspec.structs import replace

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Bucket, Key, encode_bucket, encode_key
from dynamo.core.values import Value
from dynamo.errors import BadRequest, DynamoError, NotReady, OutcomeUnknown
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.node.dump_restorer import DumpRestorer
from dynamo.features.dumps.rules.contents import DumpOrigin, KeySelection, RestoreKeysRequest
from dynamo.node.requests.scope import RequestScope
from dynamo.storage.memory_engine import SimulatedDisk
from tests.planted import roll_back_bugs
from tests.planted.replacing import replaced
from tests.simulation.support.one_object import bodies, context_in, if_match, read, remove, write
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.restoring import states_in, take_dump
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split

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


def run(scenario, seed=1, excused=()):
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

    return in_world(seed, THREE, started, excused=excused)


async def begin(world, dump, node="n1", **options):
    request = RestoreKeysRequest(origin=dump[0].origin, dumped_ms=dump[0].began_at_ms, **options)
    begun = await world.ask(node, lambda api: api.installed[DumpService].restore_keys(request))
    redis_db = encode_bucket(Bucket(b"redis", b"0"))
    generations = {redis_db: 0} | begun.generations
    return replace(
        request,
        before_ms=begun.before_ms,
        held_since_ms=begun.held_since_ms,
        generations=generations,
    )


async def send(world, dump, request, node="n1"):
    verdicts = Counter()
    for page in dump[1]:
        part = replace(request, keys=page.keys, states=page.states, pieces=page.pieces)
        done = await world.ask(
            node, lambda api, part=part: api.installed[DumpService].restore_keys(part)
        )
        assert len(done.verdicts) == len(page.keys)
        verdicts.update(done.verdicts)
    return verdicts


def is_stored(world, key):
    return any(node.stores.objects.get(encode_key(key)) for node in world.running_nodes())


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
        self.deleted = set()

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

    async def delete_meanwhile(self, key):
        await asyncio.sleep(0.002 + self.rng.expovariate(30))
        self.attempted.add(key)
        with suppress(DynamoError, ProcessDied, ConnectionError):
            if key.bucket_type == b"redis":
                if await redis(self.world, self.any_node(), f"DEL {key.key.decode()}") != [1]:
                    return
            else:
                await remove(self.world, self.any_node(), key)
            self.deleted.add(key)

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
        changing = self.rng.sample(self.keys, 3 * len(self.keys) // 4)
        writers = [*map(self.delete_meanwhile, changing[:9])]
        writers += map(self.write_meanwhile, changing[9:])
        await asyncio.gather(self.roll_back_with_interruption(dump), self.crash(), *writers)
        await world.heal_all()
        await asyncio.sleep(5)
        shown = {key: await self.shown(key) for key in self.keys}
        broken = {("lost", key) for key in self.acknowledged if b"meanwhile" not in shown[key]}
        broken |= {("undeleted", key) for key in self.deleted if shown[key]}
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


def test_planted_bug_undoes_a_delete():
    with roll_back_bugs.outlives_unread_deletes():
        assert any(rule == "undeleted" for seed in range(20) for rule, _ in broken_rules(seed))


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


async def touch(world, key, ttl_s):
    options = RequestOptions(ttl_s=ttl_s)
    await world.ask("n2", lambda api: api.objects.touch(key, options, RequestScope(5.0)))


@pytest.mark.parametrize("key", [PLAIN, CONSISTENT])
@pytest.mark.parametrize("pause_s", [0, 100])
def test_only_a_touch_before_the_roll_back_is_undone(key, pause_s):
    async def scenario(world):
        await write(world, "n1", key, b"session", ttl_s=2000)
        dump = await take_dump(world)
        await touch(world, key, 99)
        assert await roll_back(world, dump) == {"rolled_back": 1}
        request = await begin(world, dump, roll_back=True)
        [(_, before)] = (await read(world, "n3", key)).values
        await asyncio.sleep(0.1)
        await touch(world, key, 9000)
        await asyncio.sleep(pause_s)
        for name in world.names:  # a new coordinator writes a consistent key again
            await world.stop(name)
            await asyncio.sleep(3)
            await read(world, min({*world.names} - {name}), key)
            await world.start_all()
        assert await send(world, dump, replace(request, dry_run=True)) == {"changed": 1}
        assert await send(world, dump, request) == {"changed": 1}
        [(_, after)] = (await read(world, "n3", key)).values
        assert after.expires_at_ms > before.expires_at_ms + 6_000_000
        assert after.modified_at_ms == before.modified_at_ms

    run(scenario)


@pytest.mark.parametrize("key", [PLAIN, CONSISTENT, Key(b"redis", b"0", b"k")])
@pytest.mark.parametrize("skew_ms", [0, -60_000])
def test_touch_that_confirms_the_live_expiry_is_kept(key, skew_ms):
    async def scenario(world):
        world.set_clock("n2", skew_ms)
        await asyncio.sleep(10)
        if key.bucket_type == b"redis":
            await redis(world, "n1", "SET k session EX 2000")
        else:
            await write(world, "n1", key, b"session", ttl_s=2000)
        dump = await take_dump(world)
        await touch(world, key, 0)
        await asyncio.sleep(0.1)
        request = await begin(world, dump, roll_back=True)
        await asyncio.sleep(0.1)
        await touch(world, key, 0)
        assert await send(world, dump, request) == {"changed": 1}

    run(scenario)


@pytest.mark.parametrize(
    "bucket",
    [b"causal", *(pytest.param(name, marks=pytest.mark.thorough) for name in [*POLICIES][1:])],
)
@pytest.mark.parametrize("change", ["touch", "delete", "delete with a context"])
def test_change_between_the_read_and_the_write_is_kept(bucket, change):
    key = Key(b"default", bucket, b"k")

    async def scenario(world):
        await write(world, "n1", key, b"good", ttl_s=60)
        dump = await take_dump(world)
        await write(world, "n1", key, b"bad", context=context_in(await read(world, "n1", key)))
        await asyncio.sleep(0.1)
        request = await begin(world, dump, roll_back=True)
        has_read, is_changed = asyncio.Event(), asyncio.Event()

        def paused(right):
            async def store(*arguments):
                has_read.set()
                await is_changed.wait()
                await right(*arguments)

            return store

        async def make_change():
            await has_read.wait()
            context = context_in(await read(world, "n2", key))
            if change == "touch":
                await touch(world, key, 9000)
            else:
                await remove(world, "n2", key, context=None if change == "delete" else context)
            is_changed.set()

        with replaced(DumpRestorer, "_store", paused):
            await asyncio.gather(send(world, dump, request), make_change())
        expected = [b"good"] if change == "touch" else []
        for pause_s in (0, 120):
            await asyncio.sleep(pause_s)
            assert bodies(await read(world, "n3", key)) == expected
            assert len(states_in(await take_dump(world))) == len(expected)
        for node in world.running_nodes():
            assert bool(node.stores.objects.get(encode_key(key))) == bool(expected)

    run(scenario)


@pytest.mark.parametrize("change", ["delete", pytest.param("expiry", marks=pytest.mark.thorough)])
def test_slow_roll_back_does_not_undelete_what_was_removed_meanwhile(change):
    keys = [PLAIN, Key(b"default", b"siblings", b"k"), CONSISTENT]

    async def scenario(world):
        for key in keys:
            await write(world, "n1", key, b"good")
        await redis(world, "n1", "SET k good", "RPUSH jobs a")
        dump = await take_dump(world)
        request = await begin(world, dump, roll_back=True, undelete=True)
        await asyncio.sleep(0.1)
        for key in keys:
            await (remove(world, "n2", key) if change == "delete" else touch(world, key, 1))
        await redis(world, "n2", "DEL k" if change == "delete" else "EXPIRE k 1", "LPOP jobs")
        for _ in range(7):  # other pages
            await asyncio.sleep(50)
            await world.ask("n3", lambda api: api.installed[DumpService].restore_keys(request))
        assert await send(world, dump, request) == {"changed": 5}

        await asyncio.sleep(340)
        assert not is_stored(world, PLAIN)
        with pytest.raises(BadRequest, match="--before"):
            await send(world, dump, request)
        with pytest.raises(BadRequest, match="--before"):
            await begin(world, dump, roll_back=True, undelete=True)
        assert await roll_back(world, dump, undelete=True, before_ms=request.before_ms) == {
            "undeleted": 5
        }

    run(scenario)


@pytest.mark.parametrize(
    ("is_own", "options"),
    [
        (True, {"undelete": True}),
        (False, {}),
        (False, {"replace": True}),
        pytest.param(False, {"undelete": True, "replace": True}, marks=pytest.mark.thorough),
    ],
)
def test_slow_and_resumed_restore_keeps_later_deletes(is_own, options):
    keys = [*(Key(b"default", name, b"k") for name in POLICIES), CONSISTENT]

    async def scenario(world):
        for key in keys:
            await write(world, "n1", key, b"good")
        await redis(world, "n1", "SET s good", "RPUSH jobs a", BOARD)
        header, pages = await take_dump(world)
        dump = header if is_own else replace(header, origin=DumpOrigin("lost", 1)), pages
        request = await begin(world, dump, **options)
        await asyncio.sleep(0.1)
        for key in keys:
            await remove(world, "n2", key)
        await redis(world, "n2", "DEL s", "LPOP jobs", "DEL k")
        for _ in range(4):
            await asyncio.sleep(50)
            await world.ask("n3", lambda api: api.installed[DumpService].restore_keys(request))
        resumed = await begin(world, dump, "n2", **options)
        assert await send(world, dump, resumed) == {"changed" if request.undelete else "deleted": 8}

        await until(lambda: not is_stored(world, PLAIN), within_s=600, every_s=20)
        with pytest.raises(BadRequest, match="--before"):
            await send(world, dump, request)
        with pytest.raises(BadRequest, match="--before"):
            await begin(world, dump, **options)

    run(scenario)


def test_restore_keeps_a_delete_between_the_read_and_the_update():
    async def scenario(world):
        await write(world, "n1", CONSISTENT, b"good")
        await redis(world, "n1", "SET k good")
        dump = await take_dump(world)
        await redis(world, "n1", "DEL k")  # only the coordinator can tell that it is deleted again
        await asyncio.sleep(0.1)
        request = await begin(world, dump, undelete=True, replace=True)
        has_read, is_deleted = asyncio.Event(), asyncio.Event()

        def paused(right):
            async def store(*arguments):
                has_read.set()
                await is_deleted.wait()
                await right(*arguments)

            return store

        async def delete():
            await has_read.wait()
            await remove(world, "n2", CONSISTENT)
            await redis(world, "n2", "SET k later", "DEL k")
            is_deleted.set()

        with replaced(DumpRestorer, "_store", paused):
            await asyncio.gather(send(world, dump, request), delete())
        assert not bodies(await read(world, "n3", CONSISTENT))
        assert await redis(world, "n3", "GET k") == [None]

    run(scenario)


def test_roll_back_notices_a_lapse_although_another_has_renewed_the_hold():
    async def scenario(world):
        await write(world, "n1", PLAIN, b"good")
        dump = await take_dump(world)
        stalled = await begin(world, dump, roll_back=True, undelete=True)
        await asyncio.sleep(0.1)
        await remove(world, "n2", PLAIN)
        await until(lambda: not is_stored(world, PLAIN), within_s=600, every_s=5)
        await begin(world, dump, roll_back=True, undelete=True, selection_id=b"other")
        with pytest.raises(BadRequest, match="--before"):
            await send(world, dump, stalled)

    run(scenario)


def test_refused_roll_back_does_not_hold_tombstones():
    async def scenario(world):
        await write(world, "n1", PLAIN, b"good")
        dump = await take_dump(world)
        await begin(world, dump, roll_back=True, undelete=True)
        await asyncio.sleep(310)
        await remove(world, "n2", PLAIN)
        with pytest.raises(BadRequest, match="--before"):
            await begin(world, dump, roll_back=True, undelete=True)
        await until(lambda: not is_stored(world, PLAIN), within_s=200, every_s=5)

    run(scenario)


def test_isolated_node_with_a_wrong_clock_does_not_begin_a_roll_back():
    async def scenario(world):
        await write(world, "n1", PLAIN, b"good")
        dump = await take_dump(world)
        world.crash("n1")
        world.set_clock("n1", 86_400_000)
        split(world, ["n1"], ["n2", "n3"])
        await world.start("n1")
        with pytest.raises(NotReady, match="cluster time"):
            await begin(world, dump, roll_back=True, undelete=True)

    run(scenario)


@pytest.mark.parametrize("delay_s", [0.001, 0.02])
def test_flush_during_a_page_is_not_undone(delay_s):
    async def scenario(world):
        await redis(world, "n1", *(f"SET k{at} good" for at in range(300)))
        header, pages = await take_dump(world)
        await redis(world, "n1", *(f"SET k{at} bad" for at in range(300)))
        await asyncio.sleep(0.1)
        request = await begin(world, (header, pages), roll_back=True, undelete=True)

        async def flush():
            await asyncio.sleep(delay_s)
            assert await redis(world, "n2", "FLUSHDB") == ["OK"]

        async def roll():
            with pytest.raises((BadRequest, OutcomeUnknown), match="was flushed"):
                await send(world, (header, pages), request)

        await asyncio.gather(roll(), flush())
        assert await redis(world, "n3", "KEYS *") == [[]]

    run(scenario)


@pytest.mark.parametrize("undelete", [False, True])
def test_flush_between_the_read_and_the_update_is_not_undone(undelete):
    async def scenario(world):
        await redis(world, "n1", "SET k good")
        dump = await take_dump(world)
        await redis(world, "n1", "SET k bad")
        await asyncio.sleep(0.1)
        request = await begin(world, dump, roll_back=True, undelete=undelete)
        has_read, is_flushed = asyncio.Event(), asyncio.Event()

        def paused(right):
            async def store(*arguments):
                has_read.set()
                await is_flushed.wait()
                await right(*arguments)

            return store

        async def flush():
            await has_read.wait()
            await redis(world, "n1", "FLUSHDB")
            is_flushed.set()

        with replaced(DumpRestorer, "_store", paused), pytest.raises(OutcomeUnknown):
            await asyncio.gather(send(world, dump, request), flush())
        assert await redis(world, "n3", "GET k") == [None]

    run(scenario)


@pytest.mark.parametrize("bucket", [b"0", b"1"])
def test_interrupted_roll_back_is_not_continued_after_a_flush_of_its_bucket(bucket):
    async def scenario(world):
        await redis(world, "n1", "SET k good")
        dump = await take_dump(world)
        prefix = encode_bucket(Bucket(b"redis", bucket))
        options = {"roll_back": True, "undelete": True, "key_prefix": prefix}
        first = await begin(world, dump, **options)
        await redis(world, "n2", "FLUSHDB")
        await asyncio.sleep(3)
        if bucket == b"1":
            assert (await begin(world, dump, "n3", **options)).before_ms == first.before_ms
            return
        with pytest.raises(BadRequest, match=r"flushed.*--before"):
            await begin(world, dump, "n3", **options)
        assert await send(world, dump, await begin(world, dump, roll_back=True)) == {"missing": 1}
        forced = await begin(world, dump, before_ms=first.before_ms, **options)
        assert await send(world, dump, forced) == {"undeleted": 1}

    run(scenario)


def test_flush_stops_a_roll_back_that_would_undo_it():
    async def scenario(world):
        await redis(world, "n1", "SET k good")
        dump = await take_dump(world)
        await redis(world, "n1", "FLUSHDB")
        request = await begin(world, dump, roll_back=True, undelete=True)
        assert await send(world, dump, request) == {"undeleted": 1}
        await redis(world, "n2", "FLUSHDB")
        with pytest.raises(BadRequest, match="flushed"):
            await send(world, dump, request)
        assert await redis(world, "n3", "GET k") == [None]

    run(scenario)


@pytest.mark.parametrize("key", [PLAIN, Key(b"default", b"siblings", b"k"), CONSISTENT])
@pytest.mark.parametrize("change", ["put", "conditional put", "delete", "conditional delete"])
def test_later_write_through_a_node_with_a_slow_clock_is_kept(key, change):
    async def scenario(world):
        world.set_clock("n2", -60_000)
        await asyncio.sleep(10)
        await write(world, "n1", key, b"good")
        dump = await take_dump(world)
        request = await begin(world, dump, roll_back=True, undelete=True)
        await asyncio.sleep(0.1)
        view = await read(world, "n2", key)
        condition = if_match(view) if change.startswith("conditional") else None
        if change.endswith("put"):
            assert await write(world, "n2", key, b"later", condition, context_in(view))
        else:
            assert await remove(world, "n2", key, condition, context_in(view))
        assert await send(world, dump, request) == {"changed": 1}

    run(scenario)


@pytest.mark.parametrize("key", [PLAIN, CONSISTENT])
@pytest.mark.parametrize("full", [("n1", "n2"), ("n2", "n3"), ("n1", "n3")])
def test_roll_back_fails_until_full_disks_have_space(key, full):
    good = bytes(range(256)) * 400

    async def scenario(world):
        await write(world, "n1", key, good)
        dump = await take_dump(world)
        await write(world, "n1", key, b"bad", context=context_in(await read(world, "n1", key)))
        await asyncio.sleep(1)
        disks = [world.machines[name].disk for name in full]
        world.note_lack_of_space()
        for disk in disks:
            disk.bytes_max = disk.held_bytes
        request = await begin(world, dump, roll_back=True)
        with pytest.raises(DynamoError):
            await send(world, dump, request)
        with suppress(DynamoError):  # a repetition finds the value on one replica
            await send(world, dump, request)
            states = [node.stores.objects.get(encode_key(key)) for node in world.running_nodes()]
            assert sum(b"bad" not in state for state in states) >= 2
        for disk in disks:
            disk.bytes_max = SimulatedDisk().bytes_max
        await asyncio.sleep(10)
        assert set(await send(world, dump, request)) <= {"rolled_back", "identical"}
        for name in world.names:
            assert bodies(await read(world, name, key)) == [good]

    run(scenario, excused=["failed to store a write"])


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
        await remove(world, "n1", PLAIN)
        await asyncio.sleep(600)
        request = await begin(world, dump)
        assert await send(world, dump, replace(request, dry_run=True)) == {"created": 1}
        await begin(world, dump, completes=KeySelection())
        await asyncio.sleep(3)
        for name in world.names:
            world.crash(name)
        await world.heal_all()
        assert await send(world, dump, request, "n3") == {"missing": 1}

    run(scenario)
