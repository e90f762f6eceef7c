"""Unchanged libraries reach the nodes of a world, and its clocks and randomness."""

import asyncio
import os
import random
import socket
import time
import uuid
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from random import randrange
from time import monotonic

import aiohttp
import httpx
import pytest
import redis.asyncio as redis
from aiohttp import test_utils, web

from chaos.clusters.simulated import SimulatedCluster
from chaos.faults.fault import Fault
from chaos.faults.links import CutKind
from chaos.simulation.application import CLIENT, application
from chaos.simulation.front_ends import redis_url, serve_clients, url
from chaos.simulation.io_guard import RealIoError
from chaos.simulation.loop import simulate
from chaos.simulation.world import EPOCH_MS, World, WorldOptions
from dynamo import Client
from tests.simulation.applications.signatures import assert_takes_the_same


def in_application(program, seed=0):
    async def main(loop):
        world = World(loop, seed, WorldOptions(partitions=8))
        serve_clients(world)
        await world.start_all()
        with application(world) as app:
            return await program(world, app)

    return simulate(main)


async def status(node, method="GET", path="/ping"):
    """The status, or the kind of error."""
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=1)) as http:
        try:
            async with http.request(method, url(node) + path, json=1) as answer:
                return answer.status
        except (aiohttp.ClientError, TimeoutError) as error:
            return type(error)


def test_client_libraries_reach_simulated_nodes():
    large = b"a" * 300_000  # compressed in a thread, outside the simulation

    async def program(world, app):
        async with Client([url("n1")]) as client:
            await client.bucket("b").put("k", large)
        assert await status("n2", path="/buckets/b/keys/k") == 200
        async with httpx.AsyncClient(verify=False, trust_env=False) as http:
            for _ in range(2):
                assert (await http.get(url("n3") + "/buckets/b/keys/k")).content == large
        async with redis.from_url(redis_url("n1")) as store:
            assert await store.incr("n") == 1
        sentinel = redis.Sentinel([("n2", 6379)])
        async with sentinel.master_for(world.cluster.name) as store:
            assert await store.incr("n") == 2
        await sentinel.sentinels[0].aclose()

    in_application(program)


def test_application_server_accepts_application_clients():
    async def hello(request):
        return web.Response(text=str(await status("n1")))

    async def echo(reader, writer):
        writer.write(await reader.readline())
        writer.close()

    async def program(world, app):
        shop = web.Application()
        shop.router.add_get("/", hello)
        async with test_utils.TestClient(test_utils.TestServer(shop)) as browser:
            assert await (await browser.get("/")).text() == "200"
        async with await asyncio.start_server(echo, "localhost", 8080):
            reader, writer = await asyncio.open_connection("127.0.0.1", 8080)
            writer.write(b"hello\n")
            assert await reader.read() == b"hello\n"
            writer.close()
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", 8080)

    in_application(program)


def test_loop_overrides_accept_all_asyncio_arguments():
    async def program(world, app):
        names = [name for name in vars(world.loop) if hasattr(asyncio.BaseEventLoop, name)]
        assert "create_connection" in names
        for name in names:
            theirs = getattr(asyncio.BaseEventLoop, name).__get__(world.loop)
            assert_takes_the_same(getattr(world.loop, name), theirs)

    in_application(program)


def test_server_and_connection_options_are_honoured():
    async def program(world, app):
        loop = world.loop
        server = await loop.create_server(asyncio.Protocol, port=8080, start_serving=False)
        assert not server.is_serving()
        with pytest.raises(ExceptionGroup) as caught:
            await loop.create_connection(asyncio.Protocol, "localhost", 8080, all_errors=True)
        assert isinstance(caught.value.exceptions[0], ConnectionRefusedError)
        await server.start_serving()
        await loop.create_connection(asyncio.Protocol, "localhost", 8080)
        [(_, kind, *_)] = await loop.getaddrinfo("n1", 53, type=socket.SOCK_DGRAM)
        assert kind == socket.SOCK_DGRAM

    in_application(program)


@pytest.mark.parametrize("option", ["local_addr", "reuse_port"])
def test_unsupported_option_is_rejected_by_name(option):
    async def program(world, app):
        await world.loop.create_server(asyncio.Protocol, port=8080, reuse_port=True)
        if option == "reuse_port":
            await world.loop.create_server(asyncio.Protocol, port=8080, reuse_port=True)
        await asyncio.open_connection("localhost", 8080, local_addr=("localhost", 8081))

    with pytest.raises(RealIoError, match=option):
        in_application(program)


def test_task_factory_applies_to_application_servers_but_not_nodes():
    made = []

    def factory(loop, coroutine, **options):
        made.append(coroutine.__qualname__)
        return asyncio.Task(coroutine, loop=loop, **options)

    async def hang_up(reader, writer):
        writer.close()

    async def program(world, app):
        world.loop.set_task_factory(factory)
        async with await asyncio.start_server(hang_up, "localhost", 8080):
            reader, writer = await asyncio.open_connection("localhost", 8080)
            await reader.read()
            writer.close()
        await asyncio.sleep(5)
        assert made == [hang_up.__qualname__]

    in_application(program)


def test_seed_determines_clocks_and_randomness():
    async def program(world, app):
        began_s = monotonic()
        await asyncio.sleep(5)
        assert monotonic() - began_s == pytest.approx(5)
        assert datetime.now(UTC).timestamp() == pytest.approx(EPOCH_MS / 1000 + 5, abs=3, rel=0)
        drawn = uuid.uuid4(), os.urandom(4), randrange(10**9), random.Random().random()
        return time.time(), time.perf_counter(), *drawn

    first, again, other = (in_application(program, seed) for seed in (1, 1, 2))
    assert first == again
    assert all(a != b for a, b in zip(first[2:], other[2:], strict=True))
    assert time.time() > EPOCH_MS / 1000 + 10**6
    assert monotonic is time.monotonic


async def blocking_socket():
    with socket.socket() as sock:
        sock.connect(("n1", 8098))


@pytest.mark.parametrize(
    "escape",
    [
        lambda: asyncio.to_thread(print),
        lambda: asyncio.open_connection("elsewhere.invalid", 80),
        blocking_socket,
    ],
)
def test_threads_and_real_sockets_are_rejected(escape):
    async def program(world, app):
        await escape()

    with pytest.raises(RealIoError):
        in_application(program)


@asynccontextmanager
async def injected(cluster, words):
    await cluster.inject(Fault.parse(words), words)
    yield
    await cluster.heal(words)


@pytest.mark.parametrize("kind", list(CutKind))
def test_client_beside_node_is_on_same_side_of_network_partition(kind):
    async def program(world, app):
        async with injected(SimulatedCluster(world, [CLIENT]), f"split n1 --how {kind}"):
            assert await status("n2") == 200
            with app.beside("n1"):
                assert await status("n1") == 200
                assert await status("n2") != 200
        with app.beside("n1"):
            assert await status("n2") == 200
        await world.wait_until_healthy()

    in_application(program)


@pytest.mark.parametrize(
    ("fault", "error"),
    [
        (f"cut n1 {CLIENT} --one-way --only replies", TimeoutError),
        ("lose-replies n1", aiohttp.ClientOSError),
    ],
)
def test_write_is_stored_when_reply_is_lost(fault, error):
    async def program(world, app):
        async with injected(SimulatedCluster(world, [CLIENT]), fault):
            assert await status("n1", "PUT", "/buckets/b/keys/k") is error
        assert await status("n1", path="/buckets/b/keys/k") == 200

    in_application(program)


def test_faults_overlap_and_end():
    async def program(world, app):
        faults = SimulatedCluster(world, [CLIENT])
        async with injected(faults, "pause n1"):
            async with injected(faults, "kill n1"):
                assert await status("n1") is aiohttp.ClientConnectorError
            assert await status("n1") is TimeoutError
        assert await status("n1") == 200
        async with injected(faults, "clock n2 +30"):
            assert world.node("n2").wall_ms() - world.node("n3").wall_ms() == 30_000
        assert world.node("n2").wall_ms() == world.node("n3").wall_ms()
        async with injected(faults, f"delay n2 {CLIENT} --one-way --ms 500"):
            began_s = monotonic()
            assert await status("n2") == 200
            assert monotonic() - began_s >= 0.5

    in_application(program)
