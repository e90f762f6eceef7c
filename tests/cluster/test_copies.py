"""Running a copy of a cluster alongside the original, with real processes and ports."""

import re
import shlex
import shutil
from pathlib import Path

import pytest

from dynamo.client.client import Client
from dynamo.errors import StartupError
from dynamo.local.cluster import LocalCluster
from dynamo.storage.disk.lineage import LineageFile
from tests.support.processes import dynamo, free_base_port

pytestmark = pytest.mark.cluster

KEYS = 20


async def write(cluster: LocalCluster, value: bytes) -> None:
    async with Client(cluster.urls) as client:
        for number in range(KEYS):
            await client.bucket("b").put(str(number), value, content_type="text/plain", w="all")


async def values(cluster: LocalCluster) -> set[bytes | None]:
    async with Client(cluster.urls) as client:
        found = [await client.bucket("b").get(str(number), r="all") for number in range(KEYS)]
    return {None if one.value is None else one.value.body for one in found}


@pytest.mark.costly(
    "cluster/test_copies.py", "test_cluster_started_from_backup_runs_alongside_original"
)
async def test_detached_copy_runs_alongside_original(tmp_path: Path) -> None:
    live, copy = tmp_path / "live", tmp_path / "copy"
    base_port = free_base_port(3)
    async with LocalCluster(live, nodes=3, base_port=base_port) as cluster:
        await write(cluster, b"live")
    shutil.copytree(live, copy)
    async with LocalCluster(live, base_port=base_port) as cluster:
        other_port = free_base_port(3)
        for _ in range(2):
            with pytest.raises(StartupError) as refused:
                await LocalCluster(copy, base_port=other_port).start()
        # The command that a node names is for its own directory, and that stands for all of them.
        named = re.search(r"`dynamo (.+?)`", str(refused.value))
        assert named is not None
        async with dynamo(*shlex.split(named[1])) as detach:
            assert await detach.ends() == 0, await detach.errors()
        async with LocalCluster(copy, base_port=other_port) as other:
            assert await values(other) == {b"live"}
            await write(other, b"copy")
            assert await values(cluster) == {b"live"}
            await write(cluster, b"newer")
            assert await values(other) == {b"copy"}


async def test_detach_rejects_directory_in_use(tmp_path: Path) -> None:
    async with (
        LocalCluster(tmp_path, nodes=1, base_port=free_base_port(1)),
        dynamo("detach", "--data-dir", tmp_path) as detach,
    ):
        lineage = LineageFile(tmp_path / "n1" / "data")
        before = lineage.read().directory
        assert await detach.ends() == 1
        assert lineage.read().directory == before


async def test_cluster_started_from_backup_runs_alongside_original(tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    async with LocalCluster(tmp_path / "live", nodes=3, base_port=free_base_port(3)) as cluster:
        await write(cluster, b"live")
        async with dynamo("backup", copy, "--data-dir", cluster.data_dir) as backup:
            assert await backup.ends() == 0, await backup.errors()
        async with LocalCluster(copy, base_port=free_base_port(3)) as other:
            await write(other, b"copy")
            assert await values(cluster) == {b"live"}
            assert await values(other) == {b"copy"}
