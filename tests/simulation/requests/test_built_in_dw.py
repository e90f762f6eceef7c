"""The built-in `dw` waits for a second disk, but never fails a write that has met its `w`."""

import asyncio
import json
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Bucket
from dynamo.errors import QuorumError
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import key_of
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.restoring import prepared, restore_dump, take_dump
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of

pytestmark = pytest.mark.simulation

KEY, JSON = key_of("k"), {"Content-Type": "application/json"}
TYPES = {"counters": {"datatype": "counter"}, "durable": {"dw": "quorum"}}
OPTIONS = WorldOptions(nodes=5, partitions=8, cluster=ClusterConfig(bucket_types=TYPES))


def run(scenario, options=OPTIONS):
    async def started(world):
        await world.start_all()
        await asyncio.sleep(1)
        replicas = primaries(world.node("n1"), KEY)
        await scenario(world, [*replicas, *sorted({*world.names} - {*replicas})])

    in_world(1, options, started)


async def ask(world, node, path, method="PUT", body=b"1"):
    """The status, and whether the response warns of reduced durability."""
    reply = await HttpPorts(world).ask(node, method, path, JSON, body)
    return reply.status, "reduced-durability" in f"{reply.headers} {reply.body}"


def isolate(world, names, mode=Cut.REFUSE):
    split(world, names, sorted({*world.names} - {*names}), mode)


@pytest.mark.parametrize("position", [0, 3])
def test_write_waits_for_a_slow_second_disk(position):
    async def scenario(world, nodes):
        for name in nodes[1:]:
            world.machines[name].stall_s = lambda: 0.5
        assert await ask(world, nodes[position], f"{path_of(KEY)}?w=1") == (204, False)
        assert len(holders(world, KEY)) >= 2

    run(scenario)


@pytest.mark.parametrize("mode", Cut)
def test_isolated_node_accepts_writes_from_the_first_moment(mode):
    async def scenario(world, _nodes):
        isolate(world, ["n1"], mode)
        bulk = json.dumps({"keys": [{"key": "x", "value": "v"}]}).encode()
        for _ in range(2):  # before and after the failure detector has noticed
            requests = [ask(world, "n1", "/buckets/b/bulk/put?w=1", "POST", bulk)]
            for key in range(6):
                counter = f"/types/counters/buckets/b/datatypes/{key}?w=1"
                requests.append(ask(world, "n1", f"/buckets/b/keys/{key}?w=1"))
                requests.append(ask(world, "n1", counter, "POST", b'{"increment": 1}'))
            assert await asyncio.gather(*requests) == [(200, True)] + [(204, True)] * 12
            await asyncio.sleep(5)
        assert await ask(world, "n1", "/buckets/b/keys/0?rw=1", "DELETE", b"") == (204, True)
        path = "/types/counters/buckets/b/datatypes/0?r=1"
        assert json.loads((await HttpPorts(world).ask("n1", "GET", path)).body)["value"] == 2

    run(scenario)


def test_write_succeeds_at_its_deadline():
    async def scenario(world, nodes):
        for name in nodes[1:]:
            world.pause(name)
        assert await ask(world, nodes[0], f"{path_of(KEY)}?w=1&timeout=200") == (204, True)

    run(scenario)


@pytest.mark.parametrize("timeout_ms", [400, 1500])
def test_isolated_node_stands_in_for_a_primary_before_a_short_deadline(timeout_ms):
    async def scenario(world, nodes):
        isolate(world, [nodes[3]], Cut.DROP)
        assert await ask(world, nodes[3], f"{path_of(KEY)}?w=1&timeout={timeout_ms}") == (204, True)

    run(scenario)


def test_forwarded_write_succeeds_before_a_short_deadline():
    async def scenario(world, nodes):
        for name in nodes[1:3]:
            world.pause(name)
        path = f"{path_of(KEY)}?w=1&sloppy_quorum=false&timeout=700"
        assert await ask(world, nodes[3], path) == (204, True)

    run(scenario)


def test_forwarded_write_succeeds_if_the_other_primaries_fail_in_flight():
    async def scenario(world, nodes):
        for name in nodes[1:3]:
            world.pause(name)
        assert await ask(world, nodes[3], f"{path_of(KEY)}?w=1&sloppy_quorum=false") == (204, True)

    run(scenario)


def test_forwarded_write_prefers_a_primary_that_reaches_a_second_disk():
    async def scenario(world, nodes):
        path = f"{path_of(KEY)}?w=1&sloppy_quorum=false"
        for cut_off, is_warned in (nodes[0], False), (nodes[1], True):
            split(world, [cut_off], sorted({*nodes[:3]} - {cut_off}))
            await asyncio.sleep(5)
            assert await ask(world, nodes[3], path) == (204, is_warned)

    run(scenario)


@pytest.mark.parametrize("defaults", [{}, {"dw": "quorum"}])
def test_explicit_dw_is_required(defaults):
    async def scenario(world, _nodes):
        bucket = Bucket(b"default", b"durable")
        await world.call("n1", lambda node: node.bucket_properties.change(bucket, {"dw": "quorum"}))
        isolate(world, ["n1"])
        await asyncio.sleep(5)
        for path in "/buckets/durable/keys/k?", "/types/durable/buckets/b/keys/k?":
            assert await ask(world, "n1", f"{path}w=1") == (503, False)
            assert await ask(world, "n1", f"{path}w=1&dw=1") == (204, False)
        assert await ask(world, "n1", "/buckets/b/keys/k?w=1&dw=2") == (503, False)
        assert (await ask(world, "n1", "/buckets/b/keys/k?w=1"))[0] == (503 if defaults else 204)

    cluster = replace(OPTIONS.cluster, bucket_defaults=defaults)
    run(scenario, options=replace(OPTIONS, nodes=3, cluster=cluster))


def test_bulk_result_keeps_the_warning_next_to_another_one():
    async def scenario(world, nodes):
        isolate(world, nodes[:1])
        await asyncio.sleep(5)
        path, body = "/buckets/b/bulk/delete?rw=1", b'{"keys": ["k"]}'
        reply = await HttpPorts(world).ask(nodes[0], "POST", path, JSON, body)
        [result] = json.loads(reply.body)["results"]
        codes = [warning.partition(":")[0] for warning in result["warning"].split("; ")]
        assert codes == ["no-value-found", "reduced-durability"]

    run(scenario)


def test_restore_requires_the_built_in_dw():
    async def scenario(world, nodes):
        await ask(world, "n1", path_of(KEY))
        dump = await take_dump(world)
        isolate(world, nodes[1:3])
        await asyncio.sleep(5)
        with pytest.raises(QuorumError):
            await restore_dump(world, dump, nodes[0])

    run(scenario, options=replace(OPTIONS, cluster=ClusterConfig(bucket_defaults={"w": 1})))


def test_restored_type_sets_only_the_quorums_that_its_source_had_set():
    dumps = []

    async def dump(world, _nodes):
        dumps.append(await take_dump(world))

    async def restore(world, _nodes):
        assert len((await prepared(world, dumps[0])).notes) == len(TYPES)
        for name, given in TYPES.items():
            properties = world.node("n1").properties.properties_of((name.encode(), b""))
            assert (properties.dw_is_set, properties.rw) == ("dw" in given, None)

    run(dump)
    run(restore, options=replace(OPTIONS, cluster=ClusterConfig()))
