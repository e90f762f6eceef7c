"""Index queries and bulk reads in a partitioned cluster whose clients reach both sides."""

import asyncio
import json
from itertools import permutations

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from dynamo import TEXT, BulkError, Client, PartialResultWarning, Put
from dynamo.errors import QuorumError
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.http_ports import HttpPorts

pytestmark = pytest.mark.simulation

TYPES = {"sloppy": {}, "strict": {"sloppy_quorum": False}, "consistent": {"consistent": True}}
OPTIONS = WorldOptions(nodes=5, partitions=16, cluster=ClusterConfig(bucket_types=TYPES))
KEYS = [f"k{number:02}" for number in range(40)]
DETECTION_S = 8


def in_partition(program, bucket_type="sloppy", *, minority=("n1", "n2"), after_s=DETECTION_S):
    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        with application(world):
            async with Client([*map(url, world.names)]) as client:
                bucket = client.bucket("b", bucket_type=bucket_type, codec=TEXT)
                await bucket.put_many([Put(key, key, indexes={"t_bin": "x"}) for key in KEYS], w=3)
                await bucket.get(KEYS[0])
                await asyncio.sleep(0.5)
                for source, target in permutations(world.names, 2):
                    if (source in minority) != (target in minority):
                        world.network.cut(source, target, Cut.DROP)
                await asyncio.sleep(after_s)
                await program(world, bucket)

    in_world(1, OPTIONS, scenario)


@pytest.mark.parametrize("after_s", [0, DETECTION_S])
@pytest.mark.parametrize("bucket_type", TYPES)
def test_concurrent_bulk_reads_find_every_key(bucket_type, after_s):
    async def program(_world, bucket):
        for results in await asyncio.gather(*(bucket.get_many(KEYS) for _ in range(5))):
            assert [found.value for found in results] == KEYS

    in_partition(program, bucket_type, after_s=after_s)


def test_bulk_read_reports_keys_that_neither_side_can_read():
    async def program(_world, bucket):
        with pytest.raises(BulkError) as caught:
            await bucket.get_many(KEYS, pr=3)
        assert 0 < sum(isinstance(one, QuorumError) for one in caught.value.results) < len(KEYS)

    in_partition(program)


def test_query_with_one_replica_is_complete():
    async def program(_world, bucket):
        with pytest.raises(QuorumError):
            await bucket.query_page("t_bin", "x")
        assert [key async for key in bucket.query("t_bin", "x", r=1)] == KEYS

    in_partition(program)


@pytest.mark.parametrize(("bucket_type", "after_s"), [("sloppy", 0), ("consistent", DETECTION_S)])
def test_every_partial_page_is_marked(bucket_type, after_s):
    async def program(_world, bucket):
        keys, token = [], None
        while token or not keys:
            page = await bucket.query_page(
                "t_bin", "x", size=15, continuation=token, allow_partial=True
            )
            assert page.is_partial
            keys, token = keys + page.keys, page.continuation
        assert keys == sorted({*keys})
        assert len(keys) > len(KEYS) / 2
        with pytest.warns(PartialResultWarning):
            assert not [key async for key in bucket.query("t_bin", "y", allow_partial=True)]

    in_partition(program, bucket_type, after_s=after_s)


def test_client_prefers_complete_page_to_partial_page_from_isolated_node():
    async def program(world, bucket):
        for _ in world.names:
            page = await bucket.query_page("t_bin", "x", allow_partial=True)
            assert (page.keys, page.is_partial) == (KEYS, False)

    in_partition(program, minority=("n1",))


def test_partial_stream_is_marked_even_without_results():
    async def program(world, _bucket):
        async def parts(term):
            path = f"/types/sloppy/buckets/b/index/t_bin/{term}?stream=true&allow_partial=true"
            reply = await HttpPorts(world).ask("n3", "GET", path)
            return [json.loads(line) for line in reply.body.split() if line.startswith(b"{")]

        assert await parts("x") == [{"keys": KEYS, "partial": True}, {"partial": True}]
        assert await parts("y") == [{"partial": True}]

    in_partition(program)
