"""No request of up to 1 MB takes more memory or time than `docs/reference/limits.md` says.

The requests follow from the tables of commands and routes. Measuring makes a node ten times as
slow, so all rows are tried at a smaller scale: requests, stored values, limits and bounds shrink by
one factor. What grows with the product of two sizes exceeds them. The costliest requests are also
tried at full size, where one may take a minute.
"""

import gc

import pytest

from dynamo.api import freezes
from dynamo.core.datatypes import updates
from dynamo.features.redis.server import connection, plans
from dynamo.features.redis.server.commands.catalogue import CommandCatalogue
from dynamo.features.redis.server.commands.table import COMMANDS
from dynamo.node import work_budget
from dynamo.node.transactions.liveness import ActiveAttempts
from tests.search import sized
from tests.support.redis_client import front_end
from tests.unit.bounds import http_requests, redis_requests
from tests.unit.bounds.meter import cost_of, exchange

pytestmark = pytest.mark.slow

FULL_BYTES = 10**6
MEMORY_BYTES_MAX = 500 * 10**6
TURN_CALLS_MAX = 10 * 10**6

FIXED_BYTES = 3 * 10**6
FIXED_CALLS = {"redis": 30_000, "http": 200_000}
"""What does not shrink: 64 keys side by side, the 1,000 keys of a bulk request."""

COSTLIEST_OF_REDIS = (
    ("info", "a MULTI"),
    ("mget", "equal words"),
    ("del", "different words"),
    ("append", "a MULTI"),
    ("sscan", "a MULTI with a pattern"),
)

COSTLIEST_OF_HTTP = (
    ("readObject", "Accept: a, "),
    ("readObject", "X-Dynamo-Session: many tokens"),
    ("readObjects", "one key often in default"),
    ("readObjectsTyped", "one key often in multi"),
    ("updateDatatype", "a long path to many fields in map"),
    ("restorePage", "many sets in default"),
    ("restorePage", "many siblings in default"),
)


@pytest.fixture(autouse=True)
def no_hurry(monkeypatch):
    """A deadline would spare a slow machine some of the work."""
    monkeypatch.setattr(connection, "STALL_S_MAX", 1800.0)
    monkeypatch.setattr(plans, "TIMEOUT_S", 1800.0)
    monkeypatch.setattr(freezes, "FREEZE_S_MIN", 1800.0)  # a profiled iteration can take seconds
    # Otherwise a busy machine leaves locks behind, and later commands wait for each to time out.
    monkeypatch.setattr(ActiveAttempts, "patience_s", lambda _: 1800.0)


@pytest.fixture(autouse=True)
def no_earlier_garbage():
    """A collection during a request would count the finalizers of earlier tests' objects."""
    gc.collect()


def scaled_settings(monkeypatch, size_bytes):
    fraction = size_bytes / FULL_BYTES
    monkeypatch.setattr(work_budget, "TURN_STEPS", int(work_budget.TURN_STEPS * fraction))
    monkeypatch.setattr(work_budget, "SLICE_STEPS", int(work_budget.SLICE_STEPS * fraction))
    monkeypatch.setattr(plans, "REPLY_STEPS_MAX", int(plans.REPLY_STEPS_MAX * fraction))
    monkeypatch.setattr(updates, "RANKED_MAX", int(updates.RANKED_MAX * fraction))
    return dict.fromkeys(("object_bytes_max", "queued_bytes_max"), int(50 * 2**20 * fraction))


def beyond_bounds(costs, size_bytes, protocol):
    fraction = size_bytes / FULL_BYTES
    memory_bytes_max = FIXED_BYTES + (MEMORY_BYTES_MAX - FIXED_BYTES) * fraction
    calls_max = FIXED_CALLS[protocol] + (TURN_CALLS_MAX - FIXED_CALLS[protocol]) * fraction
    return {
        name: cost
        for name, cost in costs.items()
        if cost.memory_bytes > memory_bytes_max or cost.turn_calls > calls_max
    }


async def redis_costs(commands, size_bytes, settings, only=None):
    costs, contents = {}, redis_requests.contents(size_bytes)
    async with front_end(**settings) as at:
        for command in commands:
            for database, fill in enumerate(contents):  # the first of a kind that it takes
                await at.client.pipeline(("SELECT", database), ("DEL", 1), fill)
                if not command.needs or "subscribe" in command.name:
                    break
                reply = await at.client.ask(*redis_requests.example(command))
                if getattr(reply, "code", None) != "WRONGTYPE":
                    break
            for name, request in redis_requests.requests(command, size_bytes).items():
                if only and (command.name, name) not in only:
                    continue
                await at.client.pipeline(("DEL", 1), fill)
                sent = redis_requests.in_database(database, request)
                end = None if command.name == "quit" else redis_requests.END
                if command.name == "quit":
                    sent += redis_requests.encode_command("QUIT")
                cost = await cost_of(exchange(at.server.port, sent, end))
                assert cost.answer.startswith(b"+OK"), (command.name, name)
                costs[command.name, name] = cost
    return costs


async def http_costs(size_bytes, settings, only=None):
    costs = {}
    async with http_requests.filled(size_bytes, **settings) as port:
        for name, text in http_requests.of_no_route(size_bytes).items() if only is None else ():
            costs[name] = await cost_of(exchange(port, text.encode()))
        for route, requests in http_requests.by_route(size_bytes):
            for name, request in requests:
                if only and (route.name, name) not in only:
                    continue
                costs[route.name, name] = cost = await cost_of(exchange(port, request))
                assert not cost.answer.startswith(b"HTTP/1.1 500"), (route.name, name)
    return costs


@pytest.mark.timeout(1800)
async def test_each_redis_command_stays_within_the_bounds(monkeypatch):
    size_bytes = sized(1500, thorough=5000)
    costs = await redis_costs(COMMANDS, size_bytes, scaled_settings(monkeypatch, size_bytes))
    assert not beyond_bounds(costs, size_bytes, "redis")


@pytest.mark.timeout(1800)
async def test_each_route_stays_within_the_bounds(monkeypatch):
    size_bytes = sized(1500, thorough=5000)
    costs = await http_costs(size_bytes, scaled_settings(monkeypatch, size_bytes))
    assert not beyond_bounds(costs, size_bytes, "http")


@pytest.mark.thorough
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("row", COSTLIEST_OF_REDIS, ids=": ".join)
async def test_costliest_commands_stay_within_bounds_at_full_size(row):
    commands = [one for one in COMMANDS if one.name == row[0]]
    costs = await redis_costs(commands, FULL_BYTES, {}, only=[row])
    assert row in costs
    assert not beyond_bounds(costs, FULL_BYTES, "redis")


@pytest.mark.thorough
@pytest.mark.timeout(1800)
async def test_costliest_routes_stay_within_bounds_at_full_size():
    costs = await http_costs(FULL_BYTES, {}, only=COSTLIEST_OF_HTTP)
    assert costs.keys() == set(COSTLIEST_OF_HTTP)
    assert not beyond_bounds(costs, FULL_BYTES, "http")


async def test_multi_key_command_yields_to_event_loop():
    async with front_end() as at:
        request = redis_requests.in_database(0, redis_requests.encode_command("MGET", *range(2000)))
        cost = await cost_of(exchange(at.server.port, request, redis_requests.END))
        assert cost.turn_calls < 120_000


async def test_cost_of_building_the_command_catalogue_is_linear():
    """The first COMMAND of a process builds it, so other tests see this cost in some orders."""

    async def build(rows):
        CommandCatalogue(lambda: rows).count(None, [])

    half = await cost_of(build(COMMANDS[::2]))
    whole = await cost_of(build(COMMANDS))
    assert whole.turn_calls < 2.3 * half.turn_calls
