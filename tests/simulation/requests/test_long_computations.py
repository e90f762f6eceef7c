"""Long requests take turns on each node, without delaying short ones or changing any result."""

import asyncio
import random

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, Update
from dynamo.core.datatypes.read_costs import member_decoding_steps
from dynamo.core.ids import Bucket, Key, encode_bucket
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum
from dynamo.errors import DeadlineExceeded
from dynamo.node import work_budget
from dynamo.node.part import IncomingCall
from dynamo.node.requests.scope import RequestScope
from dynamo.rpc.messages.coverage import KeysPage, ListKeys
from tests.simulation.support.asking import get
from tests.simulation.support.redis_clients import RedisConnection, redis
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(partitions=8)
KEYS = [f"k{number}" for number in range(500)]
MEMBERS = [f"member-{number}".ljust(700, "x") for number in range(50)]
DATABASE = Bucket(b"redis", b"0")


async def fill(world):
    await world.start_all()
    await redis(world, "n1", *(f"SET {key} v" for key in KEYS))


async def list_keys(api):
    pages = api.buckets.list_keys(DATABASE, timeout_s=60.0)
    return sorted([key.decode() async for page in pages for key in page])


@pytest.mark.parametrize("seed", range(3))
def test_only_long_requests_wait_while_every_budget_is_used_up(seed, monkeypatch):
    rng = random.Random(seed)

    async def timed(request):
        await asyncio.sleep(rng.random())
        clock_s = asyncio.get_running_loop().time
        began_s = clock_s()
        result = await request
        return result, clock_s() - began_s

    async def scenario(world):
        await fill(world)
        connection = RedisConnection(world, rng.choice(world.names))
        text = rng.randbytes(20_000).hex()
        await connection.ask("SELECT 1", ("SET", "text", text))
        monkeypatch.setattr(work_budget, "TURN_STEPS", 0)

        listings = asyncio.gather(*(timed(world.ask(node, list_keys)) for node in world.names))
        commands = [("GET", "text"), ("INCR", "count"), ("SADD", "small", *["member"] * 200)]
        for command in rng.choices(commands, k=50):
            _, took_s = await timed(connection.ask(command))
            assert took_s < work_budget.WAIT_S_MAX, command[0]
        for keys, took_s in await listings:
            assert keys == sorted(KEYS)
            assert took_s >= work_budget.WAIT_S_MAX

    in_world(seed, OPTIONS, scenario)


def test_read_of_large_set_waits_for_at_most_half_of_its_timeout(monkeypatch):
    async def write_and_read(api):
        await api.buckets.types.create(b"sets", {"datatype": "set"})
        await api.buckets.types.activate(b"sets")
        key = Key(b"sets", b"b", b"k")
        update = Update((Add(Kind.SET, tuple(map(str.encode, MEMBERS))),))
        await api.datatypes.apply_operations(key, update, NO_OPTIONS, RequestScope(5.0))
        monkeypatch.setattr(work_budget, "TURN_STEPS", 0)
        began_s = api.stopwatch_s()
        found = await api.datatypes.read(key, NO_OPTIONS, RequestScope(0.4))
        assert len(found.content.root.children) == len(MEMBERS)
        assert api.stopwatch_s() - began_s == pytest.approx(0.2, abs=0.05)

    async def scenario(world):
        await world.start_all()
        await world.ask("n1", write_and_read)

    in_world(0, OPTIONS, scenario)


@pytest.mark.parametrize(("frozen_s", "reply_type"), [(0.6, KeysPage), (3.0, DeadlineExceeded)])
def test_waiting_page_is_read_only_before_its_deadline(frozen_s, reply_type, monkeypatch):
    request = ListKeys(0, encode_bucket(DATABASE), b"", 500, False, "", Conflicts.SIBLINGS)
    replies = []

    async def ask_as_peer(node):
        incoming = IncomingCall("n2", node.ctx.clock_s() + 2.0, replies.append)
        node.links.served[ListKeys](request, incoming)

    async def scenario(world):
        await fill(world)
        await world.ask("n1", list_keys)
        monkeypatch.setattr(work_budget, "TURN_STEPS", 0)
        await world.call("n1", ask_as_peer)
        assert not replies
        world.pause("n1")
        await asyncio.sleep(frozen_s)
        world.resume("n1")
        await asyncio.sleep(1)
        assert [type(reply) for reply in replies] == [reply_type]

    in_world(0, OPTIONS, scenario)


@pytest.mark.parametrize("size_bytes", [100_000, 300_000], ids=["compressed", "uncompressed"])
def test_large_string_is_not_charged_as_a_collection(size_bytes):
    async def scenario(world):
        await world.start_all()
        await redis(world, "n1", ("SET", "text", random.Random(0).randbytes(size_bytes // 2).hex()))
        state = await get(world, "n1", Key(*DATABASE, b"text"), ReadQuorum(n=3, r=2))
        assert len(state) == 1
        assert member_decoding_steps(state) == 0

    in_world(0, OPTIONS, scenario)
