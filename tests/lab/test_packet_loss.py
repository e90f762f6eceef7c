"""Packet loss through each proxy."""

import asyncio
import time

import pytest

from chaos.clusters.proxies.probes import EchoServer, ProbeAnswer
from chaos.faults import links
from chaos.faults.links import Link, Stream

pytestmark = pytest.mark.chaos

LOSS = links.packet_loss(Stream.UPSTREAM, 30)


def effect_of(**toxics):
    return links.LinkEffect(toxics={Link("probe", "echo"): toxics})


async def measure_round_trips_s(echo, count):
    async def measure(connection):
        sent_s = time.monotonic()
        assert await connection.request_echo(120) is ProbeAnswer.OK
        return time.monotonic() - sent_s

    connections = [await echo.connect() for _ in range(count)]
    return await asyncio.gather(*map(measure, connections))


async def test_loss_stalls_requests_and_all_of_them_arrive(proxy_api):
    async with EchoServer().run_server(proxy_api) as echo:
        await echo.set_link_fault(effect_of(loss=LOSS))
        assert max(await measure_round_trips_s(echo, 100)) > 0.1
        assert echo.done == 100


async def test_delay_that_is_added_to_a_lossy_link_takes_full_effect(proxy_api):
    async with EchoServer().run_server(proxy_api) as echo:
        await echo.set_link_fault(effect_of(loss=LOSS))
        await echo.set_link_fault(effect_of(loss=LOSS, delay=links.latency(Stream.UPSTREAM, 100)))
        assert min(await measure_round_trips_s(echo, 20)) >= 0.099
