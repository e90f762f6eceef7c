"""`BreakableCluster`, as the tests of an application use it."""

import asyncio
import re
import socket
import time
from contextlib import suppress
from urllib.parse import urlsplit

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from chaos.errors import SettingError
from chaos.testing.breakable import BreakableCluster
from dynamo import DynamoError
from tests.demo.processes import processes_of
from tests.demo.proxies import with_each_proxy

pytestmark = pytest.mark.chaos

ALL = "n1,n2,n3,n4,n5"


def peers_up(cluster, node):
    with cluster.sync_client(node) as client:
        members = client.members()["members"]
    return ",".join(member["node"] for member in members if member["opinion"] == "up")


def is_refused(url):
    with socket.socket() as probe:
        return probe.connect_ex((urlsplit(url).hostname, urlsplit(url).port)) != 0


def redis_of(cluster, node, database=0):
    return redis.from_url(f"{cluster.redis_url(node)}/{database}", retry=Retry(NoBackoff(), 0))


@with_each_proxy
@pytest.mark.linux
def test_fixture_runs_the_selected_proxy(dynamo_cluster, proxy, tmp_path):
    commands = b" ".join(processes_of(tmp_path.parent).values())
    assert set(re.findall(r"/dynamo\d+/(toxiproxy|relay)\.json", commands.decode())) == {proxy}


@with_each_proxy
def test_nested_blocks_end_their_faults_even_after_an_exception(dynamo_cluster):
    with dynamo_cluster.split("n1,n2") as output:
        assert "n1,n2 cut off from n3,n4,n5" in output
        with suppress(ZeroDivisionError), dynamo_cluster.kill("n4"):
            assert peers_up(dynamo_cluster, "n3") == "n3,n5"
            assert is_refused(dynamo_cluster.url("n4"))
            raise ZeroDivisionError
        assert peers_up(dynamo_cluster, "n3") == "n3,n4,n5"
    assert peers_up(dynamo_cluster, "n3") == ALL


@with_each_proxy
async def test_awaited_fault_takes_effect_without_blocking_the_event_loop(dynamo_cluster):
    async def add(node, item):
        async with dynamo_cluster.client(node) as client:
            await client.bucket("carts").put("ann", item)

    other_task = asyncio.create_task(asyncio.sleep(0))
    async with dynamo_cluster.split("n1,n2", "n3,n4,n5"):
        assert other_task.done()
        await add("n1", b"milk")
        await add("n3", b"tea")
    dynamo_cluster.kill("n5")  # takes effect without `await`
    with pytest.raises(DynamoError) as refused:
        await add("n5", b"rice")
    assert refused.value.definite
    await dynamo_cluster.recover()
    async with dynamo_cluster.client() as client:
        assert (await client.divergence(keys_max=1))["equal"]
        # As in production, the default bucket keeps the writes of both sides.
        found = await client.bucket("carts").get("ann", r=3)
        assert sorted(value.body for value in found.values) == [b"milk", b"tea"]


@with_each_proxy
def test_lose_replies_applies_the_request_but_drops_its_response(dynamo_cluster):
    with redis_of(dynamo_cluster, "n1") as store, dynamo_cluster.sync_client("n1") as client:
        store.incr("paid")
        with dynamo_cluster.lose_replies("n1"):
            with pytest.raises(redis.ConnectionError):
                store.incr("paid")
            with pytest.raises(DynamoError) as lost:
                client.bucket("b").put("k", b"stored")
        assert not lost.value.definite
        assert (store.get("paid"), bool(client.bucket("b").get("k"))) == (b"2", True)


def test_clock_fault_ends_with_its_block(dynamo_cluster):
    def ahead_s():
        with dynamo_cluster.sync_client("n2") as client:
            return client.stats()["clock_offset_seconds"]

    with dynamo_cluster.clock("n2", -300):
        assert ahead_s() == pytest.approx(-300, abs=20)
    assert ahead_s() == pytest.approx(0, abs=20)


def test_reset_restores_data_membership_and_links(dynamo_cluster):
    def use():
        with dynamo_cluster.sync_client("n1") as client, redis_of(dynamo_cluster, "n1", 3) as store:
            assert not client.bucket("b").get("k")
            assert store.incr("runs") == 1
            assert client.bucket("b").properties()["conflict_policy"] == "causal"
            client.bucket("b").put("k", b"v")
            client.bucket("b").set_properties({"allow_mult": True})
            client.create_bucket_type("shop", {})
            assert client.activate_bucket_type("shop")

    url = dynamo_cluster.url("n1")
    use()
    dynamo_cluster.add()
    dynamo_cluster.leave("n2")
    for words in ("kill n1", "lose-replies n1", "delay n4"):
        dynamo_cluster.fault(words)
    with pytest.raises(SettingError, match="`read_repair` must be True or False"):
        dynamo_cluster.reset(read_repair="off")
    dynamo_cluster.reset()
    assert (",".join(dynamo_cluster.nodes), peers_up(dynamo_cluster, "n1")) == (ALL, ALL)
    assert dynamo_cluster.url("n1") == url
    use()


@pytest.mark.thorough
async def test_standalone_cluster_serves_requests_and_rejects_ineffective_faults():
    cluster = BreakableCluster(1)
    with pytest.raises(SettingError, match="inside `with`"):
        cluster.kill("n1")
    async with cluster, cluster.client() as client:
        await client.bucket("b").put("k", b"v")
        url = cluster.url("n1")
        for mistake in ("split n1", "delay n1", "kill n2"):
            with pytest.raises(SettingError):
                cluster.fault(mistake)
    assert is_refused(url)


def test_disk_faults_take_effect_immediately_and_end_with_their_block(dynamo_cluster):
    with dynamo_cluster.sync_client("n1") as client:
        notes = client.bucket("notes")
        with dynamo_cluster.slow_disk(ALL, delay_ms=300):
            began_s = time.monotonic()
            notes.put("a", b"slow")
            assert time.monotonic() - began_s >= 0.3
        with dynamo_cluster.fill_disk(ALL), pytest.raises(DynamoError, match=r"room|space"):
            notes.put("a", b"refused")
        assert notes.get("a").value.body == b"slow"
        notes.put("b", b"stored")


@pytest.mark.parametrize("words", ["wipe n2", "old-disk n2"])
def test_node_is_rebuilt_after_losing_its_disk(dynamo_cluster, words):
    def count(node, *names):
        with dynamo_cluster.sync_client(node) as client:
            return sum(map(client.stats().get, names))

    def count_pushed():
        names = "exchange_keys_pushed_total", "read_repairs_total"
        return sum(count(node, *names) for node in ("n1", "n3", "n4", "n5"))

    with dynamo_cluster.sync_client("n1") as client:
        for number in range(20):
            client.bucket("notes").put(f"k{number}", b"x", pw=3)
        with dynamo_cluster.fault(words):
            client.bucket("notes").put("later", b"x")
            pushed_before = count_pushed()
        dynamo_cluster.recover()
    # Anti-entropy and read repair of the others may push the keys before n2 asks for them.
    fetched = count("n2", "move_keys_copied_total", "exchange_keys_pulled_total")
    assert fetched + count_pushed() - pushed_before > 3


@with_each_proxy
def test_fault_repeats_on_a_lossy_link_until_its_block_exits(dynamo_cluster):
    def wait_until_refused(is_wanted):
        deadline_s = time.monotonic() + 60
        while is_refused(url) != is_wanted:
            assert time.monotonic() < deadline_s
            time.sleep(0.05)

    url = dynamo_cluster.url("n4")
    with dynamo_cluster.lose_packets("n1", "n2", percent=5) as output:
        assert "lose 5% of their packets" in output
        with dynamo_cluster.kill("n4", every_s=4, lasts_s=1) as output:
            assert "n4 is killed for 1 s every 4 s" in output
            for is_wanted in (True, False, True):
                wait_until_refused(is_wanted)
    assert peers_up(dynamo_cluster, "n4") == ALL
    assert "every" not in str(dynamo_cluster.heal())
