"""Nodes on full or damaged disks."""

import asyncio
import os
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from chaos.checkers.recordings.values import make_incompressible_text
from dynamo.client.client import Client
from dynamo.errors import DynamoError, NoDiskSpace, StartupError
from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import ProcessState
from dynamo.storage.disk import reserve
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.log.logged_store import LogLimits
from dynamo.storage.engine import PutRow
from dynamo.storage.tables import Table
from tests.support.processes import dynamo, eventually, free_base_port
from tests.unit.storage.engines import committed

pytestmark = [pytest.mark.cluster, pytest.mark.linux]

LARGE = make_incompressible_text(100_000).encode()


async def test_startup_fails_and_names_truncated_store(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, nodes=1, base_port=free_base_port(1))
    async with cluster, Client(cluster.urls) as client:
        await client.bucket("b").put("k", LARGE, content_type="text/plain")
    data = tmp_path / "n1" / "data" / "engine" / "data.mdb"
    with data.open("r+b") as file:
        file.truncate(data.stat().st_size // 2)
    with pytest.raises(StartupError, match=str(data)):
        await LocalCluster(tmp_path, base_port=free_base_port(1)).start()


async def test_node_exits_and_names_store_that_becomes_unreadable(
    tmp_path: Path,
) -> None:
    cluster = LocalCluster(tmp_path, nodes=1, base_port=free_base_port(1))
    async with cluster, Client(cluster.urls, timeout_s=5) as client:
        (node,) = cluster.nodes.values()
        await client.bucket("b").put("k", LARGE, content_type="text/plain")
        await node.stop()  # so that the value is in the file, and not in memory
        data = tmp_path / "n1" / "data" / "engine" / "data.mdb"
        whole = data.read_bytes()
        await node.restart()
        with data.open("r+b") as file:
            file.truncate(2 * 4096)
        with pytest.raises(DynamoError):
            await client.bucket("b").get("k")
        await eventually(lambda: node.state is ProcessState.DIED, within_s=10, what="its end")
        assert node.exit_status == 1
        assert str(data) in node.last_log_line()
        with pytest.raises(StartupError, match=str(data)):
            await node.restart()
        data.write_bytes(whole)  # it was the controller, not the disk
        await node.restart()
        found = await client.bucket("b").get("k")
        assert found.value is not None


async def test_node_exits_and_names_store_that_is_deleted(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path, nodes=1, base_port=free_base_port(1)) as cluster:
        (node,) = cluster.nodes.values()
        directory = tmp_path / "n1" / "data"
        (directory / "engine" / "data.mdb").unlink()
        await eventually(lambda: node.state is ProcessState.DIED, within_s=30, what="its exit")
        assert node.exit_status == 1
        assert f"delete everything in {directory}" in node.last_log_line()


@dataclass
class SmallDisk:
    """A disk that only some processes see.

    Attributes:
        place: where they see it.
        path: where everybody else finds it.
        through: what makes a command one of them.
    """

    place: Path
    path: Path
    through: tuple[str, ...]

    def fill(self) -> None:
        with (self.path / "rest").open("ab", buffering=0) as file, suppress(OSError):
            while True:
                file.write(bytes(4096))

    def free_up_space(self) -> None:
        (self.path / "rest").unlink()


@asynccontextmanager
async def small_disk(
    place: Path, what: str = "-t tmpfs -o size=8m none"
) -> AsyncIterator[SmallDisk]:
    mount = f"mount {what} {place} && echo mounted && exec sleep 600"
    holder = await asyncio.create_subprocess_exec(
        *("unshare", "-m", "sh", "-c", mount), stdout=asyncio.subprocess.PIPE
    )
    try:
        assert holder.stdout is not None
        if await holder.stdout.readline() != b"mounted\n":
            pytest.fail("only root can mount a small disk")
        seen = Path(f"/proc/{holder.pid}/root{place}")
        yield SmallDisk(place, seen, ("nsenter", "-m", "-t", str(holder.pid)))
    finally:
        if holder.returncode is None:
            holder.kill()
        await holder.communicate()


async def test_node_starts_on_full_disk_and_recovers_when_space_is_freed(tmp_path: Path) -> None:
    base_port = free_base_port(1)
    value = LARGE[:50_000]
    async with small_disk(tmp_path) as disk, Client([f"http://127.0.0.1:{base_port}"]) as client:
        bucket = client.bucket("b")
        options = ("--nodes", 1, "--base-port", base_port, "--data-dir", disk.place / "data")
        async with dynamo("up", *options, through=disk.through) as up:
            await up.says("Ctrl-C")
            await bucket.put("b", value, content_type="text/plain")
            assert await up.ends(signal.SIGTERM) == 0
        disk.fill()
        for _ in range(2):
            async with dynamo("up", *options, through=disk.through) as up:
                await up.says("Ctrl-C")
                found = await bucket.get("b")
                assert found.value is not None
                assert await up.ends(signal.SIGTERM) == 0
        async with dynamo("up", *options, through=disk.through) as up:
            await up.says("Ctrl-C")
            with pytest.raises(DynamoError):
                await bucket.put("e", value * 10, content_type="text/plain")
            disk.free_up_space()
            await bucket.put("e", value * 10, content_type="text/plain")
            assert await up.ends(signal.SIGTERM) == 0


async def test_logged_writes_are_checkpointed_when_another_program_fills_the_disk(
    tmp_path: Path,
) -> None:
    async with small_disk(tmp_path, "-t tmpfs -o size=32m none") as disk:
        engine = LmdbEngine(disk.path, log_limits=LogLimits(2**21, 1000, rest_s=3600))
        assert await committed(engine, PutRow(Table.OBJECTS, b"logged", bytes(1_900_000))) is None
        assert list(disk.path.glob("log.*"))
        disk.fill()
        assert isinstance(
            await committed(engine, PutRow(Table.OBJECTS, b"k", bytes(2**24))), NoDiskSpace
        )
        assert not list(disk.path.glob("log.*"))
        assert await committed(engine, PutRow(Table.OBJECTS, b"k", b"small")) is None
        assert engine.count(Table.OBJECTS) == 2
        await engine.close()


async def test_failed_first_start_on_full_disk_does_not_block_next_start(
    tmp_path: Path,
) -> None:
    options = ("--nodes", 1, "--base-port", free_base_port(1), "--data-dir", tmp_path / "data")
    async with small_disk(tmp_path) as disk:
        disk.fill()
        for room_bytes in (0, 8192, 16384, 32768):
            rest = disk.path / "rest"
            os.truncate(rest, rest.stat().st_size - room_bytes)
            async with dynamo("up", *options, through=disk.through) as up:
                assert await up.ends() == 1
                assert "No space left" in await up.errors()
        disk.free_up_space()
        async with dynamo("up", *options, through=disk.through) as up:
            await up.says("Ctrl-C")
            assert await up.ends(signal.SIGTERM) == 0


async def test_votes_can_be_stored_when_another_program_fills_the_disk(tmp_path):
    async with small_disk(tmp_path) as disk:
        engine = LmdbEngine(disk.path)
        reserve.write_reserve_file(disk.path, partitions=256)
        for epoch in range(20):
            disk.fill()
            vote = PutRow(Table.META, b"votes", bytes([epoch]) * 100_000)
            assert await committed(engine, vote) is None
            assert isinstance(
                await committed(engine, PutRow(Table.OBJECTS, b"k", b"v")), NoDiskSpace
            )
        await engine.close()


async def test_node_on_full_btrfs_serves_reads_and_restarts(tmp_path):
    if not shutil.which("mkfs.btrfs"):
        pytest.fail("needs mkfs.btrfs, of btrfs-progs")
    image, place, base_port = tmp_path / "image", tmp_path / "disk", free_base_port(1)
    place.mkdir()
    image.touch()
    os.truncate(image, 120 * 2**20)
    await asyncio.to_thread(subprocess.run, ["mkfs.btrfs", "-q", image], check=True)
    settings = tmp_path / "node.toml"
    settings.write_text(
        '[cluster]\nbucket_defaults = { n_val = 1 }\n[node]\nnode_id = "n1"\n'
        f'data_dir = "disk/data"\nhttp_port = {base_port}\nrpc_port = {base_port + 1000}\n'
    )
    async with (
        small_disk(place, f"-o loop {image}") as disk,
        Client([f"http://127.0.0.1:{base_port}"]) as client,
    ):
        for start in range(2):
            async with dynamo("serve", "--config", settings, through=disk.through) as node:
                await node.says("serves")
                if not start:
                    await client.bucket("b").put("k", b"v")
                for _ in range(3):  # each flush frees some space, and ends writes in place
                    disk.fill()
                    await asyncio.to_thread(subprocess.run, ["sync", "-f", disk.path], check=False)
                assert (await client.bucket("b").get("k")).value.body == b"v"
                assert await node.ends(signal.SIGTERM) == 0
