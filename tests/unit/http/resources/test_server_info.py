import asyncio
import json

from dynamo.api import api
from dynamo.api.admission import AdmissionControl
from dynamo.node.reports.last_minute import LastMinuteCounts
from tests.support.http_client import serving_client
from tests.unit.http.nodes import add_members, running, until

K = "/buckets/b/keys/k"


async def test_ping_succeeds_only_after_join(client):
    response = await client.get("/ping")
    assert (response.status, response.headers["content-type"], response.body) == (
        200,
        "text/html",
        b"OK",
    )
    async with running(joins=False) as node, serving_client(node) as client:
        response = await client.get("/ping")
        assert (response.status, response.headers["retry-after"]) == (503, "1")


async def test_root_lists_resources(client):
    page = await client.get("/")
    listed = await client.get("/", Accept="application/json")
    assert (await client.get("/", Accept="image/png")).status == 406
    assert page.headers["content-type"] == "text/html"
    assert page.headers["vary"] == "Accept"
    assert "/buckets/BUCKET/keys/KEY/versions" in page.text
    resources = json.loads(listed.body)
    assert resources["riak_kv_wm_bucket_type"] == "/types"
    assert resources["riak_kv_wm_object"] == "/buckets"
    for name, path in resources.items():
        assert f'<{path}>; rel="{name}"' in listed.headers["link"]
        assert f'<a href="{path}">{name}</a>' in page.text


async def test_stats_include_node_and_http_counters(client):
    await client.get(K)
    response = await client.get("/stats")
    metrics = json.loads(response.body)
    plain = await client.get("/stats", Accept="text/plain")
    assert (await client.get("/stats", Accept="image/png")).status == 406
    assert response.headers["content-type"] == "application/json"
    assert metrics["node_gets_total"] == 1
    assert metrics["ring_members"] == ["n1"]
    assert metrics["nodename"] == "n1"
    assert metrics["http_requests_total"] == 2
    assert metrics["http_requests_in_flight"] == 1
    assert tuple(map(int, metrics["riak_kv_version"].split("."))) >= (2, 1)
    assert metrics["riak_core_version"]
    assert plain.headers["content-type"] == "text/plain"
    assert json.loads(plain.body).keys() == metrics.keys()
    assert plain.body.count(b"\n") > len(metrics)


async def test_stats_report_last_minute_and_total_counts(node):
    async with serving_client(node) as client:
        await client.get(K)
    async with serving_client(node) as client:  # a server counts its last minute from its start
        for _ in range(2):
            await client.get(K)
        metrics = json.loads((await client.get("/stats")).body)
    assert (metrics["vnode_gets"], metrics["vnode_gets_total"]) == (2, 3)


async def test_running_server_samples_counters(node, monkeypatch):
    looked = asyncio.Event()
    monkeypatch.setattr(LastMinuteCounts, "take_sample", lambda self, now_s: looked.set())
    monkeypatch.setattr(api, "BEAT_S", 0.001)
    async with serving_client(node), asyncio.timeout(10):
        await looked.wait()


async def test_idle_server_resumes_lag_measurement_on_request(node, monkeypatch):
    beats = []
    monkeypatch.setattr(
        AdmissionControl, "update_limit", lambda self, _elapsed_s, _stalled: beats.append(self)
    )
    monkeypatch.setattr(api, "BEAT_S", 0.001)
    async with serving_client(node) as client:
        await until(lambda: beats and beats[0].on_request)
        beats.clear()
        await client.get("/buckets/b/keys/k")
        await until(lambda: beats)


async def test_rebuilding_node_responds_to_ping_but_is_not_ready(node, client):
    assert (await client.get("/ready")).status == 200
    add_members(node, n2=(0,))
    node.stores.rebuild.begin_after_disk_loss()
    unready = await client.get("/ready")
    assert (unready.status, "rebuilt" in unready.text) == (503, True)
    assert (await client.get("/ping")).status == 200


async def test_node_is_not_ready_before_join():
    async with running(joins=False) as node, serving_client(node) as client:
        assert (await client.get("/ready")).status == 503


async def test_isolated_node_is_ready_but_fails_quorum_check():
    async with running(n_val=3, redis_port=6379) as node, serving_client(node) as client:
        add_members(node, n2=(0,), n3=(3,))
        assert (await client.get("/ready")).status == 200
        for front_end in ("http", "redis"):
            response = await client.get(f"/ready?quorum={front_end}")
            assert (response.status, "0 of its 2 peers" in response.text) == (503, True)
            node.view.mark_reachable("n2")
            assert (await client.get(f"/ready?quorum={front_end}")).status == 200
            node.view.reachable.discard("n2")


async def test_quorum_check_may_pass_while_rebuilding_but_not_while_stopping(node, client):
    assert (await client.get("/ready?quorum=http")).status == 200
    assert "redis_port" in (await client.get("/ready?quorum=redis")).text
    add_members(node, n2=(0,))
    node.stores.rebuild.begin_after_disk_loss()
    assert "rebuilt" in (await client.get("/ready")).text
    assert (await client.get("/ready?quorum=http")).status == 200
    node.is_withdrawn = True
    assert "stopping" in (await client.get("/ready?quorum=http")).text


async def test_quorum_check_rejects_unknown_protocol(client):
    for query in ("quorum", "quorum=true", "quorum=Redis"):
        assert (await client.get(f"/ready?{query}")).status == 400
