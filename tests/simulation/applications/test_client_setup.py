"""The real client against simulated nodes: bucket type setup, and warnings about the cluster."""

import asyncio

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo import BucketTypeConflict, Client, Denied, QuorumError, Refused, UsageWarning
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(nodes=3, partitions=8, weather=LatencyProfile(base_s=(0.001, 0.05)))


def run(program, seed=0):
    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        with application(world):
            return await program(world)

    return in_world(seed, OPTIONS, scenario)


async def ensure(node, properties, **options):
    async with Client(url(node)) as client:
        await client.ensure_bucket_type("t", properties, **options)


def n_vals(world):
    """The n_val with which each node uses the type; None where it is not active."""
    found = (node.properties.properties_of((b"t", b"")) for node in world.running_nodes())
    return {properties and properties.n_val for properties in found}


@pytest.mark.parametrize("seed", [0, 5])
@pytest.mark.parametrize("requested", [[2] * 6, [1, 2] * 3], ids=["equal", "conflicting"])
def test_concurrent_ensure_calls_succeed_only_for_the_winning_definition(seed, requested):
    async def program(world):
        async def worker(node, n_val, delay_s):
            await asyncio.sleep(delay_s)
            try:
                await ensure(node, {"n_val": n_val})
            except BucketTypeConflict:
                return None
            assert n_vals(world) == {n_val}
            return n_val

        rng = world.rng("workers")
        delays_s = [rng.uniform(0, 0.1 * (seed % 4)) for _ in requested]
        outcomes = await asyncio.gather(*map(worker, world.names * 2, requested, delays_s))
        [active] = n_vals(world)
        assert active is not None
        assert outcomes == [n_val if n_val == active else None for n_val in requested]

    run(program, seed)


def test_ensure_bucket_type_propagates_activation_before_returning():
    async def program(world):
        async with Client(url("n1")) as client:
            await client.create_bucket_type("t", {"n_val": 2})
        node = world.node("n1")
        node.view.merge_gossip_record(
            node.properties.type_activation_gossip_record(b"t", node.view.me)
        )
        await ensure("n1", {"n_val": 2})
        assert n_vals(world) == {2}

    run(program)


def test_ensure_bucket_type_compares_requested_and_immutable_properties():
    async def program(world):
        await ensure("n1", {"props": {"consistent": "true", "n_val": 2}})
        world.crash("n3")
        await ensure("n2", {"consistent": True})
        with pytest.raises(BucketTypeConflict) as conflict:
            await ensure("n2", {"n_val": 3})
        assert conflict.value.differences == {"consistent": (True, False), "n_val": (2, 3)}
        assert "update_bucket_type" not in str(conflict.value)
        with pytest.raises(BucketTypeConflict, match="update_bucket_type"):
            await ensure("n2", {"consistent": True, "n_val": 3})

    run(program)


def test_conflicting_inactive_definition_is_neither_replaced_nor_activated():
    async def program(world):
        async with Client(url("n1")) as client:
            await client.create_bucket_type("t", {"n_val": 1})
            with pytest.raises(BucketTypeConflict, match="inactive"):
                await ensure("n1", {"n_val": 2}, retry_s=1)
            assert (await client.bucket_type("t"))["props"]["n_val"] == 1
        assert n_vals(world) == {None}

    run(program)


def test_ensure_bucket_type_retries_for_down_node_but_not_invalid_definition():
    async def program(world):
        clock_s = asyncio.get_running_loop().time
        began_s = clock_s()
        with pytest.raises(Refused, match="n_val"):
            await ensure("n1", {"n_val": "many"})
        assert clock_s() - began_s < 2
        world.crash("n3")
        with pytest.raises(Refused, match="n3"):
            await ensure("n1", {}, retry_s=3)
        await world.start("n3")
        await ensure("n1", {})
        assert n_vals(world) == {3}

    run(program)


@pytest.mark.filterwarnings("error::dynamo.UsageWarning")
def test_conditional_writes_in_a_default_bucket_do_not_warn():
    async def program(_world):
        async with Client(url("n1")) as client:
            bucket = client.bucket("b")
            await bucket.put("k", b"1", if_none_match=True)
            await bucket.update("k", lambda _: b"2")
            await bucket.delete("k", if_match="*")

    run(program)


def test_properties_are_compared_as_json():
    async def program(world):
        await ensure("n1", {"owners": ("ann", "bob"), "limits": {1: 2}}, allow_unknown=True)
        assert n_vals(world) == {3}

    run(program)


@pytest.mark.filterwarnings("error::dynamo.UsageWarning")
@pytest.mark.parametrize(("given", "shown"), [({"w": 1}, False), ({}, None)])
def test_ensure_bucket_type_makes_a_requested_dw_required(given, shown):
    async def program(world):
        async with Client(url("n1")) as client:
            bucket = client.bucket("b", bucket_type="t")
            await client.ensure_bucket_type("t", given)
            assert (await bucket.properties()).get("dw_required") is shown
            world.crash("n2")
            world.crash("n3")
            await asyncio.sleep(10)
            with pytest.warns(UsageWarning, match="unconfirmed-change"):
                await client.ensure_bucket_type("t", {**given, "dw": "quorum"})
            assert (await client.bucket_type("t"))["props"]["dw_required"] is True
            with pytest.raises(QuorumError):
                await bucket.put("k", b"v", w=1)

    run(program)


@pytest.mark.filterwarnings("error::dynamo.UsageWarning")
def test_ensure_bucket_type_fails_only_if_it_needs_to_set_dw_and_cannot(monkeypatch):
    async def deny(*_arguments):
        raise Denied(403, "no grant")

    async def program(_world):
        async with Client(url("n1")) as client:
            await client.ensure_bucket_type("durable", {"dw": "quorum"})
            await client.ensure_bucket_type("t", {"w": 1})
            with pytest.raises(Denied, match="no grant"):
                await client.ensure_bucket_type("t", {"dw": "quorum"})

    monkeypatch.setattr(Client, "update_bucket_type", deny)
    run(program)


@pytest.mark.filterwarnings("error::dynamo.UsageWarning")
def test_dw_required_can_be_written_back_but_not_changed():
    async def program(_world):
        async with Client(url("n1")) as client:
            bucket = client.bucket("b")
            await bucket.set_properties({"w": 1})
            await bucket.set_properties({**await bucket.properties(), "w": 2})
            with pytest.raises(Refused, match="read-only"):
                await bucket.set_properties({"dw_required": True})
            assert "dw_required" not in await bucket.properties()

    run(program)


def test_ensure_bucket_type_creates_nothing_if_a_property_is_misspelled():
    async def program(_world):
        with pytest.raises(Refused, match="did you mean consistent"):
            await ensure("n1", {"consistant": True})
        await ensure("n2", {"consistent": True})

    run(program)
