"""Data that was stored in format 2 (`docs/reference/formats.md`) is all there.

`format-2.tar.xz` is what three nodes of `dynamo up` left, of the program of commit a026f58. One was
away when the last key was written and `k9` was deleted.
"""

import json
from pathlib import Path

import pytest

from dynamo.client.client import Client
from dynamo.storage.disk.directory import FORMAT_VERSION
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import free_base_port, unpack

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("allow_conversion")]

SAMPLE = Path(__file__).with_name("archives") / "format-2.tar.xz"


async def test_cluster_starts_from_format_2_data(tmp_path: Path) -> None:
    unpack(SAMPLE, tmp_path)
    data = tmp_path / "data"
    for _ in range(2):  # the second time it is of today's format
        async with (
            ForkedCluster(data, base_port=free_base_port(3)) as cluster,
            Client(cluster.urls) as client,
        ):
            bucket, carts = client.bucket("b"), client.bucket("carts")
            names = [*(f"k{number}" for number in range(10)), "while-n3-was-away"]
            found = {name: await bucket.get(name, r="all") for name in names}
            assert {name: one.value and one.value.body for name, one in found.items()} == {
                **{f"k{number}": b"v%d" % number for number in range(9)},
                "k9": None,
                "while-n3-was-away": b"kept for it",
            }
            siblings = (await carts.get("alice", r="all")).siblings
            assert {one.body for one in siblings} == {b"apples", b"pears"}
            properties = await carts.properties()
            assert (properties["allow_mult"], properties["w"]) == (True, 2)
    for node in ("n1", "n2", "n3"):
        format_file = data / node / "data" / "format.json"
        assert json.loads(format_file.read_bytes())["format"] == FORMAT_VERSION
