"""A batch and a task give the same answers, and store the same bytes."""

import asyncio
from dataclasses import replace
from random import Random

import pytest

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import (
    Add,
    AddInteger,
    Delete,
    GetAndDelete,
    SetText,
    Touch,
    Update,
)
from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.ids import encode_key
from dynamo.core.objects.touches import make_touch_marker
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import DynamoError
from dynamo.node.requests.key_request import WriteRequest
from dynamo.node.requests.scope import RequestScope
from dynamo.node.updates import updater
from tests.planted.replacing import replaced
from tests.simulation.support import lasting_faults
from tests.simulation.support.asking import key_of
from tests.simulation.support.copies import copies_by_node, primaries
from tests.simulation.support.scenario import in_world
from tests.support.batches import count_requests_without_tasks

pytestmark = pytest.mark.simulation

KEYS = [key_of(f"k{number}") for number in range(8)]
NEVER_MS = 2**45
OPERATIONS = [
    AddInteger(Kind.STRING, 1),
    SetText(b"7"),
    SetText(b"x", only_if="missing"),
    Add(Kind.SET, (b"member",)),
    Touch(NEVER_MS),
    GetAndDelete(),
    Delete(),
]
VALUES = [
    Value(body=b"one", modified_at_ms=1),
    Value(body=b"two", modified_at_ms=2, expires_at_ms=NEVER_MS),
    Value(body=b"", content_type="", deleted=True),
    make_touch_marker(NEVER_MS + 1),
]


def draw_preferred_acks(rng, write):
    """Let some writes wait for more disks than they require, as the built-in `dw` does."""
    preferred = rng.choice([0, 2, 3])
    return replace(write, preferred_acks=preferred) if preferred > write.required_acks else write


def drawn_request(rng, at, key, context):
    """Each read quorum includes one of any two replicas, so no answer is left to chance."""
    read = ReadQuorum(n=3, r=rng.choice([2, 3]), notfound_ok=rng.random() < 0.8)
    write = draw_preferred_acks(rng, WriteQuorum(n=3, w=rng.randint(1, 3)))
    if (kind := rng.random()) < 0.3:
        return at.get(key, replace(read, notfound_ok=True), RequestScope(5))
    if KEYS.index(key) % 2 and kind < 0.95:
        update = Update(tuple(rng.choices(OPERATIONS, k=rng.randint(1, 2))))
        return at.update(
            key, update, read, write, RequestScope(5), needs_first_primary=rng.random() < 0.5
        )
    what = rng.choice(VALUES), rng.choice([None, context]), write, rng.choice([*Conflicts])
    return at.put(key, *what, RequestScope(5), return_state=rng.random() < 0.5)


async def answer(request):
    try:
        await request
    except DynamoError as error:
        return type(error), error.definite
    shows_state = not isinstance(request, WriteRequest) or request.return_state
    return (
        shows_state and encode_siblings(request.state),
        getattr(request, "results", []),
        getattr(request, "clock", b""),
    )


def choose_path(world, *, in_tasks):
    now_ms = world.node("n1").cluster_ms()
    for node in world.running_nodes():
        batcher = node.coordinator.batcher
        # The paths differ in speed, and so in the time of a write and in the order of the keys.
        node.time.now_ms = node.time.majority_lower_bound_ms = lambda: now_ms
        dot_generator = node.stores.objects.dot_generator
        dot_generator.next_dot = lambda dot_generator=dot_generator: (dot_generator.actor, 0)
        count_requests_without_tasks(batcher)
        if in_tasks:
            batcher._serve = lambda batch, run=batcher._run_in_task: [*map(run, batch)]


def count_without_tasks(world):
    return sum(node.coordinator.batcher.without_task_count for node in world.running_nodes())


def with_instant_read(make_context):
    def make(*arguments, **options):
        context = make_context(*arguments, **options)
        return context._replace(read_at_ms=context.now_ms)

    return make


def history(seed, *, in_tasks):
    """All answers and stored states of some waves of key requests, and how many needed no task."""
    rng, results, counts = Random(seed), [], []

    async def wave(node, contexts):
        requests = [drawn_request(rng, node.coordinator, key, contexts.get(key)) for key in KEYS]
        results.extend(await asyncio.gather(*map(answer, requests)))
        contexts.update(
            {
                request.key: request.state.context()
                for request in requests
                if not isinstance(request, WriteRequest)
            }
        )

    async def scenario(world):
        await world.start_all()
        contexts = {}
        choose_path(world, in_tasks=in_tasks)
        for number in range(12):
            await world.call(rng.choice(world.names), lambda node: wave(node, contexts))
            await asyncio.sleep(0.5)
            stores = [node.stores.objects for node in world.running_nodes()]
            results.append([store.get(encode_key(key)) for store in stores for key in KEYS])
            missed = EMPTY.write(bytes([number + 1]) * 8, encode_value(VALUES[0]), {}, 0)
            for name in rng.sample(primaries(world.node("n1"), KEYS[0]), 2):
                merge = world.node(name).stores.objects.merge
                merge(encode_key(KEYS[0]), encode_siblings(missed), lambda _: None)
            await asyncio.sleep(0.1)
        counts.append(count_without_tasks(world))

    settings = replace(WorldOptions().settings, anti_entropy=False, siblings_max=4)
    # A latency spike would send a write to a different coordinator in only one of the two runs.
    options = WorldOptions(nodes=4, settings=settings, weather=LatencyProfile(spike_share=0))
    # A claim dates from its read, whose length differs too.
    with replaced(updater, "UpdateContext", with_instant_read):
        in_world(seed, options, scenario)
    return results, counts[0]


def test_update_reads_from_only_one_peer():
    async def scenario(world):
        await world.start_all()
        read, write = ReadQuorum(n=3, r=2), WriteQuorum(n=3, w=3)
        at, update = world.node("n1").coordinator, Update((OPERATIONS[0],))
        for _ in range(20):
            await world.call(
                "n1", lambda _: at.update(KEYS[0], update, read, write, RequestScope(5))
            )
        await asyncio.sleep(1)
        counted = world.sum_counters()
        assert counted["vnode_gets"] == 2 * 20 + counted["reads_hedged"]

    in_world(
        1, WorldOptions(settings=replace(WorldOptions().settings, anti_entropy=False)), scenario
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_batches_and_tasks_return_and_store_same_results(seed):
    batched, batched_count = history(seed, in_tasks=False)
    single, count_when_disabled = history(seed, in_tasks=True)
    assert batched == single
    assert batched_count > 60
    assert count_when_disabled == 0


# -- lasting faults --------------------------------------------------------------------------------

OBJECTS = [key_of(f"object{number}") for number in range(16)]
COUNTERS = [key_of(f"counter{number}") for number in range(8)]
STILL = LatencyProfile(base_s=(0.0004, 0.0004), jitter_s=0, spike_share=0, split_share=0)

STATES = {
    "down": (lasting_faults.down, {"nodes": 5}),
    "down without stand-ins": (lasting_faults.down, {"nodes": 3}),
    "lagging": (lasting_faults.lagging, {"nodes": 5}),
    "partitioned": (lasting_faults.partitioned, {"nodes": 5}),
    "moving": (lasting_faults.moving, {"nodes": 4}),
    "shared machines": (lasting_faults.healthy, {"nodes": 4, "shared": 2}),
}
SECOND_FAILURES = {
    "crash": lambda world: world.crash("n2"),
    "rejection": lambda world: world.node("n2").replica.set_accepts_writes(False),
    "full hints": lambda world: setattr(world.node("n2").stores.hints.quota, "bytes_max", 1),
}


def drawn_write(rng, at, key):
    how = {"sloppy": rng.random() < 0.7, "node_confirms": rng.choice([0, 2])}
    write = WriteQuorum(n=3, w=rng.choice([1, 2, 2, 3]), pw=rng.choice([0, 0, 2]), **how)
    write = draw_preferred_acks(rng, write)
    if key in COUNTERS:
        read = ReadQuorum(n=3, r=2, **how)
        return at.update(key, Update((OPERATIONS[0],)), read, write, RequestScope(5))
    what = rng.choice(VALUES[:3]), None, write, rng.choice([*Conflicts])
    return at.put(key, *what, RequestScope(5), return_state=True)


def drawn_read(rng, at, key):
    how = {"sloppy": rng.random() < 0.7, "node_confirms": rng.choice([0, 2])}
    return at.get(key, ReadQuorum(n=3, r=rng.choice([2, 2, 3]), **how), RequestScope(5))


def degraded_history(seed, state, failure, *, in_tasks):
    """The responses, copies and hints before and after a second failure interrupts a batch.

    Also returns the number of requests that needed no task before that failure.
    """
    rng, results, (enter, shape) = Random(seed), [], STATES[state]

    async def wave(world, name, draw, keys):
        def send(node):
            return asyncio.gather(*(answer(draw(rng, node.coordinator, key)) for key in keys))

        results.extend(await world.call(name, send))
        await asyncio.sleep(1.5)
        results.extend(copies_by_node(world, key) for key in keys)

    async def scenario(world):
        await world.start_all()
        names = await enter(world)
        world.switch_repairs({"hinted_handoff": False, "read_repair": False})
        choose_path(world, in_tasks=in_tasks)
        for draw in (drawn_write, drawn_read) * 2:
            await wave(world, rng.choice(names), draw, OBJECTS + COUNTERS)
        batched_count = count_without_tasks(world)
        own = [key for key in OBJECTS if "n1" in primaries(world.node("n1"), key)]
        world.loop.call_later(0.0002, SECOND_FAILURES[failure], world)  # the batch is in flight
        await wave(world, "n1", drawn_write, own)
        return batched_count

    settings = replace(WorldOptions().settings, anti_entropy=False)
    options = WorldOptions(settings=settings, weather=STILL, commit_s=(0.002, 0.002), **shape)
    batched_count = in_world(seed, options, scenario)
    return results, batched_count


@pytest.mark.sample_cases(6)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("failure", SECOND_FAILURES)
@pytest.mark.parametrize("state", STATES)
def test_batches_and_tasks_return_and_store_same_results_during_lasting_fault(state, failure, seed):
    batched, batched_count = degraded_history(seed, state, failure, in_tasks=False)
    single, count_when_disabled = degraded_history(seed, state, failure, in_tasks=True)
    assert batched == single
    assert batched_count > 30
    assert count_when_disabled == 0
