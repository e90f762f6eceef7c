"""Output of `dynamo top`."""

import json
from types import SimpleNamespace

from msgspec.structs import replace
from rich.cells import cell_len

from dynamo.core.ids import Bucket, Key
from dynamo.core.reports.bucket_sizes import BucketSizes, LargeGroup
from dynamo.core.reports.fields import encode_report
from dynamo.core.reports.traffic import HotGroup, traffic_of
from dynamo.node.reports.traffic_log import TrafficLog
from dynamo.node.requests.sources import TASK_SOURCE
from tests.unit.commands.reporting import knows, run


async def test_top_escapes_names_fits_80_columns_and_names_missing_nodes(node):
    key = Key(b"default", b"b\n", b"\x1b[2J\xff" + "界".encode() * 90)
    client = ("address", "2001:db8:1111:2222:3333:4444:5555:6666")
    log = TrafficLog(lambda: 0.0)
    for _ in range(100):
        log.on_sample(key, "get", client)
    log.record_large_value(key, 10**7, client)
    log.record_siblings(key, 50)
    log.record_failure("http", "overloaded", client)
    token = TASK_SOURCE.set(SimpleNamespace(identify=lambda: client))
    log.record_listing(Bucket(b"default", b"listed\x1b"))
    TASK_SOURCE.reset(token)
    body = encode_report(
        traffic_of({"n1": log.report(), "n2": TrafficLog(lambda: 0.0).report(), "n3": None}, 0)
    )
    knows(node, 3)
    node.says("GET /admin/traffic", body=body)
    done = await run("top", node.url)
    assert all(line.isprintable() and cell_len(line) <= 80 for line in done.stdout.split("\n"))
    assert r"b\n/\x1b[2J" in done.stdout
    assert r"listed\x1b" in done.stdout
    assert "proxy" in done.stdout
    assert "no response from n3" in done.stderr
    assert json.loads((await run("top --json", node.url)).stdout) == json.loads(body)


async def test_top_shows_throttled_workloads(node):
    job = ("large", b"default", b"job\x1b", "etl\n")
    log = TrafficLog(lambda: 0.0)
    log.read_queue_lengths = lambda: {job: 7}
    log.record_delay(job, 0.1)
    log.record_delay(job, 0.3)
    log.record_rejection(job)
    traffic = traffic_of({"n1": log.report(), "n2": TrafficLog(lambda: 0.0).report()}, 0)
    knows(node, 2)
    node.says("GET /admin/traffic", body=encode_report(traffic))
    text = " ".join((await run("top", node.url)).stdout.split())
    assert r"job\x1b (large, user etl\n) 7 2 200 1" in text


async def test_top_adds_up_the_watches_of_all_nodes(node):
    log = TrafficLog(lambda: 0.0)
    log.read_watch_count = lambda: 600
    idle = TrafficLog(lambda: 0.0).report()
    traffic = traffic_of({"n1": log.report(), "n2": log.report(), "n3": idle}, 0)
    knows(node, 3)
    node.says("GET /admin/traffic", body=encode_report(traffic))
    assert "Open watches: 1,200" in (await run("top", node.url)).stdout


async def test_large_and_hot_groups_are_named_and_escaped(node):
    name = ("chat", "b", "user\x1b[2J")
    traffic = traffic_of({"n1": TrafficLog(lambda: 0.0).report()}, 0)
    traffic = replace(traffic, has_groups=True, hot_groups=[HotGroup(*name, 900)])
    sizes = BucketSizes(buckets=[], large_groups=[LargeGroup(*name, "n2", 5 * 10**9, 0.8)])
    knows(node, 1)
    node.says("GET /admin/traffic", body=encode_report(traffic))
    node.says("GET /admin/bucket-sizes", body=encode_report(sizes))
    text = " ".join((await run("top", node.url)).stdout.split())
    assert text.count(r"Group 'user\x1b[2J' in 'chat/b'") == 2
    assert "80% of the data on n2" in text
