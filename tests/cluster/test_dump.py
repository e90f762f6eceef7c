"""Real clusters are dumped and restored, and both commands are killed half way."""

import asyncio
import signal
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dynamo.client.client import Client
from dynamo.local.cluster import LocalCluster
from dynamo.storage.disk.lmdb_check import open_without_lock
from dynamo.storage.tables import Table
from tests.cluster.witnesses import Witnesses
from tests.simulation.support.chunks import missing_and_left_over
from tests.support.processes import dynamo, eventually, free_base_port
from tests.support.redis_client import connected

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(900)]

KEYS = [f"k{number}" for number in range(20_000)]
WITNESSED = 500


def in_many_waves(config):
    return replace(config, wave_bytes_max=1)


async def run(cluster, *words, killed_when=None):
    async with dynamo(*words, "--node", ",".join(cluster.urls)) as command:
        if killed_when is not None:
            await eventually(killed_when, within_s=120, what="it is half way")
            assert await command.ends(signal.SIGKILL) == -signal.SIGKILL
            return ""
        out, errors = await command.process.communicate()
        assert command.process.returncode == 0, errors.decode()
        return out.decode()


async def test_dump_under_load_and_rebalance_restores_into_smaller_cluster(tmp_path):
    file, partial = tmp_path / "a.dump", tmp_path / "a.dump.partial"
    witnesses = Witnesses("load", keys=WITNESSED)

    async with (
        LocalCluster(
            tmp_path / "five", nodes=5, base_port=free_base_port(6), adjust=in_many_waves
        ) as five,
        Client(five.urls, timeout_s=60) as client,
    ):
        bucket = client.bucket("b")
        await bucket.set_properties({"allow_mult": True})
        await bucket.put_many({key: key.encode() for key in KEYS})
        await bucket.put_many(dict.fromkeys(KEYS[::10], b"sibling"))
        await witnesses.write_all(five.urls)
        async with witnesses.asking(five.urls):
            await five.add_nodes()

            async def moves():
                return (await client.placement())["moving"]

            def is_half_written():
                return partial.exists() and partial.stat().st_size > 5 * len(KEYS)

            await eventually(moves, within_s=60, what="partitions move")
            await run(five, "dump", file, killed_when=is_half_written)
            assert await moves()
            assert f"{len(KEYS) + WITNESSED:,} keys" in await run(five, "dump", "--resume", file)
        assert witnesses.wrong == []

    async with (
        LocalCluster(tmp_path / "three", nodes=3, base_port=free_base_port(3)) as three,
        Client(three.urls[:1], timeout_s=60) as client,
    ):

        async def is_half_restored():
            return (await client.stats())["vnode_puts_total"] > len(KEYS) / 3

        await run(three, "restore", file, killed_when=is_half_restored)
        assert "keys are identical" in await run(three, "restore", file)
        found, load = await asyncio.gather(
            client.bucket("b").get_many(KEYS),
            client.bucket("load").get_many(map(str, range(WITNESSED))),
        )
    for number, (key, one) in enumerate(zip(KEYS, found, strict=True)):
        siblings = [] if number % 10 else [b"sibling"]
        assert sorted(value.body for value in one.siblings) == [key.encode(), *siblings]
    assert all(one.values for one in load)


async def test_large_collection_survives_compaction_wipe_backup_and_restore(tmp_path):
    file, players = tmp_path / "a.dump", [b"%d" % at + b"." * 100 for at in range(10_000)]

    async def ask(cluster, *words):
        async with connected(cluster.nodes["n1"].config.redis_port) as redis:
            return await redis.ask(*words)

    async def on_directory(node, *words):
        async with dynamo(*words, "--data-dir", node.settings_path.parent / "data") as command:
            _, errors = await command.process.communicate()
            assert command.process.returncode == 0, errors.decode()

    def cluster_of(nodes):
        directory, port = tmp_path / f"of-{nodes}", free_base_port(nodes)
        return LocalCluster(directory, nodes=nodes, base_port=port, serves_redis=True)

    async with cluster_of(3) as three, Client(three.urls[1:], timeout_s=60) as client:

        async def is_rebuilt():
            return (await client.divergence(keys_max=0))["equal"]

        for first in range(0, len(players), 1000):
            pairs = (word for at in range(first, first + 1000) for word in (at, players[at]))
            assert await ask(three, "ZADD", "board", *pairs) == 1000
        await (wiped := three.nodes["n1"]).stop()
        await wiped.restart(wiped=True)
        await eventually(is_rebuilt, within_s=120, what="it is refilled")
        await run(three, "dump", file)
        await wiped.stop()
        await on_directory(wiped, "compact")
        await on_directory(wiped, "backup", tmp_path / "backup")
    with open_without_lock(tmp_path / "backup" / "engine") as store, store.begin() as reading:
        rows = {table: [*reading.cursor(store.open_db(table.encode(), reading))] for table in Table}
    assert rows[Table.CHUNKS]
    assert not missing_and_left_over(SimpleNamespace(scan=lambda table, *_: rows[table]))[0]
    async with cluster_of(1) as one:
        assert "restored 1 key" in await run(one, "restore", file)
        assert await ask(one, "ZRANGE", "board", 0, -1) == players
