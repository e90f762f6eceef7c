"""The Traffic report names a client that sends listings, queries or multi-key requests."""

import json

import pytest

from tests.simulation.support.ports import run_with_ports
from tests.support.redis_client import RespClient

pytestmark = pytest.mark.simulation

PATHS = ("/buckets/b/keys?keys=true", "/buckets/b/count", "/buckets/b/index/age_int/1/9")


def test_listings_are_counted_by_bucket_and_client():
    async def story(world, connect):
        for node in ("n1", "n2"):
            client = await connect(node)
            for path in (*PATHS, "/buckets?buckets=true"):
                assert (await client.get(path)).status == 200
        connection = await connect("n3", 6379)
        redis = RespClient(connection.reader, connection.writer)
        for command in (["KEYS", "*"], ["SCAN", "0"], ["DBSIZE"]):
            await redis.ask(*command)
        await redis.ask("MGET", *map(str, range(64)))
        report = json.loads((await client.get("/admin/traffic")).body)
        (sender,) = report["clients"]
        rows = report["listings"]
        assert [(row["bucket"], row["count"]) for row in rows] == [("b", 6), ("0", 3), ("", 2)]
        assert {row["client"]["name"] for row in rows} == {sender["name"]}

    run_with_ports(story)
