"""In a partition's first seconds, waiting requests sleep, and later ones avoid the silent peers."""

import asyncio
import random

import pytest

from dynamo.errors import NotReady
from dynamo.node.peers.request_watcher import RequestWatcher
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.rpc.messages.replicas import Probe
from tests.simulation.support.key_under_test import GRACE_S, with_key
from tests.simulation.support.wakeups import WakeupAuditor
from tests.support.http_client import PLAIN

pytestmark = [pytest.mark.simulation]


def declined_count(node):
    return node.coordinator.batcher.tasks_started


async def use_up_grace_period(key, for_s=10):
    """Cut off two primaries from the third, which is returned once it treats them as silent."""
    key.isolate(key.primaries[1:], for_s)
    await key.ask(key.primaries[0], "PUT", b"old")
    await key.ask(key.primaries[0], "GET")
    await asyncio.sleep(0.1)
    await key.ask(key.primaries[0], "GET")
    node = key.world.node(key.primaries[0])
    assert node.stragglers.silent_peers.nodes == set(key.primaries[1:])
    assert node.view.reachable == set(key.world.names), "the failure detector was faster"
    return node


@pytest.mark.parametrize(("method", "body"), [("GET", b""), ("PUT", b"v"), ("DELETE", b"")])
def test_request_runs_few_checks_during_the_grace_period(monkeypatch, method, body):
    checks, run_check = [], RequestWatcher._run_check

    def counting_run_check(watcher, check):
        checks.append(check)
        run_check(watcher, check)

    async def scenario(key):
        key.isolate(key.primaries[1:])
        await key.ask(key.primaries[0], method, body)
        assert key.took_s > 0.9 * GRACE_S

    monkeypatch.setattr(RequestWatcher, "_run_check", counting_run_check)
    with_key(scenario)
    assert 0 < len(checks) <= 16


def test_verdicts_cost_the_same_for_any_number_of_waiting_requests(monkeypatch):
    verdicts, find_witnesses = [], StragglerDetector._find_witnesses

    def counting_find_witnesses(*arguments):
        verdicts.append(arguments)
        return find_witnesses(*arguments)

    def count_verdicts(request_count):
        async def scenario(key):
            key.isolate(key.primaries[1:])
            reads = [key.ask(key.primaries[0], "GET") for _ in range(request_count)]
            await asyncio.gather(*reads)

        verdicts.clear()
        with_key(scenario)
        return len(verdicts)

    monkeypatch.setattr(StragglerDetector, "_find_witnesses", counting_find_witnesses)
    assert count_verdicts(40) <= 1.2 * count_verdicts(1)


def test_requests_that_await_a_straggler_are_counted_until_they_end():
    async def scenario(key):
        stragglers = key.world.node(key.primaries[0]).stragglers
        key.isolate(key.primaries[1:])
        reads = asyncio.gather(*[key.ask(key.primaries[0], "GET") for _ in range(20)])
        await asyncio.sleep(0.05)
        assert stragglers.count_stalled_requests() == 0, "the peers may merely be busy"
        await asyncio.sleep(0.5)
        assert stragglers.count_stalled_requests() == 20
        await reads
        await asyncio.sleep(0.05)
        assert stragglers.count_stalled_requests() == 0

    with_key(scenario)


def test_write_stays_in_its_batch_once_the_grace_period_is_over():
    async def scenario(key):
        node = await use_up_grace_period(key)
        context = (await key.ask(node.ctx.me, "GET")).headers["x-riak-vclock"]
        declined = declined_count(node)
        # Like any read that needs a stand-in, that of an overwrite leaves its batch.
        for headers, reads in (({**PLAIN, "X-Riak-Vclock": context}, 0), (PLAIN, 1)):
            assert (await key.ask(node.ctx.me, "PUT", b"new", headers=headers)).status == 204
            assert key.took_s < 0.05
            assert declined_count(node) == declined + reads

    with_key(scenario, suspect_phi=16)


@pytest.mark.parametrize(
    ("method", "query"),
    [("PUT", "?pw=2"), ("PUT", "?sloppy_quorum=false"), ("GET", "?pr=2"), ("GET", "?r=3&pr=3")],
)
def test_request_that_needs_a_silent_peer_still_waits_for_it(method, query):
    async def scenario(key):
        node = await use_up_grace_period(key, for_s=1.6)
        body = b"new" if method == "PUT" else b""
        assert (await key.ask(node.ctx.me, method, body, query)).status in (200, 204)

    with_key(scenario, suspect_phi=16)


def test_write_waits_for_a_silent_peer_if_the_stand_ins_reject_it():
    async def scenario(key):
        node = await use_up_grace_period(key, for_s=1.6)
        for name in key.others:
            key.world.node(name).replica.set_accepts_writes(False)
        assert (await key.ask(node.ctx.me, "PUT", b"new")).status == 204

    with_key(scenario, suspect_phi=16)


def test_recovered_peer_has_the_writes_and_is_used_again():
    async def scenario(key):
        healed_s = key.world.loop.time() + 1.5
        node = await use_up_grace_period(key, for_s=1.5)
        await key.ask(node.ctx.me, "PUT", b"new")
        await asyncio.sleep(healed_s + 0.1 - key.world.loop.time())
        assert not node.stragglers.silent_peers.nodes
        assert (await key.ask(key.primaries[1], "GET", query="?r=1")).body == b"new"

    with_key(scenario, suspect_phi=16)


AUDITED_SEEDS = [1, 2, 3, 4]


def audit_requests_during_a_partition(seed):
    async def scenario(key):
        rng = random.Random(seed)
        context = (await key.ask("n1", "GET")).headers["x-dynamo-context"]

        async def ask_later(method, body, headers=PLAIN):
            await asyncio.sleep(rng.random())
            await key.ask(rng.choice(key.world.names), method, body, headers=headers)

        key.isolate(key.primaries[1:], for_s=2)
        requests = [("GET", b""), ("PUT", b"v"), ("DELETE", b"")] * 8
        requests += [("PUT", b"v", {**PLAIN, "X-Riak-Vclock": context})] * 8
        await asyncio.gather(*[ask_later(*request) for request in requests])

    with WakeupAuditor().watching() as auditor:
        with_key(scenario)
    return auditor.violations()


@pytest.mark.parametrize("seed", AUDITED_SEEDS)
def test_no_request_misses_its_wakeup(seed):
    assert audit_requests_during_a_partition(seed) == []


@pytest.mark.parametrize("ignored", ["notify", "wake_at", "_wake"])
def test_auditor_detects_a_lost_wakeup(monkeypatch, ignored):
    monkeypatch.setattr(RequestWatcher, ignored, lambda _watcher, _argument: None)
    assert any(map(audit_requests_during_a_partition, AUDITED_SEEDS))


def test_stopped_node_rejects_its_own_disk_probe():
    async def scenario(key):
        node = key.world.node("n1")
        await key.world.stop("n1")
        replies = []
        probe = Probe(flushes=True, epoch=node.ring.epoch)
        node.dispatch.send("n1", probe, 1, lambda _, reply: replies.append(reply))
        await asyncio.sleep(0.1)
        assert list(map(type, replies)) == [NotReady]

    with_key(scenario)
