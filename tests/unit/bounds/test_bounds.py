"""No request of up to 1 MB takes more memory, or a longer turn, than `docs/http-api.md` says.

The requests follow from the tables of commands and routes. Measuring makes a node ten times as
slow, so all rows are tried at a smaller scale: requests, stored values, limits and bounds shrink by
one factor. What grows with the product of two sizes exceeds them. The costliest rows are also tried
at full size.
"""

import pytest

from dynamo.api import pace
from dynamo.resp import connection, output, plans
from dynamo.resp.commands.table import COMMANDS
from tests.search import sized
from tests.unit.bounds import http_requests, redis_requests
from tests.unit.bounds.meter import cost_of, exchange
from tests.unit.resp.talk import door

pytestmark = pytest.mark.slow

FULL_BYTES = 10**6
MEMORY_BYTES_MAX = 500 * 10**6
TURN_CALLS_MAX = 10 * 10**6

FIXED_BYTES = 3 * 10**6
FIXED_CALLS = {"redis": 30_000, "http": 200_000}
"""What does not shrink: 64 keys side by side, the 1,000 keys of a bulk request."""


@pytest.fixture(autouse=True)
def no_hurry(monkeypatch):
    """A deadline would spare a slow machine some of the work."""
    monkeypatch.setattr(connection, "STALL_S_MAX", 1800.0)
    monkeypatch.setattr(plans, "TIMEOUT_S", 1800.0)


def scaled_settings(monkeypatch, size_bytes):
    share = size_bytes / FULL_BYTES
    monkeypatch.setattr(pace, "TURN_STEPS", int(pace.TURN_STEPS * share))
    monkeypatch.setattr(output, "REPLY_STEPS_MAX", int(output.REPLY_STEPS_MAX * share))
    return dict.fromkeys(("object_bytes_max", "queued_bytes_max"), int(50 * 2**20 * share))


def beyond_bounds(costs, size_bytes, protocol):
    share = size_bytes / FULL_BYTES
    memory_bytes_max = FIXED_BYTES + (MEMORY_BYTES_MAX - FIXED_BYTES) * share
    calls_max = FIXED_CALLS[protocol] + (TURN_CALLS_MAX - FIXED_CALLS[protocol]) * share
    return {
        name: cost
        for name, cost in costs.items()
        if cost.memory_bytes > memory_bytes_max or cost.turn_calls > calls_max
    }


async def redis_costs(commands, size_bytes, settings):
    costs, contents = {}, redis_requests.contents(size_bytes)
    async with door(**settings) as at:
        for command in commands:
            for database, fill in enumerate(contents):  # the first of a kind that it takes
                await at.talk.pipeline(("SELECT", database), ("DEL", 1), fill)
                if not command.needs:
                    break
                reply = await at.talk.ask(*redis_requests.example(command))
                if getattr(reply, "code", None) != "WRONGTYPE":
                    break
            for name, request in redis_requests.requests(command, size_bytes).items():
                await at.talk.pipeline(("DEL", 1), fill)
                sent = redis_requests.in_database(database, request)
                end = None if command.name == "quit" else redis_requests.END
                if command.name == "quit":
                    sent += redis_requests.encoded("QUIT")
                cost = await cost_of(exchange(at.server.port, sent, end))
                assert cost.answer.startswith(b"+OK"), (command.name, name)
                costs[command.name, name] = cost
    return costs


async def http_costs(is_wanted, size_bytes, settings):
    costs = {}
    async with http_requests.filled(size_bytes, **settings) as port:
        for name, text in http_requests.of_no_route(size_bytes).items():
            costs[name] = await cost_of(exchange(port, text.encode()))
        for route, requests in http_requests.by_route(size_bytes):
            for name, request in requests if is_wanted(route) else ():
                costs[route.name, name] = cost = await cost_of(exchange(port, request))
                assert not cost.answer.startswith(b"HTTP/1.1 500"), (route.name, name)
    return costs


@pytest.mark.timeout(1800)
async def test_each_redis_command_stays_within_the_bounds(monkeypatch):
    size_bytes = sized(1500, thorough=20_000)
    costs = await redis_costs(COMMANDS, size_bytes, scaled_settings(monkeypatch, size_bytes))
    assert not beyond_bounds(costs, size_bytes, "redis")


@pytest.mark.timeout(1800)
async def test_each_route_stays_within_the_bounds(monkeypatch):
    size_bytes = sized(1500, thorough=50_000)
    costs = await http_costs(lambda _: True, size_bytes, scaled_settings(monkeypatch, size_bytes))
    assert not beyond_bounds(costs, size_bytes, "http")


@pytest.mark.thorough
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", ["info", "mget", "del", "append", "sscan"])
async def test_the_costliest_commands_at_full_size(name):
    costs = await redis_costs([one for one in COMMANDS if one.name == name], FULL_BYTES, {})
    assert not beyond_bounds(costs, FULL_BYTES, "redis")


@pytest.mark.thorough
@pytest.mark.timeout(1800)
async def test_the_costliest_routes_at_full_size():
    parts = "/keys/{key}", "/bulk/get", "/datatypes/", "/restore/"
    costs = await http_costs(lambda route: any(one in route.path for one in parts), FULL_BYTES, {})
    assert not beyond_bounds(costs, FULL_BYTES, "http")


async def test_a_command_of_many_keys_lets_others_in():
    async with door() as at:
        request = redis_requests.in_database(0, redis_requests.encoded("MGET", *range(2000)))
        cost = await cost_of(exchange(at.server.port, request, redis_requests.END))
        assert cost.turn_calls < 120_000
