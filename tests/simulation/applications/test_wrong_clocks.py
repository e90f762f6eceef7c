"""A wrong client clock fails no write that has enough time for a single upload."""

import asyncio

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.links import BandwidthLimit, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo import Client
from dynamo.client.network.transport import Transport
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(nodes=3, partitions=8, weather=LatencyProfile(spike_s=0.002))


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("writes", "size_bytes"), [(1, 20_000), (1, 600_000), (20, 6000)])
def test_slow_first_uploads_succeed(seed, writes, size_bytes):
    async def scenario(world):
        rng = world.rng("uploads")
        skew_ms = rng.randrange(8500, 9900)
        for name in world.names:
            world.set_clock(name, skew_ms)
        serve_clients(world)
        await world.start_all()
        bytes_per_s = writes * size_bytes / rng.uniform(6.5, 8)
        limit = BandwidthLimit(asyncio.get_running_loop(), bytes_per_s)
        world.network.link("client", "n1").bottleneck = limit
        keys = [str(number) for number in range(writes)]
        body = rng.randbytes(size_bytes)
        with application(world):
            async with Client(url("n1"), timeout_s=10, retry_writes=rng.random() < 0.5) as client:
                bucket = client.bucket("files")
                await asyncio.gather(*(bucket.put(key, body) for key in keys))
                for key in keys:
                    assert (await bucket.get(key)).value.body == body

    in_world(seed, OPTIONS, scenario)


def test_write_proceeds_if_the_query_for_the_time_gets_no_response(monkeypatch):
    monkeypatch.setattr(Transport, "_query_time", lambda *_: asyncio.Event().wait())

    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        with application(world):
            async with Client(url("n1")) as client:
                await client.bucket("files").put("k", bytes(20_000))
                assert await client.bucket("files").get("k")

    in_world(0, OPTIONS, scenario)
