"""Data of format 5 (`docs/reference/formats.md`) is all there, and its move goes on.

`format-5.tar.xz` is what four nodes left, of the program of commit de34614. n3 was stopped, and n4
joined, so that 192 partitions wait for n3. Then `k7` was deleted, `k100` to `k119` were written,
and n2 was killed with writes in its log.
"""

import json
from pathlib import Path

import pytest

from dynamo.client.client import Client
from dynamo.storage.disk.directory import FORMAT_VERSION
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import free_base_port, unpack

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("allow_conversion")]

SAMPLE = Path(__file__).with_name("archives") / "format-5.tar.xz"

VALUES = {**{f"k{number}": b"v%d" % number for number in range(120)}, "k7": None}


async def test_format_5_rebalance_completes_without_data_loss(tmp_path):
    unpack(SAMPLE, tmp_path)
    data = tmp_path / "data"
    async with ForkedCluster(data, base_port=free_base_port(4)) as cluster:
        await cluster.wait_until_settled(30)
        async with Client(cluster.urls[3:]) as client:
            assert sum("n4" in nodes for nodes in (await client.placement())["replicas"]) == 192
            bucket = client.bucket("b")
            found = {name: (await bucket.get(name, r="all")).value for name in VALUES}
            assert {name: one and one.body for name, one in found.items()} == VALUES
            siblings = (await client.bucket("carts").get("alice", r="all")).siblings
            assert {one.body for one in siblings} == {b"apples", b"pears"}
    for node in cluster.nodes:
        format_file = data / node / "data" / "format.json"
        assert json.loads(format_file.read_bytes())["format"] == FORMAT_VERSION
