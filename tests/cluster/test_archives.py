"""The data directory and the dump of every release open intact.

`python -m tests.cluster.archives COMMIT` adds the archive of a new release.
"""

import json
import re
import sys
from pathlib import Path

import pytest

from dynamo import Client
from dynamo.core.cluster.levels import LEVEL_MIN, STOP_ALL_NODES
from dynamo.storage.disk.directory import FORMAT_VERSION
from tests.cluster.archives.sample import DORMANT_BUCKETS
from tests.cluster.archives.single_node import CLUSTER_SETTINGS, SingleNode
from tests.support.processes import dynamo, free_base_port, unpack
from tests.support.releases import BAD_LOG, PREVIOUS_RELEASE, upgrade

pytestmark = pytest.mark.cluster

FOLDER = Path(__file__).with_name("archives")
VERSIONS = sorted(path.name.removesuffix(".tar.xz") for path in FOLDER.glob("[0-9]*.tar.xz"))
VERSIONS_WITH_DUMPS = [version for version in VERSIONS if version != "0.1.0"]

RUN_AT_TIME = """
import time
from dynamo.cli import main
real_time_ns = time.time_ns
offset_ns = {now_s} * 10**9 - real_time_ns()
time.time_ns = lambda: real_time_ns() + offset_ns
main()
"""


class Archive:
    def __init__(self, version, home):
        unpack(FOLDER / f"{version}.tar.xz", home)
        recorded = json.loads((home / "reads.json").read_bytes())
        self._reads = recorded["reads"]
        # The longest TTL is ten years, so the node's clock is set to the day after the writes.
        script = RUN_AT_TIME.format(now_s=recorded["written_at_s"] + 86_400)
        self.program = sys.executable, "-c", script

    async def check_reads(self, connection):
        results = [[read, await connection.read(*read)] for read, _ in self._reads]
        assert results == self._reads


async def check_dormant_properties_have_no_effect(connection):
    for bucket in DORMANT_BUCKETS:
        properties = await connection.read("properties", bucket, ["ttl_s", "eviction"])
        assert properties["ttl_s"] in (None, 0)
        assert properties["eviction"] in (None, "noeviction")
        await connection.send("PUT", f"{bucket}/keys/new", b"must stay")
        [value] = await connection.read("object", f"{bucket}/keys/new")
        assert not value["expires"]


@pytest.mark.parametrize("version", VERSIONS)
async def test_data_directory_opens_intact(version, tmp_path):
    archive = Archive(version, tmp_path)
    node = SingleNode(tmp_path, free_base_port(3), allow_conversion=14)
    async with node.running(archive.program) as connection:
        await archive.check_reads(connection)
        await check_dormant_properties_have_no_effect(connection)
    assert json.loads((tmp_path / "n1/format.json").read_bytes())["format"] >= FORMAT_VERSION
    assert not BAD_LOG.findall(node.log.read_text())


async def check_start_is_refused(node, data):
    def snapshot():
        return {
            path: (path.stat().st_mode, path.is_file() and path.read_bytes())
            for path in (data, *data.rglob("*"))
        }

    before = snapshot()
    for options in (), ("--check",):
        async with dynamo("serve", "--config", node.settings, *options) as serve:
            assert await serve.ends() == 1
            assert "DYNAMO_ALLOW_CONVERSION=14" in await serve.errors()
    assert snapshot() == before


async def feature_level(node):
    async with Client([node.url]) as client:
        return (await client.check_upgrade())["level"]


async def conflict_policy(connection):
    return await connection.read("properties", "/buckets/unused", ["conflict_policy"])


@pytest.mark.parametrize("version", ["0.1.0", "0.14.0"])
async def test_older_data_is_left_unchanged_without_consent(version, tmp_path):
    Archive(version, tmp_path)
    await check_start_is_refused(SingleNode(tmp_path, free_base_port(3)), tmp_path / "n1")


async def test_local_cluster_shows_the_changes_that_need_consent(tmp_path):
    unpack(FOLDER / "format-2.tar.xz", tmp_path)
    port = free_base_port(3)
    async with dynamo("up", "--data-dir", tmp_path / "data", "--base-port", port) as up:
        assert await up.ends() == 1
        assert re.search("(?s)siblings.*machines.*DYNAMO_ALLOW_CONVERSION", await up.errors())


async def test_data_of_the_previous_release_needs_no_consent(tmp_path):
    archive = Archive(PREVIOUS_RELEASE.version, tmp_path)
    async with SingleNode(tmp_path, free_base_port(3)).running(archive.program) as connection:
        await archive.check_reads(connection)


async def test_old_conflict_policy_can_be_kept_in_the_settings(tmp_path):
    archive = Archive("0.13.0", tmp_path)
    node = SingleNode(tmp_path, free_base_port(3), allow_conversion=14)
    settings = node.settings.read_text()
    kept = settings.replace("bucket_defaults = {", "bucket_defaults = { allow_mult = false,")
    for text, policy in (kept, "latest"), (settings, "causal"):
        node.settings.write_text(text)
        async with node.running(archive.program) as connection:
            await archive.check_reads(connection)
            assert await conflict_policy(connection) == {"conflict_policy": policy}


@pytest.mark.costly(
    "unit/old_data/test_conversion.py", "test_old_member_stops_the_start_before_anything_changes"
)
@pytest.mark.timeout(300)
@pytest.mark.parametrize("remedy", ["raise the level", "stop and convert"])
async def test_previous_release_below_its_level_is_refused_but_opens(old, remedy, tmp_path):
    archive = Archive("0.14.0", tmp_path)
    base_port = free_base_port(6)
    node = SingleNode(tmp_path, base_port)
    joining = tmp_path / "n2.toml"
    joining.write_text(
        f'[node]\nnode_id = "n2"\ndata_dir = "n2"\nseeds = ["n1@127.0.0.1:{base_port + 1}"]\n'
        f"http_port = {base_port + 3}\nrpc_port = {base_port + 4}\n{CLUSTER_SETTINGS}"
    )
    async with node.running((old[0], "-I", *archive.program[1:])) as connection:
        for arguments in (node.settings, "--check"), (joining,):
            async with dynamo("serve", "--config", *arguments) as serve:
                assert await serve.ends() == 1
                assert re.search(
                    f"runs at feature level {LEVEL_MIN - 1}.*{STOP_ALL_NODES}", await serve.errors()
                )
        assert await feature_level(node) == LEVEL_MIN - 1
        if remedy == "raise the level":
            assert (await upgrade(node))[0] == 0
    if remedy == "stop and convert":
        await check_start_is_refused(node, tmp_path / "n1")
        node = SingleNode(tmp_path, base_port, allow_conversion=14)
    async with node.running(archive.program) as connection:
        await archive.check_reads(connection)
        assert await feature_level(node) == LEVEL_MIN


@pytest.mark.sample_cases(3)
@pytest.mark.parametrize("version", VERSIONS_WITH_DUMPS)
async def test_dump_is_restored_intact(version, tmp_path):
    archive = Archive(version, tmp_path / "archive")
    node = SingleNode(tmp_path, free_base_port(3))
    async with node.running(archive.program) as connection:
        async with dynamo(
            "restore", tmp_path / "archive/sample.dump", "--node", node.url
        ) as restore:
            assert await restore.ends() == 0, await restore.errors()
        await archive.check_reads(connection)
        await check_dormant_properties_have_no_effect(connection)
    assert not BAD_LOG.findall(node.log.read_text())
