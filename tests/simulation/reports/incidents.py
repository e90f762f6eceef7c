"""Incidents in a simulated cluster that serves an even load from several authenticated users."""

import asyncio
import itertools
from contextlib import closing

from chaos.simulation.front_ends import HTTP_PORT
from chaos.simulation.links import Cut
from dynamo.api.api import Api
from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import Grant, Permission
from tests.support.http_client import HttpClient
from tests.unit.http.authenticated import basic

USERS = ("shop", "search", "billing", "mailer")
IN_FLIGHT_MAX = 16


class Workload:
    """Clients that run until `stop`. By default they spread their requests over many keys."""

    def __init__(self, world):
        self.world = world
        self._passwords = {}
        self._rng = world.rng("workload")
        self._nodes = itertools.cycle(world.names)
        self._clients = []
        self._is_stopped = False

    async def add_user(self, name):
        change = UserChange(grant=[Grant(permission) for permission in Permission])
        created = await self.world.call(
            "n1",
            lambda node: Api(node, secret_bytes=self._rng.randbytes).users.create(name, change),
        )
        self._passwords[name] = created.password

    def start_client(self, user, pause_s, *, bucket=None, key=None, value_bytes=None, node=None):
        """Start a client that writes values of `value_bytes`, or reads if that is None."""
        login = basic(user, self._passwords[user])

        async def send_requests():
            streams = await asyncio.open_connection(node or next(self._nodes), HTTP_PORT)
            client = HttpClient(*streams)
            with closing(client.writer):
                while not self._is_stopped:
                    path = f"/buckets/{bucket or self._rng.choice(['orders', 'profiles'])}"
                    path += f"/keys/{key or self._rng.randrange(1000)}"
                    if value_bytes is None:
                        await client.get(path, **login)
                    else:
                        await client.put(path, self._rng.randbytes(value_bytes), **login)
                    await asyncio.sleep(pause_s)

        self._clients.append(asyncio.create_task(send_requests()))

    def start_background_load(self):
        for value_bytes in (None, 100):
            for user in USERS:
                self.start_client(user, 0.3, value_bytes=value_bytes)

    async def stop(self):
        self._is_stopped = True
        await asyncio.gather(*self._clients)


def even_load(workload):
    for user in USERS:
        workload.start_client(user, 0.05)


def hot_key(workload):
    for user in USERS:
        workload.start_client(user, 0.1, bucket="profiles", key="celebrity")


def hammering_user(workload):
    workload.start_client("mailer", 0.01)


def large_values(workload):
    workload.start_client("billing", 4, bucket="invoices", key="scan", value_bytes=2**20)


def growing_siblings(workload):
    workload.start_client("shop", 0.5, bucket="carts", key="alice", value_bytes=10)


def full_disk(workload):
    for machine in workload.world.machines.values():
        machine.disk.bytes_max = machine.disk.held_bytes + 300_000
    workload.start_client("search", 0.15, bucket="crawl", value_bytes=10_000)


def slow_disk(workload):
    workload.world.machines["n3"].stall_s = lambda: 0.4


def slow_link(workload):
    workload.world.network.link("n2", "n3").base_s = 0.2
    workload.world.network.link("n3", "n2").base_s = 0.2


def one_way_block(workload):
    """A firewall drops the connections that n3 opens, but not those that it accepts."""
    network = workload.world.network
    for peer in ("n1", "n2", "n4"):
        requests, _ = network.streams("n3", peer)
        network.cut_stream(requests, Cut.DROP)


def split_clocks(workload):
    for node in ("n3", "n4"):
        workload.world.set_clock(node, 30_000)
    workload.start_client("shop", 0.5, bucket="sessions", value_bytes=10)


def overload(workload):
    """All users send bursts to one node, which exceed its limit on concurrent requests."""
    for user in USERS * IN_FLIGHT_MAX:
        workload.start_client(user, 2, value_bytes=10, node="n2")
