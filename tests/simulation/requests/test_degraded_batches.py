"""Batches keep their guarantees while a primary is down."""

import asyncio
from dataclasses import replace
from functools import partial
from itertools import count, islice

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import encode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.errors import HintsFull, NoDiskSpace, OutOfSpace
from dynamo.node.peers.dispatch import RequestDispatcher
from dynamo.node.requests.scope import RequestScope
from dynamo.rpc.messages.replicas import HintPuts
from dynamo.storage.tables import Table
from tests.simulation.support import lasting_faults
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.copies import convergence_problems, hints, misplaced_copies
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sockets import RedisSocket
from tests.simulation.support.stalls import Stalls

pytestmark = pytest.mark.simulation

W2, W3, R2 = WriteQuorum(n=3, w=2), WriteQuorum(n=3, w=3), ReadQuorum(n=3, r=2)
OPTIONS = WorldOptions(
    weather=LatencyProfile(spike_share=0, split_share=0),
    settings=replace(WorldOptions().settings, anti_entropy=False),
)


def with_n3_down(scenario, nodes=5, excused=(), **options):
    async def run(world):
        stalls = Stalls(world)
        await world.start_all()
        await lasting_faults.down(world)
        await scenario(world)
        assert not stalls.broken_rules()

    in_world(1, replace(OPTIONS, nodes=nodes, **options), run, excused=excused)


def slots_of(world, key):
    return dict(world.node("n1").view.route(encode_key(key), 3, sloppy=True).slots)


def keys_with(world, **slots):
    """Four keys of which n1 is a primary, and for which other nodes have the given roles."""
    keys = (key_of(f"k{number}") for number in islice(count(), 1000))
    wanted = {"n1": None, **slots}.items()
    found = [*islice((key for key in keys if wanted <= slots_of(world, key).items()), 4)]
    assert len(found) == 4
    return found


async def put_batch(world, keys, quorum, conflicts=Conflicts.SIBLINGS):
    """The error of each write, or None."""

    def send(node):
        puts = [
            node.coordinator.put(key, Value(body=b"v"), None, quorum, conflicts, RequestScope(5))
            for key in keys
        ]
        return asyncio.gather(*puts, return_exceptions=True)

    return [one if isinstance(one, Exception) else None for one in await world.call("n1", send)]


def task_count(world):
    return world.node("n1").coordinator.batcher.tasks_started


@pytest.fixture
def hint_messages(monkeypatch):
    sent, send = [], RequestDispatcher.send

    def record(dispatcher, node, request, *arguments, **options):
        if request.is_write and getattr(request, "stands_in_for", ""):
            sent.append(request)
        send(dispatcher, node, request, *arguments, **options)

    monkeypatch.setattr(RequestDispatcher, "send", record)
    return sent


def test_hints_share_a_message(hint_messages):
    async def scenario(world):
        keys = keys_with(world, n2="n3")
        assert await put_batch(world, keys, W3) == [None] * 4
        assert (len(hint_messages), task_count(world)) == (1, 0)
        assert [hints(world, key) for key in keys] == [[("n2", "n3")]] * 4
        assert not misplaced_copies(world, keys)
        await world.start_all()
        await until(lambda: not convergence_problems(world, keys), within_s=10, every_s=0.2)

    with_n3_down(scenario)


def test_acknowledgement_as_primary_does_not_count_for_a_rejected_hint():
    async def scenario(world):
        def reject_later(*arguments):
            world.loop.call_later(0.02, arguments[-1], HintsFull("full"))

        world.node("n2").stores.hints.merge = reject_later
        keys = keys_with(world, n2=None, n4=None) + keys_with(world, n2="n3")
        errors = await put_batch(world, keys, W3)
        assert [*map(type, errors)] == [type(None)] * 4 + [OutOfSpace] * 4
        assert task_count(world) == 4

    with_n3_down(scenario, nodes=4)


def test_stand_in_that_fails_after_the_response_is_replaced():
    async def scenario(world):
        keys = keys_with(world, n2="n3")
        spares = [{"n4", "n5"}.difference(slots_of(world, key)).pop() for key in keys]
        world.pause("n2")
        assert await put_batch(world, keys, W2) == [None] * 4
        world.crash("n2")
        await asyncio.sleep(1)
        assert [hints(world, key) for key in keys] == [[(spare, "n3")] for spare in spares]

    with_n3_down(scenario)


@pytest.mark.parametrize(
    ("conflicts", "delay_s", "min_s", "max_s"),
    [
        (Conflicts.SIBLINGS, 0.03, 0, 0.02),
        (Conflicts.LATEST, 0.03, 0.03, 0.05),
        (Conflicts.LATEST, 0.4, 0.1, 0.5),
        (Conflicts.LATEST, 1.8, 0.9, 1.2),
    ],
)
def test_only_writes_that_could_lose_data_wait_for_a_majority(conflicts, delay_s, min_s, max_s):
    async def scenario(world):
        for name in ("n1", "n2"):
            world.network.link(name, "n4").base_s = delay_s
        began_s = world.loop.time()
        assert await put_batch(world, keys_with(world, n2="n3"), W2, conflicts) == [None] * 4
        assert min_s < world.loop.time() - began_s < max_s

    with_n3_down(scenario, nodes=4)


def test_write_with_short_timeout_does_not_fail_by_waiting_for_a_majority():
    async def scenario(world):
        world.pause("n4")
        what = keys_with(world, n2="n3")[0], Value(body=b"v"), None, W2, Conflicts.LATEST
        began_s = world.loop.time()
        await world.call("n1", lambda node: node.coordinator.put(*what, RequestScope(0.33)))
        assert world.loop.time() - began_s < 0.07

    with_n3_down(scenario, nodes=4)


def test_full_hint_storage_on_the_coordinator_does_not_slow_writes():
    async def scenario(world):
        world.node("n1").stores.hints.quota.bytes_max = 1
        assert await put_batch(world, keys_with(world), W2) == [None] * 4
        assert task_count(world) == world.sum_counters()["hints_kept_by_coordinator"] == 0

    with_n3_down(scenario, nodes=3)


@pytest.mark.parametrize("keeps_hint", [True, False])
@pytest.mark.parametrize("delay_s", [0.0001, 0.03])
def test_failure_is_definite_only_if_the_coordinator_kept_no_hint(keeps_hint, delay_s):
    async def scenario(world):
        stores = world.node("n1").stores
        stores.hints.quota.bytes_max = 2**20 if keeps_hint else 1
        world.network.link("n1", "n2").base_s = delay_s
        rejection = NoDiskSpace("full")
        rejection.definite = True
        for name in ("n1", "n2"):
            engine = world.machines[name].engine
            engine.commit = partial(commit_only_hints, engine.commit, rejection)
        [error] = await put_batch(world, keys_with(world)[:1], W2)
        assert error.definite is not keeps_hint

    def commit_only_hints(commit, error, operations, on_done, *more, **options):
        if any(one.table is Table.OBJECTS for one in operations):
            return asyncio.get_running_loop().call_soon(on_done, error)
        return commit(operations, on_done, *more, **options)

    with_n3_down(scenario, nodes=3, excused=["failed to store a write"])


def test_coordinator_checks_paxos_stamps_of_its_own_hints(hint_messages):
    async def scenario(world):
        socket = RedisSocket(world, "n1")
        for expected in (1, 2):
            hint_messages.clear()
            replies = await socket.pipeline(*[("INCR", f"k{n}") for n in range(12)])
            assert replies == [expected] * 12
        assert hint_messages
        for message in hint_messages:
            assert message.stamps if type(message) is HintPuts else message.stamp

    with_n3_down(scenario, nodes=3)


def test_hints_on_a_cold_disk_do_not_block_the_event_loop():
    async def scenario(world):
        keys, quota = keys_with(world, n2="n3"), world.node("n2").stores.hints.quota
        assert await put_batch(world, keys[2:], W3, Conflicts.LATEST) == [None] * 2
        # The quota now fits two new hints, and must read the old ones to find room for the others.
        quota.bytes_max = 2 * world.node("n2").stores.hints.total_bytes + 16
        world.machines["n2"].engine.cache.evict_all()
        assert await put_batch(world, keys, W3, Conflicts.LATEST) == [None] * 4
        assert (world.node("n2").stores.hints.counts.stored, quota.refused) == (6, 0)

    with_n3_down(scenario, nodes=4, read_s=(0.001, 0.001))


def test_large_collection_gets_its_hint_and_leaves_other_keys_in_the_batch():
    async def scenario(world):
        socket, members = RedisSocket(world, "n1"), [f"{number:0100}" for number in range(1001)]
        for stored, added in enumerate((members[1:500], members[500:], members[:1]), start=1):
            assert await socket.ask("SADD", "large", *added) == len(added)
            await asyncio.sleep(0.1)
            assert sum(node.stores.hints.counts.stored for node in world.running_nodes()) == stored
        assert world.node("n1").replica.chunks.exist
        before = task_count(world)
        assert await put_batch(world, keys_with(world), W2) == [None] * 4
        assert task_count(world) == before

    with_n3_down(scenario, nodes=3)


@pytest.mark.parametrize("coordinator", ["n1", "n2"])
def test_read_asks_the_stand_in_once_a_second_primary_stalls(coordinator):
    async def scenario(world):
        key = keys_with(world, n2="n3")[0]
        assert await put_batch(world, [key], W3) == [None]
        world.pause("n4")
        began_s = world.loop.time()
        assert seen_in(await get(world, coordinator, key, R2)).values == {"v"}
        assert world.loop.time() - began_s < 0.02

    with_n3_down(scenario, nodes=4)


@pytest.mark.parametrize(("timeout_s", "min_s", "max_s"), [(0.1, 0, 0.02), (0.33, 0.03, 0.07)])
def test_read_without_siblings_asks_the_stand_in_when_its_grace_ends(timeout_s, min_s, max_s):
    async def read(node, key):
        request = node.coordinator.get(key, R2, RequestScope(timeout_s))
        request.conflicts = Conflicts.LATEST
        return await request

    async def scenario(world):
        key = keys_with(world, n2="n3")[0]
        assert await put_batch(world, [key], W3) == [None]
        world.pause("n4")
        began_s = world.loop.time()
        assert seen_in(await world.call("n1", partial(read, key=key))).values == {"v"}
        assert min_s < world.loop.time() - began_s < max_s

    with_n3_down(scenario, nodes=4)


def test_write_that_only_stand_ins_had_space_for_can_be_read():
    async def scenario(world):
        key = keys_with(world, n2="n3", n4=None)[0]
        world.note_lack_of_space()
        world.machines["n1"].disk.full = world.machines["n4"].disk.full = True
        await put(world, "n2", key, "v", W2)
        world.network.link("n1", "n4").base_s = 0.0004
        for pair in ("n1", "n2"), ("n2", "n1"), ("n4", "n1"), ("n2", "n4"), ("n4", "n2"):
            world.network.link(*pair).base_s = 0.0001
        for name in ("n1", "n2"):
            assert seen_in(await get(world, name, key, R2)).values == {"v"}

    still = replace(OPTIONS.weather, jitter_s=0)
    with_n3_down(scenario, excused=["failed to store a write"], weather=still)


def test_cached_route_follows_further_failures_and_lagging_nodes():
    async def scenario(world):
        key, view = keys_with(world, n2="n3", n4=None)[0], world.node("n1").view
        view.reachable.remove("n2")
        assert slots_of(world, key) == {"n1": None, "n4": None, "n5": "n3"}
        for name in ("n1", "n4"):
            view.lagging = {name}
            assert [*slots_of(world, key)][-1] == name

    with_n3_down(scenario)
