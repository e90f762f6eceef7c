"""Hedged reads and the avoidance of slow endpoints, on virtual time."""

import asyncio
import random
from collections import Counter
from dataclasses import dataclass, replace

import pytest

from chaos.simulation.loop import simulate
from dynamo import Client, SyncClient
from dynamo.client.answers import HttpAnswer
from dynamo.client.errors import NoAnswer
from dynamo.client.headers import PRIMARIES
from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.network.failover import Failover
from dynamo.client.requests import ClientRequest, RetryState
from dynamo.errors import BadRequest, DynamoError, QuorumError
from tests.unit.client import scripted

READ = ClientRequest(method="GET", path="/k", encoded_key=b"k")
WRITE = replace(READ, method="PUT")
FOUND = HttpAnswer(status=200, headers={}, body=b"v")
LARGE = replace(FOUND, body=bytes(100_000))
FROM_STAND_INS = HttpAnswer(
    status=404, headers={PRIMARIES: "0", "x-dynamo-error": "not-found"}, body=b"not found"
)


@dataclass(frozen=True)
class Node:
    read_s: float = 0.005
    write_s: float = 0.01
    ping_s: float = 0.001
    body_s: float = 0.0
    jitter_s: float = 0.0
    fails: bool = False
    response: HttpAnswer = FOUND


PAUSED = Node(read_s=99, write_s=99, ping_s=99)
DELAYED = Node(read_s=0.4, write_s=0.4)
ISOLATED = Node(read_s=2, write_s=2, fails=True)
SLOW_DISK = Node(write_s=0.5)


class Cluster:
    """Five endpoints. Every request also checks that a write reaches at most one of them."""

    def __init__(self, hedge_s=0.1):
        self.urls = [f"http://n{number}" for number in range(5)]
        self.nodes = [Node()] * 5
        self.received = Counter()
        self.random = random.Random(1)
        self.failover = Failover(EndpointSelector(self.urls, rest_s=2), self.ping, hedge_s)

    async def ping(self, url):
        for _ in range(2):
            await asyncio.sleep(self.nodes[self.urls.index(url)].ping_s / 2)
        return True

    async def send(self, request, first=0):
        """Return the response or error, and the seconds that it took."""
        now_s, copies = asyncio.get_running_loop().time, []

        async def ask(attempt):
            copies.append(number := self.urls.index(attempt.url))
            assert request.is_read or len(copies) == 1
            self.received[number, request.method] += 1
            node = self.nodes[number]
            takes_s = node.read_s if request.is_read else node.write_s
            takes_s += node.jitter_s * self.random.expovariate(1)
            for _ in range(2):  # like real I/O, a response takes several turns of the loop
                await asyncio.sleep(min(takes_s, attempt.answer_s) / 2)
            if takes_s > attempt.answer_s:
                raise NoAnswer("timed out", definite=request.is_read)
            if node.fails:
                raise QuorumError("R", needed=2, got=1, definite=request.is_read)
            if attempt.on_headers:
                attempt.on_headers()
            await asyncio.sleep(node.body_s)
            return node.response

        start_s, primaries = now_s(), (self.urls * 2)[first : first + 3]
        try:
            outcome = await self.failover.send_with_failover(request, start_s + 10, ask, primaries)
        except DynamoError as error:
            outcome = error
        return outcome, now_s() - start_s

    async def load(self, seconds, requests=(READ, WRITE), rate=200):
        tasks = []
        for _ in range(seconds * rate):
            sending = self.send(self.random.choice(requests), self.random.randrange(5))
            tasks.append(asyncio.create_task(sending))
            await asyncio.sleep(1 / rate)
        return tasks

    def avoided(self):
        return [n for n, url in enumerate(self.urls) if not self.failover.health.is_healthy(url)]


def run(scenario, **options):
    async def main(loop):
        cluster = Cluster(**options)
        await asyncio.gather(*await cluster.load(1, rate=50))
        cluster.received.clear()
        await scenario(cluster)
        await cluster.failover.close()
        assert asyncio.all_tasks() == {asyncio.current_task()}

    simulate(main)


@pytest.mark.parametrize(
    "faulty",
    [[PAUSED], [PAUSED, PAUSED], [DELAYED], [ISOLATED], [SLOW_DISK], [Node(fails=True)]],
    ids=["paused", "two paused", "delayed", "isolated", "slow disk", "failing"],
)
def test_99_percent_of_requests_succeed_within_300_ms_and_the_node_is_used_again(faulty):
    async def scenario(cluster):
        cluster.nodes = (faulty + [Node(jitter_s=0.02)] * 5)[:5]
        tasks = await cluster.load(6)
        cluster.nodes = [Node()] * 5
        results = await asyncio.gather(*tasks, *await cluster.load(4))
        assert sum(outcome != FOUND or took_s > 0.3 for outcome, took_s in results) <= 20
        await asyncio.gather(*await cluster.load(10, rate=10))
        assert cluster.avoided() == []

    run(scenario)


@pytest.mark.parametrize("fault", [PAUSED, DELAYED, ISOLATED])
def test_faulty_node_receives_only_occasional_probes(fault):
    async def scenario(cluster):
        cluster.nodes[0] = fault
        await cluster.load(3, rate=50)
        cluster.received.clear()
        await asyncio.gather(*await cluster.load(20, rate=20))
        assert cluster.received[0, "PUT"] == 0
        assert cluster.received[0, "GET"] <= 10

    run(scenario)


@pytest.mark.parametrize(("hedge_s", "expected_s"), [(0.1, 0.11), (0.2, 0.21), (None, 0.4)])
def test_hedge_s_sets_the_delay_or_disables_hedging(hedge_s, expected_s):
    async def scenario(cluster):
        cluster.nodes[0] = DELAYED
        assert await cluster.send(READ) == (FOUND, pytest.approx(expected_s, abs=0.01))
        assert cluster.avoided() == ([0] if hedge_s else [])

    run(scenario, hedge_s=hedge_s)


def test_burst_of_reads_at_a_paused_node_is_not_limited_by_the_hedge_budget():
    async def scenario(cluster):
        cluster.nodes[0] = PAUSED
        results = await asyncio.gather(*(cluster.send(READ) for _ in range(100)))
        assert max(took_s for _, took_s in results) < 0.2

    run(scenario)


def test_write_after_an_idle_period_skips_paused_nodes():
    async def scenario(cluster):
        await asyncio.sleep(1)
        cluster.nodes[:4] = [PAUSED] * 4
        assert await cluster.send(WRITE) == (FOUND, pytest.approx(0.11))

    run(scenario)


def test_write_only_client_avoids_slow_node_temporarily():
    async def scenario(cluster):
        cluster.nodes[0] = SLOW_DISK
        for _ in range(60):
            await cluster.send(WRITE)
            await asyncio.sleep(1)
        assert cluster.received[0, "PUT"] == 5
        await asyncio.sleep(40)
        assert cluster.avoided() == []

    run(scenario)


@pytest.mark.parametrize("node", [DELAYED, Node(read_s=3, write_s=3), Node(jitter_s=0.3)])
def test_uniformly_slow_cluster_gets_few_hedges_and_even_load(node):
    async def scenario(cluster):
        cluster.nodes = [node] * 5
        results = await asyncio.gather(*await cluster.load(5))
        assert all(outcome == FOUND for outcome, _ in results)
        assert cluster.received.total() <= 1050
        assert max(cluster.received.values()) < 150

    run(scenario)


@pytest.mark.parametrize("idle_s", [0, 1], ids=["during a request", "during a ping"])
def test_stalled_event_loop_causes_no_hedge_and_no_demotion(idle_s):
    async def scenario(cluster):
        loop = asyncio.get_running_loop()
        for request in [READ, WRITE] * 3:
            await asyncio.sleep(idle_s)
            sending = asyncio.create_task(cluster.send(request))
            await asyncio.sleep(0.0002)
            loop._now_s += 1
            assert (await sending)[1] > 1
            assert cluster.avoided() == []
        assert cluster.received == {(0, "GET"): 3, (0, "PUT"): 3}

    run(scenario)


@pytest.mark.parametrize(
    ("request_", "node"),
    [
        (ClientRequest(method="POST", path="/bulk"), DELAYED),
        (ClientRequest(method="POST", path="/bulk", is_query=True), DELAYED),
        (ClientRequest(method="GET", path="/keys"), DELAYED),
        (replace(READ, options=[("trace", True)]), DELAYED),
        (replace(WRITE, body=LARGE.body), DELAYED),
        (READ, Node(body_s=0.4, response=LARGE)),
    ],
    ids=["bulk write", "bulk read", "listing", "traced", "upload", "download"],
)
def test_long_running_request_causes_no_hedge_and_no_demotion(request_, node):
    async def scenario(cluster):
        cluster.nodes[0] = node
        for _ in range(3):
            sending = asyncio.create_task(cluster.send(request_))
            await asyncio.sleep(0.3)
            assert cluster.avoided() == []
            await sending
        assert cluster.received == {(0, request_.method): 3}

    run(scenario)


def test_node_is_not_demoted_if_hedge_overtakes_large_read():
    async def scenario(cluster):
        cluster.nodes[:2] = Node(read_s=1), Node(response=LARGE)
        assert (await cluster.send(READ))[0] == LARGE
        assert cluster.avoided() == []

    run(scenario)


@pytest.mark.parametrize("response", [FROM_STAND_INS, replace(FOUND, status=429)])
@pytest.mark.parametrize("original", [DELAYED, PAUSED])
def test_inconclusive_hedge_is_used_only_if_the_original_fails(response, original):
    async def scenario(cluster):
        cluster.nodes[:2] = original, Node(response=response)
        outcome, took_s = await cluster.send(READ)
        assert outcome == (FOUND if original is DELAYED else response)
        assert took_s < 1

    run(scenario)


def test_read_that_fails_everywhere_demotes_no_node():
    async def scenario(cluster):
        cluster.nodes = [Node(fails=True)] * 5
        assert isinstance((await cluster.send(READ))[0], QuorumError)
        assert cluster.avoided() == []

    run(scenario)


def test_cancelling_a_read_cancels_its_hedges():
    async def scenario(cluster):
        cluster.nodes = [ISOLATED] * 5
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(cluster.send(READ), 0.35)
        assert cluster.received.total() == 3
        await asyncio.sleep(0.01)  # enough for the pings that follow, but not for a read
        assert asyncio.all_tasks() == {asyncio.current_task()}

    run(scenario)


@pytest.mark.parametrize("client_type", [Client, SyncClient])
@pytest.mark.parametrize("hedge_s", [0, -1, float("nan"), float("inf"), "1"])
def test_invalid_hedge_s_is_rejected(client_type, hedge_s):
    with pytest.raises(BadRequest, match="hedge_s"):
        client_type(["http://127.0.0.1:14000"], hedge_s=hedge_s)


@pytest.mark.slow  # the background thread needs real time
async def test_sync_client_hedges_over_http_when_a_node_responds_only_to_pings():
    def read(urls):
        with SyncClient(urls, hedge_s=0.02, timeout_s=120) as client:
            return client.bucket("b").get("k").value

    async with (
        scripted.node(lambda request: scripted.is_silent(request)) as stuck,  # responds to pings
        scripted.node(scripted.shows()) as healthy,
        asyncio.timeout(30),  # failover without hedging would take 60 s
    ):
        assert await asyncio.to_thread(read, [stuck.url, healthy.url]) == scripted.HELLO


@pytest.mark.parametrize("hedge_s", [0.1, None])
@pytest.mark.parametrize(("node", "avoided"), [(PAUSED, [0]), (Node(read_s=0.08), [])])
def test_cancelled_read_avoids_its_endpoint_only_if_a_ping_fails(hedge_s, node, avoided):
    async def scenario(cluster):
        cluster.nodes[0] = node
        await asyncio.sleep(1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(cluster.send(READ), 0.05)
        await asyncio.sleep(0.5)
        assert cluster.avoided() == avoided

    run(scenario, hedge_s=hedge_s)


def test_read_cancelled_after_close_starts_no_ping():
    async def scenario(cluster):
        cluster.nodes[0] = PAUSED
        await asyncio.sleep(1)
        await cluster.failover.close()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(cluster.send(READ), 0.05)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    run(scenario)


@pytest.mark.parametrize(
    ("is_consistent", "headers", "endpoints"),
    [(True, {"if-match": "*"}, 2), (False, {}, 2), (False, {"if-match": "*"}, 1)],
)
def test_only_ordinary_conditional_write_waits_out_a_pause(is_consistent, headers, endpoints):
    async def scenario(cluster):
        asked = []

        async def ask(attempt):
            asked.append(attempt.url)
            if len(asked) == 1:
                cluster.nodes[cluster.urls.index(attempt.url)] = PAUSED
                await asyncio.sleep(2)
            return FOUND

        request = replace(WRITE, headers=headers, retry=RetryState("key", is_consistent))
        deadline_s = asyncio.get_running_loop().time() + 10
        await cluster.failover.send_with_failover(request, deadline_s, ask)
        assert len(asked) == request.retry.number == endpoints
        await asyncio.sleep(0.01)  # lets the cancelled watcher finish

    run(scenario)
