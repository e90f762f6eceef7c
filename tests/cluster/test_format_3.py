"""Data that was stored in format 3 (`docs/reference/formats.md`) is all there, hints included.

`format-3.tar.xz` is what three nodes of `dynamo up` left, of the program of commit 1f5d39a. After
n3 had stopped, `k4` was deleted, `k5` to `k29`, a long key and a value of 5.6 MB were written, and
`alice` three times without a context. n1 and n2 hold 15 hints each for n3.
"""

import json
from pathlib import Path

import pytest

from dynamo.client.client import Client
from dynamo.storage.disk.directory import FORMAT_VERSION
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import free_base_port, unpack

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("allow_conversion")]

SAMPLE = Path(__file__).with_name("archives") / "format-3.tar.xz"

VALUES = {
    **{f"k{number}": b"v%d" % number for number in range(4)},
    "k4": None,
    **{f"k{number}": b"w%d" % number for number in range(5, 30)},
    "l" * 600: b"a long name",
    "large": b"large, " * 800_000,
}


async def test_format_3_hints_are_delivered(tmp_path):
    unpack(SAMPLE, tmp_path)
    data = tmp_path / "data"
    async with ForkedCluster(data, base_port=free_base_port(3)) as cluster:
        delivered = 0
        for url in cluster.urls[:2]:
            async with Client([url]) as holder:
                assert await holder.wait_for_hints(30)
                delivered += (await holder.stats())["hints_delivered_total"]
        assert delivered == 30
        async with Client(cluster.urls[2:]) as client:
            bucket = client.bucket("b")
            found = {name: (await bucket.get(name, r="all")).value for name in VALUES}
            assert {name: one and one.body for name, one in found.items()} == VALUES
            siblings = (await client.bucket("carts").get("alice", r="all")).siblings
            assert {one.body for one in siblings} == {b"apples", b"pears", b"plums"}
            assert sorted([name async for name in bucket.list_keys()]) == sorted(
                name for name, value in VALUES.items() if value is not None
            )
    for node in ("n1", "n2", "n3"):
        format_file = data / node / "data" / "format.json"
        assert json.loads(format_file.read_bytes())["format"] == FORMAT_VERSION
