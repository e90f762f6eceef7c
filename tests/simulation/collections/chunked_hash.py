"""A three-node cluster with one hash that is stored in chunks."""

from dataclasses import replace

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import Bucket, Key
from dynamo.settings.schema import ClusterConfig
from dynamo.storage.tables import Table
from tests.simulation.support.chunks import ALL, lasting_wrong_chunks
from tests.simulation.support.copies import convergence_problems, primaries
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.scenario import in_world

THREE = WorldOptions(
    partitions=8,
    weather=LatencyProfile(spike_share=0),
    cluster=ClusterConfig(stragglers_s_max=1.0),
    settings=replace(WorldOptions().settings, heartbeat_interval_s=1.0, gossip_interval_s=2.0),
)
KEY, DATABASE, FIELDS = Key(b"redis", b"0", b"h"), Bucket(b"redis", b"0"), 100
DAMAGE = "damaged chunk detected", "discarding damaged copy of a large collection"


async def fill(world, at="n1", name="h", fields=FIELDS, text="0"):
    for first in range(0, fields, 20):
        pairs = " ".join(f"f{number} {text}" for number in range(first, first + 20))
        assert await redis(world, at, f"HSET {name} {pairs}") == [20]


async def values(world, at):
    [found] = await redis(world, at, "HVALS h")
    assert len(found) == FIELDS, found
    return [*map(int, found)]


async def settled(world, n=3):
    await until(lambda: not convergence_problems(world, [KEY], n), within_s=120, every_s=0.2)


def chunks_at(world, name):
    return world.machines[name].disk.count(Table.CHUNKS)


def replicas(world):
    return primaries(next(world.running_nodes()), KEY)


def story(options=THREE, excused=()):
    """Runs a story in a cluster that has the hash, and checks the chunks afterwards."""

    def run(steps):
        async def scenario(world):
            await world.start_all()
            await fill(world)
            await settled(world)
            assert chunks_at(world, replicas(world)[0]) > FIELDS
            result = await steps(world)
            assert not await lasting_wrong_chunks(world)
            return result

        return in_world(1, options, scenario, excused=excused)

    return run


async def change(world, **properties):
    await world.call("n1", lambda node: node.bucket_properties.change(DATABASE, properties))


def rot(world, name, rows):
    for row in rows:
        world.corrupt(name, Table.CHUNKS, row, world.rng(f"{row}"))


def rows_at(world, name):
    return [row for row, _ in world.machines[name].disk.scan(Table.CHUNKS, *ALL)]
