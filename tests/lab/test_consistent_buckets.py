"""Consistent buckets on real nodes behind Toxiproxy, checked with the swarm's rules."""

import asyncio
import random
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import aiohttp
import pytest

from chaos.testing.breakable import BreakableCluster
from dynamo import JSON
from dynamo.client.network.transport import _send_once
from dynamo.core.ids import Key
from tests.search import sized
from tests.simulation.swarm.conditions.consistent_keys import CONSISTENT, MIXES, ConsistentKey
from tests.simulation.swarm.conditions.http_ports import Reply

pytestmark = pytest.mark.trial

FAULTS = (
    "split n1,n2 n3,n4,n5",
    "cut n1,n4 n2,n3 --one-way",
    "kill n3",
    "pause n4",
    "clock n5 +30",
    "clock n1 -30",
    "split n1,n3,n5 n2,n4 --how stall",
)
CALLS_MAX = 80
CLIENTS = 6


@pytest.fixture
def cluster(toxiproxy_bin, monkeypatch, tmp_path):
    monkeypatch.setenv("CHAOS_PROXY", "toxiproxy")
    monkeypatch.setenv("TOXIPROXY_BIN", str(toxiproxy_bin))
    with BreakableCluster(5, data_dir=tmp_path) as cluster:
        with cluster.sync_client() as client:
            client.create_bucket_type(CONSISTENT, {"consistent": True, "compression": True})
            client.activate_bucket_type(CONSISTENT)
        cluster.recover()
        yield cluster


class RealNodes:
    """What a `ConsistentKey` needs of a world and of its ports."""

    trace = SimpleNamespace(note_readable_event=lambda _: None)
    rng, true_time_s = random.Random, time.monotonic

    def __init__(self, cluster, session):
        self.names, self.loop = [*cluster.nodes], asyncio.get_running_loop()
        self._urls, self._session = {name: cluster.url(name) for name in self.names}, session

    async def ask(self, node, method, path, headers=None, body=b""):
        url = self._urls[node] + path
        try:
            async with self._session.request(method, url, headers=headers, data=body) as answer:
                lines = {name.lower(): text for name, text in answer.headers.items()}
                return Reply(answer.status, lines, await answer.read())
        except (aiohttp.ClientError, TimeoutError) as error:
            is_unsent = isinstance(error, aiohttp.ClientConnectorError)
            return Reply(0, {"x-dynamo-definite": str(is_unsent).lower()}, repr(error).encode())


@pytest.mark.timeout(900)
async def test_keys_stay_linearizable_under_mixed_faults(cluster):
    mixes = [mix for mix in MIXES if "restore" not in mix]
    rng, keys, flushes, faults_ended = random.Random(0), [], [], asyncio.Event()

    def key_in_use():
        in_use = [key for key in keys if not key.is_used_up and len(key.history) < CALLS_MAX]
        if len(in_use) < 3:
            name = Key(CONSISTENT.encode(), b"b", b"c%d_" % len(keys))
            mix, ttls_s = mixes[len(keys) % len(mixes)], (0.5, 2)
            keys.append(ConsistentKey(nodes, nodes, name, mix, ttls_s, flushes, lambda *_: None))
        return rng.choice(in_use or keys[-1:])

    async def work():
        while not faults_ended.is_set():
            await key_in_use().ask(rng.choice(nodes.names))
            await asyncio.sleep(rng.uniform(0, 0.05))

    # Without the middleware, aiohttp repeats a PUT whose connection ends.
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(force_close=True),
        timeout=aiohttp.ClientTimeout(total=3),
        skip_auto_headers=["Accept-Encoding"],
        middlewares=[_send_once],
    ) as session:
        nodes = RealNodes(cluster, session)
        async with asyncio.TaskGroup() as group:
            for _ in range(CLIENTS):
                group.create_task(work())
            for fault in FAULTS * sized(1, thorough=4):
                async with cluster.fault(fault):
                    await asyncio.sleep(2)
            faults_ended.set()
        await cluster.recover()
        await asyncio.gather(*(key.read_at_last() for key in keys))
    for key in keys:
        key.judge(error_s=31.0)
    assert not (violations := [one for key in keys for one in key.violations]), "\n".join(
        map(str, violations)
    )
    counts = sum((key.counts for key in keys), Counter())
    assert counts["consistent histories judged"] == len(keys)
    assert all(counts[f"consistent {name}"] for name in ("swap 204", "swap 412", "fail"))


@pytest.mark.timeout(600)
@pytest.mark.costly(
    "simulation/swarm/conditions/test_updates.py", "test_concurrent_updates_of_one_key_are_not_lost"
)
def test_contended_updates_all_complete(cluster):
    updates = sized(15, thorough=50)

    def count(number):
        with cluster.sync_client(cluster.nodes[number % 5]) as client:
            bucket = client.bucket("b", bucket_type=CONSISTENT, codec=JSON)
            for _ in range(updates):
                bucket.update("k", lambda count: (count or 0) + 1)
            return bucket.get("k").value

    with ThreadPoolExecutor(16) as pool:
        assert max(pool.map(count, range(16))) == 16 * updates
