"""`dynamo backup` of running nodes, and starting a cluster from the backup."""

import asyncio
import signal
import subprocess
from pathlib import Path

import pytest

from chaos.checkers.recordings.values import make_incompressible_text
from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from tests.support.processes import dynamo, free_base_port

pytestmark = pytest.mark.cluster

KEYS = 100


async def written(cluster: LocalCluster, value: bytes) -> None:
    async with Client(cluster.urls) as client:
        bucket = client.bucket("b")
        for number in range(KEYS):
            await bucket.put(str(number), value, content_type="text/plain", w="all")


async def values(cluster: LocalCluster) -> set[bytes | None]:
    async with Client(cluster.urls) as client:
        found = [await client.bucket("b").get(str(number), r="all") for number in range(KEYS)]
    return {None if one.value is None else one.value.body for one in found}


async def test_cluster_starts_from_online_backup(tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    base_port = free_base_port(3)
    async with LocalCluster(tmp_path / "data", nodes=3, base_port=base_port) as cluster:
        await written(cluster, b"before")
        writing = asyncio.create_task(written(cluster, b"meanwhile"))
        async with dynamo("backup", copy, "--data-dir", cluster.data_dir) as backup:
            assert await backup.ends() == 0, await backup.errors()
        await writing
        await written(cluster, b"after")
    async with LocalCluster(copy, base_port=base_port) as restored:
        assert len(restored.nodes) == 3
        assert await values(restored) <= {b"before", b"meanwhile"}
        await written(restored, b"again")
        assert await values(restored) == {b"again"}


@pytest.mark.parametrize("options", [[], ["--compact"]])
async def test_backup_rejects_truncated_store(tmp_path: Path, options: list[str]) -> None:
    async with LocalCluster(tmp_path / "data", nodes=1, base_port=free_base_port(1)) as cluster:
        await written(cluster, make_incompressible_text(10_000).encode())
    data = tmp_path / "data" / "n1" / "data" / "engine" / "data.mdb"
    with data.open("r+b") as file:
        file.truncate(data.stat().st_size // 2)
    copy = tmp_path / "copy"
    async with dynamo("backup", copy, "--data-dir", cluster.data_dir, *options) as backup:
        assert await backup.ends() == 1
        assert str(cluster.data_dir) in (await backup.errors()).splitlines()[-1]
    assert list(copy.iterdir()) == []


def needs_namespaces(*options):
    if subprocess.run(["unshare", *options, "true"], check=False).returncode:
        pytest.fail("only root can make namespaces")


@pytest.mark.linux
async def test_backup_from_read_only_mount_requires_stopped_node(tmp_path):
    needs_namespaces("-m")
    data, copy, base_port = tmp_path / "data", tmp_path / "copy", free_base_port(1)
    read_only = ("unshare", "-m", "sh", "-c", f'mount -o bind,ro {data} {data} && exec "$@"', "-")
    async with LocalCluster(data, nodes=1, base_port=base_port) as cluster:
        await written(cluster, b"v")
        async with dynamo("backup", copy, "--data-dir", data, through=read_only) as backup:
            assert await backup.ends() == 1
            assert "read-only" in await backup.errors()
    async with dynamo("backup", copy, "--data-dir", data, through=read_only) as backup:
        assert await backup.ends() == 0, await backup.errors()
    async with LocalCluster(copy, base_port=base_port) as restored:
        assert await values(restored) == {b"v"}


@pytest.mark.linux
async def test_backup_works_from_other_container_with_same_pid(tmp_path):
    container = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
    needs_namespaces(*container[1:])
    port, settings = free_base_port(1), tmp_path / "node.toml"
    settings.write_text(
        "[cluster]\nbucket_defaults = { n_val = 1 }\n[node]\n"
        f'node_id = "n1"\ndata_dir = "data"\nhttp_port = {port}\nrpc_port = {port + 1000}\n'
    )
    options = (tmp_path / "copy", "--data-dir", tmp_path / "data")
    async with dynamo("serve", "--config", settings, through=container) as node:
        await node.says("serves")
        async with dynamo("backup", *options, through=container) as backup:
            assert await backup.ends() == 0, await backup.errors()
        async with Client([f"http://127.0.0.1:{port}"]) as client:
            await client.bucket("b").put("k", b"the node still works")
        await node.ends(signal.SIGKILL)
    assert (tmp_path / "copy" / "format.json").exists()
