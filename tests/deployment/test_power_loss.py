"""Three real nodes lose power together while clients write. Requires root.

Unlike SIGKILL, this discards the page cache, so it detects a missing flush. It does not model a
drive's volatile cache or torn sectors.
"""

import asyncio
import fcntl
import random
from collections import Counter
from dataclasses import replace
from itertools import count
from unittest.mock import Mock

import pytest

from dynamo.client.client import Client
from dynamo.errors import DynamoError
from dynamo.local.cluster import LocalCluster
from tests.deployment.loop_disk import loop_disk
from tests.support.processes import eventually, free_base_port

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(900)]

WRITERS = 12
CHANGES_PER_ROUND = 300
VALUE_BYTES_MAX_BY_ROUND = (100, 400_000, 5000)


class Workload:
    """Changes keys, and records the values that each may hold. None means that it is absent."""

    def __init__(self, *bucket_types):
        self._bucket_types = bucket_types
        self.acknowledged = Counter()
        self._possible = {}
        self._numbers = count()
        self._rng = random.Random(1)

    async def write(self, client, value_bytes_max):
        """Create, overwrite, delete and flush keys until cancelled."""
        while True:
            kind = self._rng.choices(["put", "overwrite", "delete", "flush"], [8, 8, 8, 1])[0]
            bucket_type = "default" if kind == "flush" else self._rng.choice(self._bucket_types)
            name = bucket_type, f"b{next(self._numbers)}"
            bucket = client.bucket(name[1], bucket_type=bucket_type)
            value = self._rng.randbytes(self._rng.randint(1, value_bytes_max))
            try:
                await self._change("put", name, value, bucket.put("k", value))
                if kind == "overwrite":
                    context = (await bucket.get("k")).context
                    await self._change(kind, name, b"new", bucket.put("k", b"new", context=context))
                elif kind == "delete":
                    await self._change(kind, name, None, bucket.delete("k"))
                elif kind == "flush":
                    await self._change(kind, name, None, bucket.flush())
            except DynamoError:
                await asyncio.sleep(0.05)

    async def _change(self, kind, name, value, request):
        self._possible.setdefault(name, {None}).add(value)
        await request
        self._possible[name] = {value}
        self.acknowledged[name[0], kind] += 1

    async def wait_for_changes(self, number):
        goal = self.acknowledged.total() + number

        async def is_reached():
            return self.acknowledged.total() >= goal

        await eventually(is_reached, within_s=120, what=f"{number} changes are acknowledged")

    async def find_lost(self, client):
        """The buckets whose key does not reflect its last acknowledged change."""
        lost = []
        for (bucket_type, name), possible in self._possible.items():
            options = {"r": "all"} if bucket_type == "default" else {}
            found = await client.bucket(name, bucket_type=bucket_type).get("k", **options)
            if (found.value.body if found else None) not in possible:
                lost.append(name)
        return lost


@pytest.fixture
def disk(tmp_path):
    with loop_disk(tmp_path) as mounted:
        yield mounted


async def lose_power_under_load(cluster, disk, workload, value_bytes_max):
    async with Client(cluster.urls) as client, asyncio.TaskGroup() as group:
        writers = [
            group.create_task(workload.write(client, value_bytes_max)) for _ in range(WRITERS)
        ]
        await workload.wait_for_changes(CHANGES_PER_ROUND)
        disk.cut_power()
        await asyncio.sleep(0.3)  # acknowledgements that arrive after the shutdown also count
        await asyncio.gather(*(node.kill() for node in cluster.nodes.values()))
        for writer in writers:
            writer.cancel()
    await cluster.stop()
    disk.remount()
    await cluster.start()


def cluster_on(disk, durability):
    """A cluster with its data on `disk`. Its settings and logs are stored elsewhere."""

    def adjust(config):
        return replace(config, data_dir=disk.mount / config.node_id, durability=durability)

    directory = disk.image.with_name("cluster")
    return LocalCluster(directory, nodes=3, base_port=free_base_port(3), adjust=adjust)


async def test_acknowledged_changes_survive_power_loss(disk):
    workload = Workload("default", "exact")
    async with cluster_on(disk, "fsync") as cluster:
        async with Client(cluster.urls) as client:
            await client.create_bucket_type("exact", {"consistent": True})
            await client.activate_bucket_type("exact")
        for value_bytes_max in VALUE_BYTES_MAX_BY_ROUND:
            await lose_power_under_load(cluster, disk, workload, value_bytes_max)
            async with Client(cluster.urls) as client:
                assert await workload.find_lost(client) == []
    assert len(workload.acknowledged) == 7, "some kind of change was never acknowledged"


async def test_control_loses_acknowledged_changes_without_fsync(disk):
    workload = Workload("default")
    async with cluster_on(disk, "os") as cluster:
        await lose_power_under_load(cluster, disk, workload, 100)
        async with Client(cluster.urls) as client:
            assert await workload.find_lost(client)


def test_power_is_cut_only_on_the_own_loop_device(disk, tmp_path_factory, monkeypatch):
    with loop_disk(tmp_path_factory.mktemp("other")) as other, monkeypatch.context() as patch:
        patch.setattr(fcntl, "ioctl", ioctl := Mock())
        for mistaken in (replace(disk, mount=other.mount), replace(disk, image=other.image)):
            with pytest.raises(RuntimeError, match="not on the loop device"):
                mistaken.cut_power()
        ioctl.assert_not_called()
