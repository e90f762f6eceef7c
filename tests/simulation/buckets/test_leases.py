"""`get_or_load` stores no value that another client has invalidated, and its lease is invisible."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo import TEXT, Client
from dynamo.core.ids import Key
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.copies import holders
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.late.keys import send

pytestmark = pytest.mark.simulation

TYPES = {
    "one": {"consistent": True},
    "siblings": {"allow_mult": True},
    "latest": {"allow_mult": False},
    "lww": {"allow_mult": False, "last_write_wins": True, "dvv_enabled": False},
}
KINDS = ("default", *TYPES)
OPTIONS = WorldOptions(
    nodes=3,
    partitions=8,
    weather=LatencyProfile(spike_share=0),
    cluster=ClusterConfig(bucket_types=TYPES),
)


def run(kind, steps):
    """Run `steps` with the same bucket in two clients, which use different nodes."""

    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        await asyncio.sleep(1)
        with application(world):
            async with Client(url("n1")) as one, Client(url("n2")) as other:
                buckets = [each.bucket("b", bucket_type=kind, codec=TEXT) for each in (one, other)]
                return await steps(world, *buckets)

    return in_world(1, OPTIONS, scenario)


async def cached_after(one, key, during_load):
    async def load():
        await during_load()
        return "stale"

    await one.get_or_load(key, load)
    return (await one.get(key)).values


async def outcomes_of_interrupted_loads(_world, one, other):
    await other.put("deleted", "old")
    await other.delete("deleted")
    await other.put("expired", "old", ttl_s=0.01)
    await asyncio.sleep(1)
    outcomes = {
        key: await cached_after(one, key, lambda key=key: other.delete(key))
        for key in ("absent", "deleted", "expired")
    }
    outcomes["bulk"] = await cached_after(one, "bulk", lambda: other.delete_many(["bulk"]))
    outcomes["put"] = await cached_after(one, "put", lambda: other.put("put", "new"))
    outcomes["flush"] = await cached_after(one, "flush", other.flush)
    outcomes["none"] = await cached_after(one, "none", lambda: other.get("none"))
    return {key: [*values] for key, values in outcomes.items() if values}


@pytest.mark.parametrize("kind", KINDS)
def test_write_by_another_client_keeps_a_load_from_being_stored(kind):
    assert run(kind, outcomes_of_interrupted_loads) == {"put": ["new"], "none": ["stale"]}


def test_stale_value_is_stored_if_a_delete_ignores_the_lease(monkeypatch):
    monkeypatch.setattr("dynamo.core.objects.deletes.leased_at_ms", lambda _: None)
    assert run("default", outcomes_of_interrupted_loads)["absent"] == ["stale"]


async def count_stale_values(world, one, other):
    """Store loaded values while the tombstones of their keys are crossing a slow link."""
    keys = [*map(str, range(8))]
    deletes = []

    async def load(key):
        await asyncio.sleep(0.1)
        for peer in ("n1", "n3"):
            world.network.link("n2", peer).base_s = 0.1
        deletes.append(asyncio.create_task(other.delete(key)))
        await asyncio.sleep(0.13)
        return "stale"

    await asyncio.gather(*(one.get_or_load(key, partial(load, key)) for key in keys))
    await asyncio.gather(*deletes)
    await asyncio.sleep(1)
    values = await asyncio.gather(*(one.get_or_load(key, lambda: "fresh") for key in keys))
    return values.count("stale")


@pytest.mark.parametrize("kind", KINDS)
def test_delete_that_races_the_store_wins(kind):
    assert run(kind, count_stale_values) == 0


def test_stale_value_beats_a_racing_delete_without_its_rule(monkeypatch):
    name = "dynamo.node.updates.objects.as_loaded_value"
    monkeypatch.setattr(name, lambda value, *_: value)
    assert run("lww", count_stale_values) > 0


@pytest.mark.parametrize("kind", KINDS)
def test_lease_is_invisible(kind):
    bucket_path = f"/types/{kind}/buckets/b"

    async def describe(key):
        described = []
        for suffix in ("", "/versions"):
            response = await send("n3", "GET", f"{bucket_path}/keys/{key}{suffix}?r=all")
            described.append(
                (response.status, sorted(response.headers), "deleted" in response.text)
            )
        return described

    async def steps(_world, one, other):
        events = []

        async def watch():
            async for event in other.watch(prefix=""):
                events.append(event)  # noqa: PERF401

        watching = asyncio.create_task(watch())
        await asyncio.sleep(1)
        before = len(events)
        miss = await other.get("k")
        assert (await send("n1", "POST", f"{bucket_path}/keys/k/lease")).status == 204
        await asyncio.sleep(1)
        assert len(events) == before
        assert await describe("k") == await describe("never")
        assert "k" not in (await send("n3", "GET", f"{bucket_path}/keys?keys=true")).text[7:]
        leased = await other.get("k")
        await one.put("k", "new", context=miss.context)
        if kind != "one":  # there, the context is also a condition
            await other.delete("k", context=leased.context)
        assert [value.body for value in (await other.get("k")).siblings] == [b"new"]
        await until(lambda: len(events) > before, within_s=5)
        watching.cancel()
        with suppress(asyncio.CancelledError):
            await watching
        assert (await send("n1", "POST", f"{bucket_path}/keys/k/lease")).status == 412

    run(kind, steps)


@pytest.mark.parametrize("kind", ["default", "one"])
def test_concurrent_loads_share_a_lease(kind):
    async def steps(_world, one, other):
        async def load(value, duration_s):
            await asyncio.sleep(duration_s)
            return value

        first = one.get_or_load("k", lambda: load("first", 0.1))
        second = other.get_or_load("k", lambda: load("second", 0.2))
        assert await asyncio.gather(first, second) == ["first", "first"]

    run(kind, steps)


@pytest.mark.parametrize("kind", ["default", "one"])
def test_lease_outlasts_a_tombstone_and_is_then_collected(monkeypatch, kind):
    monkeypatch.setattr("dynamo.core.objects.dead_keys.LEASE_MS", 150_000)

    async def steps(world, one, other):
        def is_gone(key):
            return not holders(world, Key(kind.encode(), b"b", key))

        assert (
            await send("n1", "POST", f"/types/{kind}/buckets/b/keys/unused/lease")
        ).status == 204

        async def outlast_a_tombstone():
            await other.put("deleted", "v")
            await other.delete("deleted")
            await until(lambda: is_gone(b"deleted"), within_s=140, every_s=1)

        assert [*await cached_after(one, "slow", outlast_a_tombstone)] == ["stale"]
        await until(lambda: is_gone(b"unused"), within_s=300, every_s=1)

    run(kind, steps)
