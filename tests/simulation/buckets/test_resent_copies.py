"""The resent copy of a write has no second effect, and never looks like a lost race."""

import asyncio
from dataclasses import replace
from itertools import count

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, Update
from dynamo.core.encoding.codec import decode_context
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import Bucket, Key
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.core.retries.attempts import Attempt
from dynamo.core.values import Keep, Value
from dynamo.core.versioning.conditions import ONLY_CREATES, Condition
from dynamo.errors import ConditionFailed, OutcomeUnknown, RequestError
from dynamo.node.requests.scope import RequestScope
from dynamo.settings.schema import ClusterConfig
from tests.planted import request_bugs
from tests.simulation.support.copies import primaries
from tests.simulation.support.one_object import bodies, read, remove, write
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split

pytestmark = pytest.mark.simulation

KEY = Key(b"default", b"b", b"k")
COUNTER = Key(b"counters", b"b", b"k")
_NUMBERS = count()
OPTIONS = WorldOptions(
    nodes=5,
    partitions=8,
    cluster=ClusterConfig(bucket_types={"counters": {"datatype": "counter"}}),
    weather=LatencyProfile(spike_share=0),
)


def run(steps, key=KEY):
    async def scenario(world):
        await world.start_all()
        return await steps(world, *primaries(world.node("n1"), key))

    return in_world(1, OPTIONS, scenario)


class Request:
    """A write with an idempotency key, which can be sent several times."""

    def __init__(self, world, call, number=1):
        self._world, self._call = world, call
        node = next(one.node for one in world.machines.values() if one.node is not None)
        random = next(_NUMBERS).to_bytes(10)
        self._attempt = Attempt(node.cluster_ms().to_bytes(6) + random, number)

    async def send(self, node):
        """Returns the class of a definite error, `OutcomeUnknown` for any other, or None."""
        try:
            await self._world.ask(node, lambda api: self._call(api, self._attempt))
        except RequestError as error:
            return type(error) if error.definite else OutcomeUnknown
        return None


def put(world, context=None, condition=None, *, keep=None, has_session=False, number=1):
    def call(api, attempt):
        scope = RequestScope(5.0, session=SessionState() if has_session else None)
        value = Value(body=b"own", modified_at_ms=api.wall_ms())
        terms = KEY, value, context, RequestOptions(keep=keep), scope
        return api.objects.put(*terms, condition=condition, attempt=attempt)

    return Request(world, call, number)


def increment(world, key=COUNTER):
    terms = key, Update((AddInteger(Kind.COUNTER, 1),)), RequestOptions(), RequestScope(5.0)
    return Request(world, lambda api, one: api.datatypes.apply_operations(*terms, attempt=one))


async def _write_nothing(_timeout_s):
    pass


def bulk_write(world):
    bucket = Bucket(*KEY[:2])
    return Request(
        world, lambda api, one: api.retries.write_in_bulk_once(bucket, one, 5.0, _write_nothing)
    )


async def prepare_update(world, node, *, is_conditional=True, **options):
    await write(world, node, KEY, b"first", w=3)
    view = await read(world, node, KEY)
    condition = Condition(if_match=(view.etag(),)) if is_conditional else None
    return put(world, decode_context(view.context), condition, **options)


async def copy_to_another_node(world, first, second, third):
    request = await prepare_update(world, first)
    assert await request.send(second) is None
    await write(world, third, KEY, b"newer")
    return await request.send(third)


async def copy_of_a_create_after_a_delete(world, first, second, _third):
    request = put(world, None, ONLY_CREATES)
    assert await request.send(first) is None
    await remove(world, first, KEY)
    return await request.send(second)


async def copy_of_a_retry_after_a_delete(world, first, second, _third):
    request = put(world, number=2)
    assert await request.send(first) is None
    await remove(world, first, KEY)
    return await request.send(second)


async def copy_to_a_new_coordinator(world, first, second, third):
    request = await prepare_update(world, first)
    assert await request.send(first) is None
    world.crash(first)
    await write(world, third, KEY, b"newer")
    await asyncio.sleep(1)
    return await request.send(second)


async def copy_with_a_session(world, first, second, _third):
    request = await prepare_update(world, first, has_session=True)
    assert await request.send(second) is None
    await write(world, first, KEY, b"newer")
    return await request.send(second)


async def copy_that_keeps_attributes_after_a_delete(world, first, second, _third):
    request = await prepare_update(world, first, is_conditional=False, keep=Keep(ttl=True))
    assert await request.send(second) is None
    await remove(world, first, KEY, w=3)
    return await request.send(second)


async def copy_of_a_delete_after_a_put(world, first, second, _third):
    terms = KEY, None, RequestOptions(), RequestScope(5.0)
    request = Request(world, lambda api, attempt: api.objects.delete(*terms, attempt=attempt))
    await write(world, first, KEY, b"first")
    assert await request.send(first) is None
    await write(world, first, KEY, b"newer")
    return await request.send(second)


async def copy_of_a_touch(world, first, second, _third):
    terms = KEY, RequestOptions(ttl_s=60), RequestScope(5.0)
    request = Request(world, lambda api, attempt: api.objects.touch(*terms, attempt))
    await write(world, first, KEY, b"first")
    assert await request.send(first) is None
    return await request.send(second)


async def copy_on_a_side_without_primaries(world, *owners):
    others = sorted(set(world.names).difference(owners))
    split(world, owners, others, Cut.DROP)
    request = put(world)
    assert await request.send(others[0]) is None
    await write(world, others[0], KEY, b"newer")
    return await request.send(others[1])


async def copy_after_all_witnesses_have_restarted(world, *owners):
    await asyncio.sleep(1)
    request = put(world)
    assert await request.send(owners[0]) is None
    await remove(world, owners[0], KEY)
    for node in owners:
        world.crash(node)
    await asyncio.gather(*map(world.start, owners))
    await asyncio.sleep(1)
    outcome = await request.send(owners[1])
    assert await put(world).send(owners[1]) is None
    return outcome


RULES = {
    copy_to_another_node: request_bugs.witnesses_remember_no_claim,
    copy_of_a_create_after_a_delete: request_bugs.witnesses_remember_no_claim,
    copy_of_a_retry_after_a_delete: request_bugs.witnesses_remember_no_claim,
    copy_to_a_new_coordinator: request_bugs.claims_have_one_witness,
    copy_with_a_session: request_bugs.witnesses_remember_no_claim,
    copy_that_keeps_attributes_after_a_delete: request_bugs.witnesses_remember_no_claim,
    copy_of_a_delete_after_a_put: request_bugs.witnesses_remember_no_claim,
    copy_of_a_touch: request_bugs.witnesses_remember_no_claim,
    copy_on_a_side_without_primaries: request_bugs.witnesses_remember_no_claim,
    copy_after_all_witnesses_have_restarted: request_bugs.witnesses_are_never_unsure,
}


@pytest.mark.parametrize("steps", RULES)
def test_copy_of_a_replaced_write_has_an_unknown_outcome(steps):
    assert run(steps) is OutcomeUnknown


@pytest.mark.parametrize("steps", RULES)
def test_copy_is_misjudged_without_its_rule(steps):
    with RULES[steps]():
        assert run(steps) is not OutcomeUnknown


@pytest.mark.parametrize("new_request", [increment, bulk_write])
def test_one_of_concurrent_copies_is_applied(new_request):
    async def steps(world, *_):
        rng = world.rng("copies")

        async def send_copy(request, delay_s):
            await asyncio.sleep(delay_s)
            return await request.send(rng.choice(world.names))

        for delays_s in [(0, 0), (0, 0.001, 0.1)] * 5:
            request = new_request(world)
            outcomes = await asyncio.gather(*(send_copy(request, one) for one in delays_s))
            assert outcomes.count(None) == len(outcomes) - outcomes.count(OutcomeUnknown) == 1

    run(steps)


def test_copy_that_is_too_old_to_be_remembered_has_an_unknown_outcome(monkeypatch):
    monkeypatch.setattr("dynamo.node.requests.writes.claims.GENERATION_SIZE", 1)

    async def steps(world, first, *_):
        requests = []
        for _ in range(3):
            await asyncio.sleep(0.1)
            requests.append(increment(world))
            assert await requests[-1].send(first) is None
        return await requests[0].send(first)

    assert run(steps, COUNTER) is OutcomeUnknown


def test_copy_of_the_current_value_succeeds_without_a_new_version():
    async def steps(world, first, second, _third):
        request = await prepare_update(world, first)
        assert await request.send(first) is None
        await asyncio.sleep(0.1)
        before = await read(world, first, KEY)
        assert await request.send(second) is None
        after = await read(world, first, KEY)
        assert (bodies(after), after.etag()) == ([b"own"], before.etag())

    run(steps)


def test_copy_is_not_acknowledged_while_only_one_replica_has_its_value():
    async def steps(world, first, second, third):
        for node in second, third:
            world.machines[node].stall_s = lambda: 60.0
        request = put(world, {})
        sending = asyncio.ensure_future(request.send(first))
        await asyncio.sleep(0.01)
        outcome = await request.send(first)
        assert not sending.done()
        sending.cancel()
        return outcome

    assert run(steps) is OutcomeUnknown


def test_lost_race_fails_its_condition_every_time():
    async def steps(world, first, second, third):
        request = await prepare_update(world, first)
        await write(world, third, KEY, b"newer")
        for node in first, second:
            assert await request.send(node) is ConditionFailed
            await asyncio.sleep(0.01)

    run(steps)


def test_retry_succeeds_after_all_witnesses_have_restarted():
    async def steps(world, *owners):
        await asyncio.sleep(1)
        request = put(world, number=2)
        for node in owners:
            world.crash(node)
        await asyncio.sleep(1)
        await asyncio.gather(*map(world.start, owners))
        await asyncio.sleep(1)
        assert await request.send(owners[0]) is None

    run(steps)


@pytest.mark.parametrize("missing", [1, 2, 3])
@pytest.mark.parametrize("fault", ["crash", "pause"])
def test_writes_succeed_without_their_witnesses(fault, missing):
    async def steps(world, *owners):
        requests = [increment(world) for _ in range(6)]
        for node in owners[:missing]:
            getattr(world, fault)(node)
        node = min(set(world.names).difference(owners))
        assert set(await asyncio.gather(*(one.send(node) for one in requests))) == {None}

    run(steps, COUNTER)


def test_copies_have_no_effect_after_new_nodes_have_replaced_their_witnesses():
    keys = [COUNTER._replace(key=b"%d" % number) for number in range(20)]

    async def scenario(world):
        await world.start_all()
        joining = [world.add_machine(join="ask") for _ in range(4)]
        await asyncio.gather(*map(world.start, joining))
        await asyncio.sleep(2)
        requests = [increment(world, key) for key in keys]
        assert {await request.send("n1") for request in requests} == {None}
        await change_membership(world, MembershipChanges(join=joining))
        await world.wait_until_healthy()
        assert any(len({*primaries(world.node("n1"), key)} & {*joining}) > 1 for key in keys)
        assert await increment(world).send("n1") is None
        return {await request.send("n2") for request in requests}

    assert in_world(1, replace(OPTIONS, nodes=3), scenario) == {OutcomeUnknown}


def test_copy_has_no_effect_at_a_node_with_slow_links_to_all_witnesses():
    async def steps(world, *owners):
        await asyncio.sleep(1)
        request = increment(world)
        assert await request.send(owners[0]) is None
        node = min(set(world.names).difference(owners))
        for owner in owners:
            world.network.link(node, owner).base_s = 0.4
        return await request.send(node)

    assert run(steps, COUNTER) is OutcomeUnknown
