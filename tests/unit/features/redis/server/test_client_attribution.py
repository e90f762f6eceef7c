"""The Traffic report attributes Redis commands to their clients."""

import pytest

from tests.support.redis_client import front_end
from tests.unit.features.redis.server.users import GET, PUT, user

LARGE = b"x" * 20_000


@pytest.mark.parametrize("depth", [1, 32])
@pytest.mark.parametrize("command", ["GET k{0}", "INCR k", "MGET a{0} b{0}"])
async def test_commands_and_errors_are_attributed_to_user(command, depth):
    async with front_end(logins="required") as at:
        await at.client.ask("AUTH", *await user(at, "alice", (GET, PUT)))
        for _ in range(32 // depth):
            await at.client.pipeline(*[command.format(number).split() for number in range(depth)])
        await at.client.ask("DEL", "k")
        traffic = await at.node.reports.traffic()
    (client,) = traffic.clients
    assert (client.name, client.estimate) == ("alice", traffic.buckets[0].estimate)
    assert [(row.code, row.client.name) for row in traffic.failures] == [("NOPERM", "alice")]


@pytest.mark.parametrize("depth", [1, 3])
@pytest.mark.parametrize("command", [("SET", "k"), ("HSET", "k", "f"), ("RPUSH", "k")])
async def test_large_write_is_reported(command, depth):
    async with front_end() as at:
        await at.client.pipeline(*[(*command, LARGE)] * depth)
        (value,) = (await at.node.reports.traffic()).large_values
    assert (value.key, value.client.name) == ("k", "127.0.0.1")
    assert value.size_bytes == pytest.approx(len(LARGE), abs=200)
