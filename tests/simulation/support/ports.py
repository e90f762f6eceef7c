"""Runs a test against the HTTP and Redis ports of five simulated nodes."""

import asyncio

from chaos.simulation.application import application
from chaos.simulation.front_ends import HTTP_PORT, serve_clients
from chaos.simulation.loop import simulate
from chaos.simulation.world import World, WorldOptions
from tests.support.http_client import HttpClient


def run_with_ports(story):
    """Run `story(world, connect)`. `connect(node, port)` opens a connection."""
    clients = []

    async def connect(node, port=HTTP_PORT):
        clients.append(HttpClient(*await asyncio.open_connection(node, port)))
        return clients[-1]

    async def main(loop):
        world = World(loop, 1, WorldOptions(nodes=5, seeds=5, partitions=8))
        serve_clients(world)
        await world.start_all()
        await asyncio.sleep(1)
        with application(world):
            try:
                await story(world, connect)
            finally:
                for client in clients:
                    client.writer.close()

    simulate(main)
