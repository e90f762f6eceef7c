"""Every key is read through every node, and failed reads are retried."""

import itertools

import pytest
from aiohttp import web

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import RequestOutcome
from chaos.experiments.trial import last_reads
from chaos.experiments.trial.last_reads import read_every_key
from chaos.workloads.clients.lab_client import TrialRequests
from tests.unit.chaos.little_store import little_store

MODE = ConsistencyMode(r=2, w=2, sloppy=False)
PLACES = {("siblings", "b", key): MODE for key in ("k1", "k2", "k3")}


pytestmark = pytest.mark.usefixtures("instant_retries")


async def read(store):
    clock_s = itertools.count(1.0)
    urls = {"n1": store.url, "n2": store.url}
    return await read_every_key(PLACES, urls, TrialRequests(lambda: next(clock_s)), 5.0)


async def test_every_key_is_read_through_every_node(monkeypatch):
    async with little_store() as store:
        reads = await read(store)
        assert {(one.key, one.node) for one in reads} == {
            (key, node) for _, _, key in PLACES for node in ("n1", "n2")
        }
        monkeypatch.setattr(last_reads, "READS_MAX", 4)
        fewer = await read(store)
    assert len(fewer) == 4
    assert {one.key for one in fewer} == {"k1", "k2", "k3"}


async def test_failed_read_is_retried():
    async with little_store() as store:
        asked = itertools.count()

        async def refuse_the_first(request):
            return web.Response(status=503) if next(asked) == 0 else None

        store.instead = refuse_the_first
        reads = await read(store)
    assert len(reads) == 7
    assert sum(one.outcome is RequestOutcome.OK for one in reads) == 6


async def test_retries_stop_for_a_node_that_keeps_failing(monkeypatch):
    async def refuse(request):
        return web.Response(status=503)

    monkeypatch.setattr(last_reads, "_AT_ONCE", 1)
    async with little_store() as store:
        store.instead = refuse
        reads = await read(store)
    assert [one.key for one in reads if one.node == "n1"] == ["k1", "k1", "k1", "k3", "k2"]
