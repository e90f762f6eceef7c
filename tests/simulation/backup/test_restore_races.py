"""No kind of restore undoes a touch or delete that is acknowledged after its start.

undeleted   a key whose delete was acknowledged is absent
untouched   a key whose touch was acknowledged expires
unrestored  a key that nobody has changed shows its dumped value
"""

import asyncio
from contextlib import suppress

import pytest
from msgspec.structs import replace

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, SetText, Update
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.datatypes.updates import state_after_update
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.expiry.restore_entries import is_restore_entry
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import DynamoError
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.node.dump_restorer import DumpRestorer
from dynamo.features.dumps.rules.contents import DumpOrigin, KeySelection, RestoreKeysRequest
from dynamo.node.requests.scope import RequestScope
from tests.planted import roll_back_bugs
from tests.planted.replacing import replaced
from tests.simulation.support.one_object import context_in, read, remove, write
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.restoring import states_in, take_dump
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

THREE = WorldOptions(nodes=3, partitions=2)
MERGING = Bucket(b"redis", b"1")
BUCKETS = {
    Bucket(b"default", b"causal"): {},
    Bucket(b"default", b"siblings"): {"allow_mult": True},
    Bucket(b"default", b"latest"): {"allow_mult": False},
    Bucket(b"consistent", b"b"): {},
    Bucket(b"redis", b"0"): {},
    MERGING: {"sloppy_quorum": True},
}
OPTIONS = {
    "newer dump": {},
    "own newer dump": {},
    "replace": {"replace": True},
    "undelete": {"undelete": True},
    "roll back": {"roll_back": True},
}
TOUCHED_TTL_S = 9000
FAILURES = (DynamoError, ProcessDied, ConnectionError)


def is_set(key):
    """Whether a key is a Redis set. The other Redis keys are strings."""
    return key.bucket_type == b"redis" and key.key >= b"k3"


def dumped_state(key, day):
    """The key as another cluster has dumped it, after one write on each day."""
    state = EMPTY
    for at in range(1, day + 1):
        body = b"day %d" % at
        if key.bucket_type == b"redis":
            update = Update((Add(Kind.SET, (body,)) if is_set(key) else SetText(body),))
            moment = UpdateContext(at, at, 0, 3)
            state = state_after_update(state, b"far away", 0, update, moment, 2**20).state
        else:
            policy = Conflicts.LATEST if key.bucket == b"latest" else Conflicts.SIBLINGS
            value = encode_value(Value(body=body, modified_at_ms=at, policy=policy))
            state = state.write(b"far away", value, state.version_vector(), 0)
    return encode_siblings(state)


class Trial:
    """One restore under concurrent touches and deletes, with a crash."""

    def __init__(self, world, kind):
        self.world = world
        self.kind = kind
        self.rng = world.rng("restore races")
        self.keys = [Key(*bucket, b"k%d" % at) for bucket in BUCKETS for at in range(6)]
        if kind == "roll back":  # it leaves such data types unchanged
            self.keys = [key for key in self.keys if key[:2] != MERGING]
        self.deleted = set()
        self.touched = set()

    def any_node(self):
        machines = self.world.machines
        return self.rng.choice([name for name in self.world.names if machines[name].is_serving])

    async def command(self, key, template):
        commands = f"SELECT {key.bucket.decode()}", template.format(key.key.decode())
        return (await redis(self.world, self.any_node(), *commands))[-1]

    async def send(self, request, day=None):
        if day is not None:
            states = [dumped_state(key, day) for key in self.keys]
            request = replace(request, keys=list(map(encode_key, self.keys)), states=states)
        return await self.world.ask(
            self.any_node(), lambda api: api.installed[DumpService].restore_keys(request)
        )

    async def put(self, key):
        if key.bucket_type == b"redis":
            await self.command(key, "SADD {} live" if is_set(key) else "SET {} live")
        else:
            context = context_in(await read(self.world, self.any_node(), key))
            await write(self.world, self.any_node(), key, b"live", context=context)

    async def delete(self, key):
        if key.bucket_type == b"redis":
            return await self.command(key, "DEL {}") == 1
        context = None
        if self.rng.random() < 0.5:
            context = context_in(await read(self.world, self.any_node(), key))
        if context and key.bucket_type == b"consistent":
            return await remove(self.world, self.any_node(), key, context=context)
        result = await self.world.ask(
            self.any_node(),
            lambda api: api.objects.delete(key, context, RequestOptions(), RequestScope(5.0)),
        )
        return result.was_there

    async def touch(self, key):
        if key.bucket_type == b"redis":
            return await self.command(key, f"EXPIRE {{}} {TOUCHED_TTL_S}") == 1
        options = RequestOptions(ttl_s=TOUCHED_TTL_S)
        result = await self.world.ask(
            self.any_node(), lambda api: api.objects.touch(key, options, RequestScope(5.0))
        )
        return result.was_there

    async def change_meanwhile(self, key):
        await asyncio.sleep(0.005 + self.rng.expovariate(10))
        change, acknowledged = self.rng.choice(
            [(self.delete, self.deleted), (self.touch, self.touched)]
        )
        with suppress(*FAILURES):
            if self.kind == "undelete" and change == self.delete:
                await self.put(key)
            if await change(key):
                acknowledged.add(key)

    async def shown(self, key):
        """The body of each value, and whether it expires."""
        if key.bucket_type == b"redis":
            reply = await self.command(key, "SMEMBERS {}" if is_set(key) else "GET {}")
            expires = await self.command(key, "TTL {}") > 0
            texts = reply if is_set(key) else filter(None, [reply])
            return [(text.encode(), expires) for text in texts]
        quorum = {"r": 3} if key.bucket_type == b"default" else {}
        values = (await read(self.world, "n1", key, **quorum)).values
        return [(one.body, bool(one.expires_at_ms)) for _, one in values if not one.deleted]

    async def begin(self):
        """Give the cluster its live keys, and begin the restore."""

        async def configure(node):
            await node.bucket_types.create(b"consistent", {"consistent": True})
            await node.bucket_types.activate(b"consistent")
            for bucket, properties in BUCKETS.items():
                if properties:
                    await node.bucket_properties.change(bucket, properties)

        await self.world.start_all()
        await self.world.call("n1", configure)
        await asyncio.sleep(30)
        header, _ = await take_dump(self.world)
        request = RestoreKeysRequest(origin=DumpOrigin("lost", 1), dumped_ms=header.began_at_ms)
        if self.kind.endswith("newer dump"):
            await self.send(request, day=1)
            await self.send(replace(request, completes=KeySelection()))
        else:
            await asyncio.gather(*map(self.put, self.keys))
        if self.kind == "undelete":
            await asyncio.gather(*map(self.delete, self.keys))
        await asyncio.sleep(0.1)
        if self.kind not in ("newer dump", "replace"):
            request = replace(request, origin=header.origin)
        request = replace(request, dumped_ms=header.began_at_ms + 1, **OPTIONS[self.kind])
        begun = await self.send(request)
        return replace(request, before_ms=begun.before_ms, held_since_ms=begun.held_since_ms)

    async def restore(self, request):
        def delayed(right):
            async def store(*arguments):
                await asyncio.sleep(self.rng.uniform(0, 0.2))
                await right(*arguments)

            return store

        await asyncio.sleep(self.rng.uniform(0, 0.05))
        with replaced(DumpRestorer, "_store", delayed):
            for _ in range(30):
                with suppress(*FAILURES):
                    return await self.send(request, day=2)
                await asyncio.sleep(1)
        raise AssertionError("the restore never succeeded")

    async def crash(self):
        await asyncio.sleep(self.rng.uniform(0, 0.5))
        self.world.crash(self.any_node())

    async def run(self):
        """Returns the broken rules."""
        request = await self.begin()
        changing = self.rng.sample(self.keys, 3 * len(self.keys) // 4)
        changes = map(self.change_meanwhile, changing)
        done, *_ = await asyncio.gather(self.restore(request), self.crash(), *changes)
        await self.world.heal_all()
        await asyncio.sleep(5)
        broken = set()
        for key, verdict in zip(self.keys, done.verdicts, strict=True):
            shown = dict(await self.shown(key))
            if key in self.deleted and shown:
                broken.add(("undeleted", key))
            # Without ordering, a dumped SET is concurrent with EXPIRE, and the longer expiry wins.
            is_concurrent_set = key[:2] == MERGING and not is_set(key)
            if key in self.touched and not (is_concurrent_set or (shown and all(shown.values()))):
                broken.add(("untouched", key))
            if key not in changing and verdict != "conflict" and b"day 2" not in shown:
                broken.add(("unrestored", key))
        return broken


def broken_rules(kind, seed):
    return in_world(seed, THREE, lambda world: Trial(world, kind).run())


@pytest.mark.parametrize("kind", OPTIONS)
@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(2, 30))]
)
def test_restore_keeps_racing_touches_and_deletes(kind, seed):
    assert not broken_rules(kind, seed)


@pytest.mark.parametrize("rule", ["undeleted", "untouched"])
@pytest.mark.parametrize(
    ("kind", "bug"),
    [
        ("newer dump", roll_back_bugs.omits_restore_entries),
        ("roll back", roll_back_bugs.outlives_unread_deletes),
    ],
)
def test_planted_bug_undoes_a_change(kind, bug, rule):
    with bug():
        assert any(rule in dict(broken_rules(kind, seed)) for seed in range(20))


def test_restored_keys_accept_newer_dumps_and_are_collected_after_a_racing_delete():
    async def scenario(world):
        trial = Trial(world, "newer dump")
        trial.keys = [key for key in trial.keys if key.bucket_type == b"default"][::6]
        request = await trial.begin()
        for day in 2, 3, 4:
            assert set((await trial.send(request, day)).verdicts) == {"updated"}
            assert set((await trial.send(request, day)).verdicts) == {"identical"}
            for key in trial.keys:
                assert await trial.shown(key) == [(b"day %d" % day, False)]

        def after_deletes(right):
            async def store(*arguments):
                assert all(await asyncio.gather(*map(trial.delete, trial.keys)))
                await right(*arguments)

            return store

        await asyncio.sleep(0.1)
        with replaced(DumpRestorer, "_store", after_deletes):
            await trial.send(request, day=5)
        assert set((await trial.send(request, day=5)).verdicts) == {"deleted"}
        assert not states_in(await take_dump(world))
        stores = [node.stores.objects for node in world.running_nodes()]
        await until(
            lambda: not any(store.get(encode_key(key)) for store in stores for key in trial.keys),
            within_s=900,
            every_s=20,
        )

    in_world(1, THREE, scenario)


def test_restored_value_is_stored_with_a_restore_entry():
    async def scenario(world):
        trial = Trial(world, "newer dump")
        key, *_ = trial.keys
        trial.keys = [key]
        assert (await trial.send(await trial.begin(), day=2)).verdicts == ["updated"]
        state = states_in(await take_dump(world))[key]
        assert any(map(is_restore_entry, state.entries))

    in_world(1, THREE, scenario)
