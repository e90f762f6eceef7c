"""Read-your-writes by token, with R = W = 1 and a new session object for each request."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, Remove, Update
from dynamo.core.ids import Key, encode_key
from dynamo.core.values import Value
from dynamo.errors import DeadlineExceeded
from dynamo.node.peers.inbound import InboundRequestGate
from dynamo.node.requests.scope import RequestScope
from dynamo.rpc.messages.replicas import FindCopies, ReplicaGet
from dynamo.settings.schema import ClusterConfig
from tests.benchmarks.sessions import visit
from tests.simulation.support.asking import key_of
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split
from tests.simulation.support.streams import hold

pytestmark = pytest.mark.simulation

UNREPAIRED = WorldOptions(
    partitions=8,
    cluster=ClusterConfig(stragglers_s_max=1.0),
    settings=replace(
        WorldOptions().settings,
        replica_timeout_s=1.0,
        hinted_handoff=False,
        anti_entropy=False,
        read_repair=False,
    ),
)
KEY = key_of("k")
SET = Key(b"redis", b"0", b"s")
ONE = RequestOptions(r=1, w=1, dw=1)


async def put(world, at, body, token="new", asked=ONE):
    async def request(api):
        session, value = (
            api.objects.decode_session_token(token),
            Value(body=body, modified_at_ms=api.wall_ms()),
        )
        await api.objects.put(KEY, value, None, asked, RequestScope(5.0, session=session))
        return session.to_token()

    return await world.ask(at, request)


async def shown(world, at, token):
    view = await world.ask(
        at,
        lambda api: api.objects.get(
            KEY, ONE, RequestScope(60.0, session=api.objects.decode_session_token(token))
        ),
    )
    return [value.body for _, value in view.values if not value.deleted]


async def cut_off(world, *names):
    for name in names:
        for other in sorted(set(world.names) - set(names)):
            world.network.cut(name, other, Cut.REFUSE)
            world.network.cut(other, name, Cut.REFUSE)
    await asyncio.sleep(0.1)


def test_session_read_finds_write_on_stand_in_or_fails_quickly():
    async def scenario(world):
        await world.start_all()
        first, *_ = owners = primaries(world.node("n1"), KEY)
        [stand_in] = set(world.names) - set(owners)
        await cut_off(world, stand_in)
        token = await put(world, stand_in, b"mine")
        assert await shown(world, first, "new") == []
        began_s = world.loop.time()
        with pytest.raises(DeadlineExceeded, match=stand_in):
            await shown(world, first, token)
        assert world.loop.time() - began_s < 2.1
        await world.heal_all()
        assert holders(world, KEY) == {stand_in}
        assert await shown(world, first, token) == [b"mine"]

    in_world(1, replace(UNREPAIRED, nodes=4), scenario)


def test_later_session_write_wins_despite_clock_skew():
    async def scenario(world):
        await world.start_all()
        world.set_clock("n1", 30_000)
        await cut_off(world, "n1")
        token = await put(world, "n2", b"second", await put(world, "n1", b"first"))
        await world.heal_all()
        assert await shown(world, "n1", token) == [b"second"]

    in_world(1, UNREPAIRED, scenario)


def test_removal_in_session_sees_member_added_through_other_node():
    async def change(world, at, operation, token):
        async def request(api):
            session = api.objects.decode_session_token(token)
            await api.datatypes.apply_operations(
                SET, Update((operation,)), ONE, RequestScope(5.0, session=session)
            )
            return session.to_token()

        return await world.ask(at, request)

    async def scenario(world):
        await world.start_all()
        await cut_off(world, "n1")
        token = await change(world, "n1", Add(Kind.SET, (b"apple",)), "new")
        await world.heal_all()
        await asyncio.sleep(5)
        assert holders(world, SET) == {"n1"}
        await change(world, "n2", Remove(Kind.SET, (b"apple",)), token)
        found = await world.ask(
            "n1", lambda api: api.datatypes.read(SET, RequestOptions(r=3), RequestScope(5.0))
        )
        assert found.content is None

    in_world(1, UNREPAIRED, scenario)


def test_session_read_of_collected_key_returns_not_found_while_node_is_down():
    async def scenario(world):
        await world.start_all()
        token = await put(world, "n1", b"v", asked=RequestOptions(w=2, ttl_s=1))
        await until(lambda: not holders(world, KEY), within_s=40, every_s=0.5)
        world.crash("n3")
        assert await shown(world, "n1", token) == []

    in_world(1, UNREPAIRED, scenario)


@pytest.mark.thorough
def test_only_clients_without_token_miss_own_writes_under_faults():
    def violations(*, with_token):
        return sum(visit(seed, 30.0, with_token=with_token)["violations"] for seed in range(3))

    assert violations(with_token=True) == 0 < violations(with_token=False)


def test_session_read_uses_the_late_replies_of_slow_primaries():
    async def scenario(world):
        await world.start_all()
        owners = primaries(world.node("n1"), KEY)
        others = sorted(set(world.names) - set(owners))
        token = await put(world, others[0], b"mine")
        await asyncio.sleep(1)
        for other in others:
            for owner in owners:
                world.network.link(other, owner).base_s = 0.7
                world.network.link(owner, other).base_s = 0.7
        assert await shown(world, others[0], token) == [b"mine"]

    in_world(1, WorldOptions(nodes=5, partitions=8), scenario)


def test_session_read_uses_a_reply_while_another_primary_is_silent(monkeypatch):
    handle = InboundRequestGate.handle

    def ignore_reads_at_n2(gate, request, *arguments, **options):
        if gate._me != "n2" or not isinstance(request, FindCopies | ReplicaGet):
            handle(gate, request, *arguments, **options)

    monkeypatch.setattr(InboundRequestGate, "handle", ignore_reads_at_n2)

    async def scenario(world):
        await world.start_all()
        split(world, ["n2"], ["n1", "n3"])
        token = await put(world, "n2", b"mine")
        await world.heal_all()
        began_s = world.loop.time()
        reading = asyncio.create_task(shown(world, "n1", token))
        await asyncio.sleep(0.7)
        await hold(world, ["n1"], [KEY], world.node("n2").stores.objects.get(encode_key(KEY)))
        assert await reading == [b"mine"]
        # The search after the first timeout finds the write, and must not wait for another.
        assert world.loop.time() - began_s < 2 * UNREPAIRED.settings.replica_timeout_s

    in_world(1, UNREPAIRED, scenario)
