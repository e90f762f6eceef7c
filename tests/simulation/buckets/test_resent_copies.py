"""The resent copy of a write that took effect never looks like a lost race."""

import asyncio

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.encoding.codec import decode_context
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import Key
from dynamo.core.retries.attempts import Attempt
from dynamo.core.values import Keep, Value
from dynamo.core.versioning.conditions import ONLY_CREATES, Condition
from dynamo.errors import ConditionFailed, OutcomeUnknown, RequestError
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.copies import primaries
from tests.simulation.support.one_object import bodies, read, remove, write
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = Key(b"default", b"b", b"k")
OPTIONS = WorldOptions(nodes=3, partitions=8, weather=LatencyProfile(spike_share=0))
UPDATES = "dynamo.node.extensions.updates"


class Request:
    """A put with an idempotency key, which can be sent several times."""

    def __init__(self, world, context, condition, *, keep=None, has_session=False):
        self._world = world
        time_ms = world.node("n1").cluster_ms()
        self._attempt = Attempt(time_ms.to_bytes(6) + world.rng(str(time_ms)).randbytes(10), 1)
        self._terms = KEY, Value(body=b"own", modified_at_ms=time_ms), context
        self._options = RequestOptions(keep=keep)
        self._condition = condition
        self._has_session = has_session

    async def send(self, node):
        """Returns the class of a definite error, `OutcomeUnknown` for any other, or None."""
        scope = RequestScope(5.0, session=SessionState() if self._has_session else None)
        terms = *self._terms, self._options, scope
        safeguards = {"condition": self._condition, "attempt": self._attempt}
        try:
            await self._world.ask(node, lambda api: api.objects.put(*terms, **safeguards))
        except RequestError as error:
            return type(error) if error.definite else OutcomeUnknown
        return None


def run(steps):
    async def scenario(world):
        await world.start_all()
        return await steps(world, *primaries(world.node("n1"), KEY))

    return in_world(1, OPTIONS, scenario)


async def prepare_update(world, node, *, is_conditional=True, **options):
    await write(world, node, KEY, b"first", w=3)
    view = await read(world, node, KEY)
    condition = Condition(if_match=(view.etag(),)) if is_conditional else None
    return Request(world, decode_context(view.context), condition, **options)


async def copy_to_another_node(world, first, second, third):
    request = await prepare_update(world, first)
    assert await request.send(second) is None
    await write(world, third, KEY, b"newer")
    return await request.send(third)


async def copy_of_a_create_after_a_delete(world, first, second, _third):
    request = Request(world, None, ONLY_CREATES)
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


RECEIVER = f"{UPDATES}.late_attempts.LateAttemptGuard.record_and_check_for_copy"
RULES = {
    copy_to_another_node: f"{UPDATES}.resent_writes.ResentWrites.record",
    copy_of_a_create_after_a_delete: f"{UPDATES}.resent_writes.ResentWrites.record",
    copy_to_a_new_coordinator: f"{UPDATES}.resent_writes._has_unseen_writer",
    copy_with_a_session: RECEIVER,
    copy_that_keeps_attributes_after_a_delete: RECEIVER,
}


@pytest.mark.parametrize("steps", RULES)
def test_copy_of_a_replaced_write_has_an_unknown_outcome(steps):
    assert run(steps) is OutcomeUnknown


@pytest.mark.parametrize("steps", RULES)
def test_copy_is_misjudged_without_its_rule(monkeypatch, steps):
    monkeypatch.setattr(RULES[steps], lambda *_: False)
    assert run(steps) is not OutcomeUnknown


def test_copy_that_is_too_old_to_be_remembered_has_an_unknown_outcome(monkeypatch):
    monkeypatch.setattr("dynamo.core.retries.recent_attempts.GENERATION_SIZE", 1)

    async def steps(world, first, *_):
        requests = []
        for _ in range(3):
            requests.append(await prepare_update(world, first))
            assert await requests[-1].send(first) is None
        return await requests[0].send(first)

    assert run(steps) is OutcomeUnknown


def test_copy_of_the_current_value_succeeds():
    async def steps(world, first, second, _third):
        request = await prepare_update(world, first)
        assert [await request.send(node) for node in (first, second)] == [None, None]
        assert bodies(await read(world, first, KEY)) == [b"own"]

    run(steps)


@pytest.mark.parametrize("has_taken_over", [False, True])
def test_lost_race_fails_its_condition_every_time(has_taken_over):
    async def steps(world, first, second, third):
        if has_taken_over:
            assert await (await prepare_update(world, first)).send(first) is None
            world.crash(first)
            await asyncio.sleep(1)
            assert await Request(world, None, Condition(if_match=("*",))).send(second) is None
        else:
            await write(world, third, KEY, b"first")
        await asyncio.sleep(0.01)
        view = await read(world, second, KEY)
        request = Request(world, decode_context(view.context), Condition(if_match=(view.etag(),)))
        await write(world, third, KEY, b"newer")
        assert [await request.send(second) for _ in range(2)] == [ConditionFailed] * 2

    run(steps)
