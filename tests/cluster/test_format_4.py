"""Data that was stored in format 4 (`docs/reference/formats.md`) is all there, and no key moves.

`format-4.tar.xz` is what five nodes of `dynamo up` left, of the program of commit 3a0ccb7:

* While n4 was down, `k7` was deleted, and `k130` to `k159` and `alice` were written.
* Then n5 was stopped and removed, and the others copied its share. `dynamo up` does not start with
  the directory of a removed node, so that of n5 is left out.
* Then `k160` to `k169`, `w15`, `alice` again, and `s21`, `s26` and `s32` were written. These three
  have one replica, n4, so they exist only as hints. n1, n2 and n3 hold 29 hints for n4, which does
  not know yet that n5 was removed.

`primaries.json` beside the data has the primaries that each key had then.
"""

import asyncio
import json
from functools import partial
from pathlib import Path

import pytest

from dynamo.client.client import Client
from dynamo.client.reports import Located, fetch_member_list, parse_report
from dynamo.storage.disk.directory import FORMAT_VERSION
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import eventually, free_base_port, unpack

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("allow_conversion")]

SAMPLE = Path(__file__).with_name("archives") / "format-4.tar.xz"

SINGLE = (1, 2, 3, 6, 8, 10, 11, 12, 13, 14, 15, 18, 21, 26, 32)

VALUES = {
    "b": {
        **{f"k{number}": [b"v%d" % number] for number in range(130)},
        **{f"k{number}": [b"w%d" % number] for number in range(130, 170)},
        "k7": [],
    },
    "wide": {f"w{number}": [b"v%d" % number] for number in range(16)},
    "single": {f"s{number}": [b"v%d" % number] for number in SINGLE},
    "c": {"alice": [b"apples", b"pears", b"plums"]},
}

TYPES = {"c": "carts"}

REPLICAS = {"b": 3, "wide": 5, "single": 1, "c": 4}


def buckets_of(client):
    return {name: client.bucket(name, bucket_type=TYPES.get(name, "default")) for name in VALUES}


async def primaries_of(client):
    """The primaries of every key, as the node of `client` sees them."""

    async def of_bucket(name, bucket):
        # All at once: one by one, they take long on a busy machine.
        reports = await asyncio.gather(*map(bucket.locate, VALUES[name]))
        located = [parse_report(report, Located).primaries for report in reports]
        return dict(zip(VALUES[name], ([one.node for one in key] for key in located), strict=True))

    return {name: await of_bucket(name, bucket) for name, bucket in buckets_of(client).items()}


async def knows_removal(client):
    states = {member.node: member.state for member in (await fetch_member_list(client)).members}
    return states == {**dict.fromkeys(("n1", "n2", "n3", "n4"), "member"), "n5": "removed"}


async def is_equal(client):
    return (await client.divergence(keys_max=0))["equal"]


async def test_format_4_data_is_preserved_and_not_moved(tmp_path):
    unpack(SAMPLE, tmp_path)
    primaries = json.loads((tmp_path / "primaries.json").read_bytes())
    data = tmp_path / "data"
    async with ForkedCluster(data, base_port=free_base_port(4)) as cluster:
        assert list(cluster.nodes) == ["n1", "n2", "n3", "n4"]
        for url in cluster.urls:
            async with Client([url]) as client:
                await eventually(partial(knows_removal, client), within_s=10, what="n5 is removed")
                assert await primaries_of(client) == primaries
        delivered = 0
        for url in cluster.urls[:3]:
            async with Client([url], timeout_s=40) as holder:
                assert await holder.wait_for_hints(30)
                delivered += (await holder.stats())["hints_delivered_total"]
        assert delivered == 29

        async with Client(cluster.urls[3:], timeout_s=30) as client:
            for name, bucket in buckets_of(client).items():
                assert (await bucket.properties())["n_val"] == REPLICAS[name]
                every = min(REPLICAS[name], len(cluster.nodes))  # r="all" would be 5 for n_val 5
                found = {key: await bucket.get(key, r=every) for key in VALUES[name]}
                bodies = {key: sorted(one.body for one in it.siblings) for key, it in found.items()}
                assert bodies == VALUES[name]
            await eventually(partial(is_equal, client), within_s=60, what="n4 has its new part")
            for name, bucket in buckets_of(client).items():
                live = sorted(key for key, bodies in VALUES[name].items() if bodies)
                assert sorted([key async for key in bucket.list_keys()]) == live
            assert await primaries_of(client) == primaries
    for node in cluster.nodes:
        format_file = data / node / "data" / "format.json"
        assert json.loads(format_file.read_bytes())["format"] == FORMAT_VERSION
