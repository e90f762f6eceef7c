"""No route shows the name of a bucket, bucket type or key to a user who may only observe."""

import asyncio
import base64
import re
import secrets
from collections import defaultdict

import pytest

from dynamo.api.api import Api
from dynamo.core.ids import Bucket, Key
from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import grants_of
from tests.simulation.regions.globe import on_globe
from tests.simulation.support.restoring import detach
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.support.routes import ROUTES

pytestmark = pytest.mark.simulation

SECRET = "layoffs"
SECRET_PROPERTIES = {
    f"{SECRET}-hidden": {"allow_mult": False},
    f"{SECRET}-strict": {"pw": "all"},
    f"{SECRET}-invalid": {"w": 5},
}
PLACEHOLDERS = defaultdict(lambda: "public", bucket_type="default")


@pytest.fixture(autouse=True)
def fixed_console_nonce(monkeypatch):
    monkeypatch.setattr(secrets, "token_hex", lambda size: "00" * size)


async def log_in(world, name, *permissions):
    change = UserChange(grant=grants_of(permissions))
    made = await world.call(
        "eu1", lambda node: Api(node, secret_bytes=node.rng.randbytes).users.create(name, change)
    )
    token = base64.b64encode(f"{name}:{made.password}".encode()).decode()
    return {"Authorization": f"Basic {token}"}


async def routes_that_name_the_secret(world, login):
    ports, found = HttpPorts(world), {}
    for route in ROUTES:
        query = "?timeout_s=0" if "timeout_s" in route.parameters else ""
        path = route.path.format_map(PLACEHOLDERS) + query
        reply = await ports.ask("eu1", route.method, path, login)
        assert reply.status not in (0, 401, 500), (route.name, reply)
        if excerpts := re.findall(f".{{0,60}}{SECRET}.{{0,60}}", repr(reply)):
            found[route.path] = excerpts
    return found


async def use_secret_buckets(globe):
    """Leave siblings, hidden writes, tombstones, hints, failures and traffic behind."""
    world = globe.worlds["eu"]
    await world.ask("eu1", lambda api: api.buckets.create_type(SECRET.encode(), {}))
    for name, properties in SECRET_PROPERTIES.items():
        bucket = Bucket(b"default", name.encode())
        refused = await world.ask(
            "eu1", lambda api, b=bucket, p=properties: api.buckets.change_properties(b, p)
        )
        assert not refused
    await world.stop("eu3")
    ports, text = HttpPorts(world), {"Content-Type": "text/plain"}
    for name in (SECRET, *SECRET_PROPERTIES):
        path = f"/buckets/{name}/keys/{SECRET}"
        await ports.ask("eu1", "PUT", path, text, b"first")
        context = (await ports.ask("eu1", "GET", path)).headers.get("x-riak-vclock", "")
        for body in range(6):
            await ports.ask("eu1", "PUT", path, {**text, "X-Riak-Vclock": context}, b"%d" % body)
    deleted = Key(b"default", SECRET.encode(), b"deleted")
    await globe.put("eu1", deleted, "value")
    await globe.delete("eu1", deleted)
    await asyncio.sleep(10)


async def check_routes(world, expected):
    observer = await log_in(world, "observer", "dynamo.observe")
    assert await routes_that_name_the_secret(world, observer) == {}
    lister = await log_in(world, "lister", "dynamo.observe", "riak_kv.list_keys")
    assert (await routes_that_name_the_secret(world, lister)).keys() >= expected
    # The reports that were cached for the second user must not reach the first.
    assert await routes_that_name_the_secret(world, observer) == {}


def test_observer_sees_no_names_in_a_degraded_cluster():
    async def story(globe):
        await globe.found("eu")
        await use_secret_buckets(globe)
        reports = "health", "gossip", "each/gossip", "hidden-writes", "bucket-sizes", "traffic"
        await check_routes(globe.worlds["eu"], {f"/admin/{name}" for name in reports})

    on_globe(story)


@pytest.mark.slow
@pytest.mark.parametrize("is_fenced", [False, True])
def test_observer_sees_no_names_of_shared_buckets(is_fenced):
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="default", bucket=SECRET)
        await globe.share("eu", "us", at=["eu"], bucket_type="default", bucket=f"{SECRET}-here")
        world = globe.worlds["eu"]
        if is_fenced:
            for machine in world.names:
                await world.stop(machine)
                detach(world, machine)
            await world.start_all()
        await asyncio.sleep(5)
        await check_routes(world, {"/admin/health", "/admin/regions"})

    on_globe(story)
