"""A bucket with data gets another number of replicas, and no strict read misses a write."""

import asyncio

import pytest

from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.core.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import DynamoError
from tests.simulation.asking import BUCKET, get, key_of, put, seen_in
from tests.simulation.scenario import in_world
from tests.simulation.world import Options, until

pytestmark = pytest.mark.simulation

KEYS = [f"k{number}" for number in range(24)]
B = Bucket(DEFAULT_BUCKET_TYPE, BUCKET)


def majority(world, at):
    """The replicas of a key as a node knows them, and more than half of them."""
    n = world.node(at).properties.of(B).n_val
    return n, n // 2 + 1


class Writers:
    """One writer for each key, which counts up, and readers that know what was acknowledged."""

    def __init__(self, world):
        self.world = world
        self.acknowledged = dict.fromkeys(KEYS, 0)
        self.reads = 0
        self.failed = []

    async def write(self, key, ended):
        rng, context, number = self.world.rng(f"write/{key}"), None, 0
        while not ended.is_set():
            await asyncio.sleep(rng.uniform(0.05, 0.4))
            at = rng.choice(self.world.names)
            n, w = majority(self.world, at)
            number += 1
            quorum = WriteQuorum(n=n, w=w, sloppy=False)
            try:
                written = await put(
                    self.world,
                    at,
                    key_of(key),
                    str(number),
                    quorum,
                    context=context,
                    timeout_s=5,
                    return_state=True,
                )
            except DynamoError as error:
                self.failed.append(error)
                continue
            context = seen_in(written.state).context
            self.acknowledged[key] = number

    async def read(self, name, ended):
        rng = self.world.rng(f"read/{name}")
        while not ended.is_set():
            await asyncio.sleep(rng.uniform(0.005, 0.03))
            key, at = rng.choice(KEYS), rng.choice(self.world.names)
            n, r = majority(self.world, at)
            least = self.acknowledged[key]
            try:
                quorum = ReadQuorum(n=n, r=r, sloppy=False)
                state = await get(self.world, at, key_of(key), quorum, timeout_s=5)
            except DynamoError as error:
                self.failed.append(error)
                continue
            found = max(map(int, seen_in(state).values), default=0)
            assert found >= least, f"{key} at {at}: {found} after {least}, n={n}"
            self.reads += 1


@pytest.mark.parametrize("sizes", [(3, 5), (5, 3), (1, 4, 2)])
@pytest.mark.parametrize("seed", range(3))
def test_another_number_of_replicas_hides_no_write(seed, sizes):
    async def scenario(world):
        await world.start_all()
        writers, ended = Writers(world), asyncio.Event()

        async def resize(n):
            at = world.names[n % len(world.names)]
            await world.call(at, lambda node: node.bucket_properties.change(B, {"n_val": n}))
            await until(
                lambda: all(
                    node.properties.of(B).n_val == n
                    and {one.placed for one in node.ring.placement.resized.values()} <= {n}
                    for node in world.running()
                ),
                within_s=60,
            )

        await resize(sizes[0])
        async with asyncio.TaskGroup() as group:
            for key in KEYS:
                group.create_task(writers.write(key, ended))
            for name in range(4):
                group.create_task(writers.read(name, ended))
            await asyncio.sleep(4)
            for n in sizes[1:]:
                await resize(n)
            await asyncio.sleep(3)
            ended.set()
        assert not writers.failed
        assert writers.reads > 500

    in_world(seed, Options(nodes=6), scenario)
