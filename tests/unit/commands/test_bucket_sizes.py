"""Output of `dynamo buckets --sizes`."""

import json

import msgspec

from dynamo.core.reports.bucket_sizes import NodeBucketSize, add_up_bucket_sizes
from tests.unit.commands.reporting import run, words


async def test_sizes_are_escaped_labelled_and_filtered_by_type(node):
    sizes = [
        NodeBucketSize(bucket_type=b"redis", bucket=b"0", keys=1, size_bytes=10),
        NodeBucketSize(bucket_type=b"default", bucket=b"\x1b[red]\n\xff", keys=7, size_bytes=2000),
    ]
    report = add_up_bucket_sizes({"n1": sizes, "n2": sizes, "n3": None}, lambda _: 2)
    node.reports("/admin/bucket-sizes", msgspec.to_builtins(report))
    done = await run("buckets --sizes", node.url)
    _, largest, smallest, _ = words(done)
    assert largest[:5] == ["default", r'"\u001b[red]\n\udcff"', "~7", "~4.0", "kB"]
    assert smallest[:2] == ["redis", "0"]
    assert "n3" in done.stderr
    done = await run("buckets --sizes --type default --json", node.url)
    assert [size["estimated_keys"] for size in json.loads(done.stdout)["buckets"]] == [7]
