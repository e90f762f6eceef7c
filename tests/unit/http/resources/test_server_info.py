import asyncio
import json

from dynamo.api import api
from dynamo.api.admission import AdmissionControl
from dynamo.node.reports.last_minute import LastMinuteCounts
from tests.support.http_client import talking
from tests.unit.http.nodes import add_members, running, until

K = "/buckets/b/keys/k"


async def test_ping_is_ok_once_the_node_has_joined(talk):
    told = await talk.get("/ping")
    assert (told.status, told.headers["content-type"], told.body) == (200, "text/html", b"OK")
    async with running(joins=False) as node, talking(node) as talk:
        told = await talk.get("/ping")
        assert (told.status, told.headers["retry-after"]) == (503, "1")


async def test_the_root_lists_what_there_is(talk):
    page = await talk.get("/")
    listed = await talk.get("/", Accept="application/json")
    assert (await talk.get("/", Accept="image/png")).status == 406
    assert page.headers["content-type"] == "text/html"
    assert page.headers["vary"] == "Accept"
    resources = json.loads(listed.body)
    assert resources["riak_kv_wm_bucket_type"] == "/types"
    assert resources["riak_kv_wm_object"] == "/buckets"
    for name, path in resources.items():
        assert f'<{path}>; rel="{name}"' in listed.headers["link"]
        assert f'<a href="{path}">{name}</a>' in page.text


async def test_stats_are_what_node_and_interface_count(talk):
    await talk.get(K)
    told = await talk.get("/stats")
    metrics = json.loads(told.body)
    plain = await talk.get("/stats", Accept="text/plain")
    assert (await talk.get("/stats", Accept="image/png")).status == 406
    assert told.headers["content-type"] == "application/json"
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


async def test_stats_tell_the_last_minute_of_what_is_counted_from_the_start(node):
    async with talking(node) as talk:
        await talk.get(K)
    async with talking(node) as talk:  # a server counts its last minute from its start
        for _ in range(2):
            await talk.get(K)
        metrics = json.loads((await talk.get("/stats")).body)
    assert (metrics["vnode_gets"], metrics["vnode_gets_total"]) == (2, 3)


async def test_a_server_that_runs_looks_at_what_is_counted(node, monkeypatch):
    looked = asyncio.Event()
    monkeypatch.setattr(LastMinuteCounts, "take_sample", lambda self, now_s: looked.set())
    monkeypatch.setattr(api, "BEAT_S", 0.001)
    async with talking(node), asyncio.timeout(10):
        await looked.wait()


async def test_an_idle_server_measures_its_lag_again_at_the_next_request(node, monkeypatch):
    beats = []
    monkeypatch.setattr(
        AdmissionControl, "update_limit", lambda self, elapsed_s: beats.append(self)
    )
    monkeypatch.setattr(api, "BEAT_S", 0.001)
    async with talking(node) as talk:
        await until(lambda: beats and beats[0].on_request)
        beats.clear()
        await talk.get("/buckets/b/keys/k")
        await until(lambda: beats)


async def test_a_node_that_refills_answers_pings_and_is_not_ready(node, talk):
    assert (await talk.get("/ready")).status == 200
    add_members(node, n2=(0,))
    node.stores.refill.begin_after_disk_loss()
    unready = await talk.get("/ready")
    assert (unready.status, "refilled" in unready.text) == (503, True)
    assert (await talk.get("/ping")).status == 200


async def test_a_node_that_has_not_joined_is_not_ready():
    async with running(joins=False) as node, talking(node) as talk:
        assert (await talk.get("/ready")).status == 503


async def test_a_node_without_its_peers_is_ready_but_not_for_quorums():
    async with running(n_val=3, redis_port=6379) as node, talking(node) as talk:
        add_members(node, n2=(0,), n3=(3,))
        assert (await talk.get("/ready")).status == 200
        for front_end in ("http", "redis"):
            told = await talk.get(f"/ready?quorum={front_end}")
            assert (told.status, "0 of its 2 peers" in told.text) == (503, True)
            node.view.mark_reachable("n2")
            assert (await talk.get(f"/ready?quorum={front_end}")).status == 200
            node.view.reachable.discard("n2")


async def test_the_check_of_quorums_needs_a_node_that_serves_but_no_refill_if_it_is_the_best(
    node, talk
):
    assert (await talk.get("/ready?quorum=http")).status == 200
    assert "redis_port" in (await talk.get("/ready?quorum=redis")).text
    add_members(node, n2=(0,))
    node.stores.refill.begin_after_disk_loss()
    assert "refilled" in (await talk.get("/ready")).text
    assert (await talk.get("/ready?quorum=http")).status == 200
    node.is_withdrawn = True
    assert "stopping" in (await talk.get("/ready?quorum=http")).text


async def test_the_quorum_of_an_unknown_protocol_is_refused(talk):
    for query in ("quorum", "quorum=true", "quorum=Redis"):
        assert (await talk.get(f"/ready?{query}")).status == 400
