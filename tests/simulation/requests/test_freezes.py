"""A node that resumes from a long freeze does not execute the writes that were waiting."""

import asyncio
import json

import pytest

from chaos.simulation.front_ends import REDIS_PORT
from dynamo.features.redis.server.commands.command import TIMEOUT_S
from tests.simulation.support.ports import run_with_ports

pytestmark = [pytest.mark.simulation]

KEYS = "/buckets/b/keys"


async def send_commands(client, *commands):
    """Send a Redis pipeline, and return the first word of each reply."""
    client.writer.write("".join(f"{command}\r\n" for command in commands).encode())
    return [(await client.reader.readline()).split()[0].decode() for _ in commands]


async def during_freeze(world, frozen_s, *requests):
    world.pause("n1")
    responses = asyncio.gather(*requests)
    await asyncio.sleep(frozen_s)
    world.resume("n1")
    return await responses


@pytest.mark.parametrize(
    ("frozen_s", "statuses"), [(1.4, [204, 200]), (2.1, [503, 503]), (11, [503, 503])]
)
def test_only_a_long_freeze_rejects_http_writes(frozen_s, statuses):
    async def story(world, connect):
        single, bulk, reader = [await connect("n1") for _ in range(3)]
        body = json.dumps({"keys": ["k2"]}).encode()
        responses = await during_freeze(
            world,
            frozen_s,
            single.put(f"{KEYS}/k"),
            bulk.ask("POST", "/buckets/b/bulk/delete", {"Content-Type": "application/json"}, body),
            reader.ask("POST", "/buckets/b/bulk/get", {"Content-Type": "application/json"}, body),
        )
        assert [response.status for response in responses] == [*statuses, 200]
        assert (await single.put(f"{KEYS}/k")).status == 204

    run_with_ports(story)


@pytest.mark.parametrize("frozen_s", [2.1, 11])
def test_freeze_rejects_redis_writes_and_allows_an_immediate_retry(frozen_s):
    writes = ["DEL kept", "FLUSHDB", "RENAME kept k", "PUBLISH c m", *["INCR k"] * 100]
    writes.append("""EVAL "redis.call('del', KEYS[1])" 1 kept""")

    async def story(world, connect):
        single, pipeline, multi, idle = [await connect("n1", REDIS_PORT) for _ in range(4)]
        assert await send_commands(single, "SET kept 1") == ["+OK"]
        assert await during_freeze(
            world,
            frozen_s,
            send_commands(single, "SET k 7"),
            send_commands(pipeline, *writes),
            send_commands(multi, "SELECT 0", "MULTI", "SET k 7", "EXEC", "PING"),
        ) == [
            ["-TRYAGAIN"],
            ["-TRYAGAIN"] * len(writes),
            ["+OK", "+OK", "+QUEUED", "-TRYAGAIN", "+PONG"],
        ]
        for count, client in enumerate((single, pipeline, multi, idle), 1):
            assert await send_commands(client, "INCR k", "EXISTS kept") == [f":{count}", ":1"]

    run_with_ports(story)


@pytest.mark.parametrize("frozen_s", [2.1, 11])
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_writes_in_progress_at_a_freeze_do_not_overwrite_newer_values(method, frozen_s):
    async def story(world, connect):
        other, requests = await connect("n2"), []
        clients = {f"{KEYS}/k{number}": await connect("n1") for number in range(30)}
        for path, client in clients.items():
            await client.put(path, b"first")
        for path, client in clients.items():
            request = client.put(path, b"old") if method == "PUT" else client.ask(method, path)
            requests.append(asyncio.create_task(request))
            await asyncio.sleep(0.0002)
        world.pause("n1")
        await asyncio.sleep(frozen_s)
        for path in clients:
            assert (await other.put(path, b"new")).status == 204
        world.resume("n1")
        await asyncio.gather(*requests, asyncio.sleep(3))
        assert {(await other.get(f"{path}?r=all")).body for path in clients} == {b"new"}

    run_with_ports(story)


@pytest.mark.parametrize("command", ["SET {} 1", "DEL {}"])
def test_redis_writes_that_time_out_in_a_freeze_do_not_overwrite_newer_values(command):
    async def story(world, connect):
        other, requests = await connect("n2", REDIS_PORT), []
        clients = {f"k{number}": await connect("n1", REDIS_PORT) for number in range(30)}
        for key, client in clients.items():
            await send_commands(client, f"SET {key} 0")
        for key, client in clients.items():
            requests.append(asyncio.create_task(send_commands(client, command.format(key))))
            await asyncio.sleep(0.0002)
        world.pause("n1")
        await asyncio.sleep(TIMEOUT_S)
        assert {*await send_commands(other, *(f"SET {key} new" for key in clients))} == {"+OK"}
        world.resume("n1")
        await asyncio.gather(*requests, asyncio.sleep(3))
        assert {*await send_commands(other, *(f"STRLEN {key}" for key in clients))} == {":3"}

    run_with_ports(story)
