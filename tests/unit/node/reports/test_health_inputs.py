"""Which requests and settings of real front ends affect the health status."""

import pytest

from dynamo.core.ids import Bucket
from dynamo.errors import NotReady, Overloaded
from dynamo.features.redis.node.pubsub.broker import Broker
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.reports.reports import ClusterReports
from tests.support.http_client import serving_client
from tests.support.redis_client import front_end


async def test_only_data_commands_count_as_redis_use():
    async with front_end() as redis:
        for probe in [("PING",), ("SLOWLOG", "LEN"), ("INFO",), ("DBSIZE",)]:
            await redis.client.ask(*probe)
        assert not redis.node.reports.own.health_report().has_redis_use
        await redis.client.ask("GET", "missing")
        assert redis.node.reports.own.health_report().has_redis_use


async def test_server_errors_of_both_protocols_are_counted_once(monkeypatch):
    async with front_end() as redis, serving_client(redis.node) as client:
        monkeypatch.setattr(ClusterTime, "why_unsynchronised", "the votes are tied")
        assert (await client.put("/buckets/b/keys/k?ttl_s=60", b"v")).status == 503
        await redis.client.ask("SET", "k", "v", "EX", 60)
        counts = redis.node.reports.own.health_report().recent
        assert (counts.server_errors, counts.failed_requests) == (2, 2)


async def test_client_errors_and_readiness_checks_are_not_failures():
    async with front_end() as redis, serving_client(redis.node) as client:
        await redis.node.bucket_properties.change(
            Bucket(b"default", b"b"), {"allow_mult": True, "w": 1}
        )
        for number in range(redis.node.config.siblings_max + 1):
            response = await client.put("/buckets/b/keys/k", b"%d" % number)
        assert response.status == 400
        await redis.node.bucket_properties.change(Bucket(b"default", b""), {"w": 9})
        assert (await client.get("/ready?quorum=http")).status == 503
        assert redis.node.reports.own.health_report().recent.failed_requests == 0


@pytest.mark.parametrize(("bucket", "is_ready"), [(b"", False), (b"b", True)])
async def test_status_agrees_with_readiness_about_quorums_above_n(bucket, is_ready):
    async with front_end() as redis, serving_client(redis.node) as client:
        await redis.node.bucket_properties.change(Bucket(b"default", bucket), {"w": 9})
        verdict = (await redis.node.reports.health()).verdict
        assert ((await client.get("/ready?quorum=http")).status == 200) is is_ready

        (invalid,) = [found for found in (verdict, *verdict.also) if "Lower w " in found.to_do]
        assert (invalid.tone != "bad") is is_ready


async def test_other_server_errors_do_not_undo_a_recovery():
    async with front_end() as redis:
        recorder = redis.node.reports.own.recorder
        redis.node.ctx.counters.writes_unmet += 1
        recorder.record_recovery()
        redis.node.ctx.counters.server_errors += 2
        assert recorder.has_recovered()


@pytest.mark.parametrize(("error", "count"), [(Overloaded, 1), (NotReady, 0)])
async def test_admin_errors_count_unless_the_node_is_starting(monkeypatch, error, count):
    async def fail(_):
        raise error("try again")

    monkeypatch.setattr(ClusterReports, "traffic", fail)
    async with front_end() as redis, serving_client(redis.node) as client:
        assert (await client.get("/admin/traffic")).status == 503
        assert redis.node.ctx.counters.server_errors == count


async def test_rejected_publish_is_counted(monkeypatch):
    def reject(_):
        raise Overloaded("too many queued messages")

    monkeypatch.setattr(Broker, "require_send_capacity", reject)
    async with front_end() as redis:
        await redis.client.ask("PUBLISH", "news", "hello")
        assert redis.node.ctx.counters.server_errors == 1
