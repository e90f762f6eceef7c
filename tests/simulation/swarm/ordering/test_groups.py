"""Commands that share an update are answered as if each had run alone."""

import asyncio
import random
from collections import deque

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, Pop, Update
from dynamo.core.ids import Key
from dynamo.errors import DeadlineExceeded, QuorumError
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.updates.groups import OPERATIONS_MAX
from tests.simulation.support.copies import primaries
from tests.simulation.support.redis_clients import Error, RedisConnection, redis
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

KEY = Key(b"redis", b"0", b"k")
BOTH_PLACES = pytest.mark.parametrize("rank", [0, 1], ids=["coordinator", "forwarder"])


def story(scenario):
    """The scenario gets the world, and the primaries of the key `k`."""

    async def run(world):
        await world.start_all()
        await asyncio.sleep(1)
        await redis(world, "n1", "DEL k")  # begins the term
        await scenario(world, primaries(world.node("n1"), KEY))

    in_world(0, WorldOptions(partitions=8), run, excused=["failed to store a write"])


async def from_many(world, node, commands):
    replies = await asyncio.gather(*(redis(world, node, one) for one in commands))
    return [reply for (reply,) in replies]


async def from_one(world, node, commands):
    return await redis(world, node, *commands)


def shared(world):
    return sum(world.sum_counters()[name] for name in ("updates_grouped", "updates_pipelined"))


def terms_begun(world):
    metrics = (one for node in world.running_nodes() for one in node.metrics)
    return sum(one.read() for one in metrics if one.name == "coordinator_changes")


def script(source):
    return "EVAL", source, "1", "k"


def begin_pop(api, timeout_s=2.0):
    return api.datatypes.update(KEY, Update((Pop(Kind.LIST, 1),)), NO_OPTIONS, timeout_s)


@pytest.mark.parametrize("send", [from_many, from_one])
class TestMembers:
    @BOTH_PLACES
    def test_pipelined_commands_share_one_write_but_are_counted_individually(self, send, rank):
        @story
        async def _(world, nodes):
            before = world.sum_counters()
            assert await send(world, nodes[rank], ["INCR k"] * 12) == [*range(1, 13)]
            await asyncio.sleep(0.5)
            added = world.sum_counters() - before
            assert 0 < added["vnode_puts"] <= 3
            assert added["node_puts"] == shared(world) == 12

    def test_grouped_scripts_and_spops_use_independent_randomness(self, send):
        @story
        async def _(world, nodes):
            draws = [script("return math.random(1e9)")] * 12
            assert len({*await send(world, nodes[1], draws)}) == 12 == shared(world)
            await redis(world, "n1", ("SADD", "k", *map(str, range(1000))))
            popped = sorted(map(int, await send(world, nodes[1], ["SPOP k"] * 12)))
            assert len({*popped}) == 12
            assert popped[-1] - popped[0] > 100

    def test_grouped_scripts_see_increasing_time(self, send):
        @story
        async def _(world, nodes):
            logs = script(
                "local t = redis.call('time') redis.call('zadd', KEYS[1], t[1], t[1] .. t[2])"
                " return {redis.call('zcard', KEYS[1]), t[1] * 1e6 + t[2]}"
            )
            counts, instants = zip(*await send(world, nodes[1], [logs] * 100), strict=True)
            assert [*counts] == [*range(1, 101)]
            assert [*instants] == sorted(instants)

    def test_failed_script_rolls_back_only_its_own_changes(self, send):
        @story
        async def _(world, nodes):
            fails = script("redis.call('incrby', KEYS[1], 100) error('no')")
            replies = await send(world, nodes[1], ["INCR k", fails, "LPOP k"] * 4)
            assert replies[::3] == [1, 2, 3, 4]

    @pytest.mark.script_limit
    def test_endless_script_does_not_time_out_next_script(self, send):
        @story
        async def _(world, nodes):
            counts, endless = script("return redis.call('incr', KEYS[1])"), script("while 1 do end")
            first, refused, last = await send(world, nodes[1], [counts, endless, counts])
            assert (first, "timed out" in refused) == (1, True)
            assert last == 2 or "busy running long scripts" in last

    def test_commands_with_large_replies_are_not_grouped(self, send):
        @story
        async def _(world, nodes):
            await redis(world, "n1", ("RPUSH", "k", *["x" * 400_000] * 4))
            replies = await send(world, nodes[1], ["LPOP k"] * 4)
            assert [*map(len, replies)] == [400_000] * 4
            assert not shared(world)

    @BOTH_PLACES
    @pytest.mark.parametrize("full", [(0, 1, 2), (1, 2)], ids=str)
    def test_full_disks_do_not_lose_elements_or_change_coordinator(self, send, full, rank):
        @story
        async def _(world, nodes):
            await redis(world, "n1", ("RPUSH", "k", *"abcdef"))
            await asyncio.sleep(1)
            for at in full:
                disk = world.machines[nodes[at]].disk
                disk.full, disk.reserve_bytes = True, 2**20
            spaces = [world.node(nodes[at]).stores.objects.space for at in full]
            await until(lambda: all(space.has_given_up_freeing for space in spaces), within_s=5)
            terms = terms_begun(world)
            for job in "abcdef":
                pushed, popped = await send(world, nodes[rank], [f"RPUSH k {'x' * 900}", "LPOP k"])
                assert (popped, terms_begun(world)) == (job, terms)
            assert pushed.startswith("OOM")


def test_group_size_is_bounded():
    @story
    async def _(world, nodes):
        before = world.sum_counters()["coord_redirs"]
        await from_many(world, nodes[1], ["INCR k"] * (2 * OPERATIONS_MAX + 2))
        assert world.sum_counters()["coord_redirs"] - before == 3


def test_pop_cancelled_during_read_removes_nothing():
    @story
    async def _(world, nodes):
        async def pop(api):
            (cancelled := begin_pop(api)).begin(lambda _: None)
            world.loop.call_later(1e-5, cancelled.cancel)
            return await begin_pop(api)

        await redis(world, "n1", "RPUSH k a b c")
        await world.ask(nodes[0], pop)
        assert await redis(world, "n1", "LRANGE k 0 -1") == [["b", "c"]]


def test_timed_out_pop_removes_nothing_and_does_not_fail_group():
    @story
    async def _(world, nodes):
        async def pop(api):
            (hurried := begin_pop(api, 1e-5)).begin(lambda _: None)
            await begin_pop(api, 0.045)
            return hurried.error

        await redis(world, "n1", "RPUSH k a b c")
        error = await world.ask(nodes[0], pop)
        assert (type(error), error.definite) == (DeadlineExceeded, True)
        assert await redis(world, "n1", "LRANGE k 0 -1") == [["b", "c"]]


@BOTH_PLACES
def test_failed_watch_aborts_only_its_own_commands(rank):
    @story
    async def _(world, nodes):
        await (watcher := RedisConnection(world, nodes[rank])).ask("WATCH k")
        await redis(world, "n1", "INCR k")
        watched = watcher.ask("MULTI", "INCRBY k 100", "EXEC", "INCR k")
        others = from_many(world, nodes[rank], ["INCR k"] * 6)
        (*_, done, after), others = await asyncio.gather(watched, others)
        assert (done, sorted([after, *others])) == (None, [*range(2, 9)])


def test_push_is_not_grouped_ahead_of_failing_write(monkeypatch):
    monkeypatch.setattr("dynamo.core.datatypes.updates.MEMBERS_MAX", 10)

    @story
    async def _(world, nodes):
        independent = {"independent_keys": True}
        await world.call(
            nodes[1], lambda node: node.bucket_properties.change(DATABASES[0], independent)
        )
        too_many = "SADD", "other", *map(str, range(11))
        replies = await redis(world, nodes[1], "RPUSH k a", too_many, "RPUSH k b")
        assert [*map(type, replies)] == [int, Error, Error]


def test_increments_concurrent_with_flush_count_once():
    @story
    async def _(world, _nodes):
        async def client(at):
            for field in range(5 * at, 5 * at + 5):
                await redis(
                    world, world.names[at % 3], f"HINCRBY k {field} 1", f"HINCRBY k -{field} 1"
                )

        for _ in range(4):
            await redis(world, "n1", "DEL k")
            await asyncio.gather(redis(world, "n1", "FLUSHDB"), *map(client, range(12)))
            assert {*(await redis(world, "n1", "HVALS k"))[0]} == {"1"}


def test_pipelined_pushes_and_pops_match_deque_model():
    @story
    async def _(world, nodes):
        rng, model = random.Random(0), deque()
        for pushes in [0.9, 0.9, 0.5, 0.5, 0.2, 0.1, 0.1, 0.8, 0.0]:
            commands, wanted = [], []
            for end in rng.choices("LR", k=60):
                if rng.random() < pushes:
                    commands.append(f"{end}PUSH k {(text := rng.randbytes(100).hex())}")
                    (model.append if end == "R" else model.appendleft)(text)
                    wanted.append(len(model))
                else:
                    commands.append(f"{end}POP k")
                    wanted.append((model.pop if end == "R" else model.popleft)() if model else None)
            assert await redis(world, nodes[1], *commands, "LRANGE k 0 -1") == [*wanted, [*model]]


@pytest.mark.parametrize("asked", [{"w": 3}, {"dw": 3}], ids=str)
@pytest.mark.parametrize("place", [0, 1])
def test_grouped_request_keeps_its_own_quorum(asked, place):
    @story
    async def _(world, nodes):
        def increments(api):
            options = [NO_OPTIONS, NO_OPTIONS]
            options[place] = RequestOptions(**asked)
            update = Update((AddInteger(Kind.STRING, 1),))
            requests = [api.datatypes.update(KEY, update, one, 2.0) for one in options]
            return asyncio.gather(*map(result_of, requests), return_exceptions=True)

        async def result_of(request):
            return await request

        world.crash(nodes[2])
        await until(lambda: nodes[2] not in world.node(nodes[0]).view.reachable, within_s=30)
        answers = await world.ask(nodes[0], increments)
        assert isinstance(answers[place], QuorumError)
        assert not isinstance(answers[1 - place], Exception)
