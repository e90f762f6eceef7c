"""The data directory and the dump of every release open intact.

`python -m tests.cluster.archives COMMIT` adds the archive of a new release.
"""

import json
import sys
from pathlib import Path

import pytest

from dynamo.storage.disk.directory import FORMAT_VERSION
from tests.cluster.archives.sample import DORMANT_BUCKETS
from tests.cluster.archives.single_node import SingleNode
from tests.support.processes import dynamo, free_base_port, unpack
from tests.support.releases import BAD_LOG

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
    node = SingleNode(tmp_path, free_base_port(3))
    async with node.running(archive.program) as connection:
        await archive.check_reads(connection)
        await check_dormant_properties_have_no_effect(connection)
    assert json.loads((tmp_path / "n1/format.json").read_bytes())["format"] >= FORMAT_VERSION
    assert not BAD_LOG.findall(node.log.read_text())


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
