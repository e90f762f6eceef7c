"""The demo reports a failed observation as not known, with its reason."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from chaos.clusters.real import conflicts
from chaos.demo.page import watch
from dynamo.client.errors import Unavailable, Unreachable
from dynamo.local.node_process import ProcessState

UNAVAILABLE = Unavailable(503, "no quorum", acks=None, definite=True)


async def describe(monkeypatch, **buckets):
    """Search buckets that yield a conflict for each name, and an unreadable key for each error."""

    async def list_conflicts(results):
        for result in results:
            if result == "hang":
                await asyncio.Event().wait()
            yield ("k", result) if result is UNAVAILABLE else (result, Mock())

    async def list_buckets(client):
        for name, results in buckets.items():
            if results is UNAVAILABLE:
                raise results
            bucket = Mock(properties=AsyncMock(), list_conflicts=Mock())
            bucket.list_conflicts.return_value = list_conflicts(results)
            yield name, bucket

    monkeypatch.setattr(conflicts, "_list_plain_buckets", list_buckets)
    monkeypatch.setattr(conflicts, "why_no_conflicts", lambda properties: None)
    return await conflicts.describe_conflicts(Mock(hidden_writes=AsyncMock(return_value={})))


@pytest.mark.parametrize("failure", [UNAVAILABLE, [UNAVAILABLE]], ids=["listing", "read"])
async def test_failed_search_never_reports_that_there_are_no_conflicts(monkeypatch, failure):
    assert await describe(monkeypatch, a=[]) == "No keys are in conflict."
    reason = "because a request failed (503: no quorum)."
    assert (await describe(monkeypatch, a=[], b=failure)).endswith(f"is not known, {reason}")
    assert await describe(monkeypatch, a=["ann"], b=failure) == (
        f"1 key is in conflict: a/ann. There may be more, {reason}"
    )


async def test_search_that_times_out_says_so(monkeypatch):
    monkeypatch.setattr(conflicts, "_SEARCH_S_MAX", 0)
    assert "not known, because the search did not finish" in await describe(monkeypatch, a=["hang"])


@pytest.mark.parametrize(
    ("error", "reason"), [(Unreachable(""), "not responding"), (UNAVAILABLE, "returning errors")]
)
async def test_poller_blames_a_node_only_after_asking_it(error, reason):
    cluster = Mock(nodes={"n1": SimpleNamespace(state=ProcessState.SERVING)})
    cluster.check_proxies = AsyncMock()
    cluster.current_state().serving_nodes = ["n1"]
    cluster.observer.client().gossip = AsyncMock(side_effect=error)
    poller = watch.NodePoller(cluster)
    assert poller.why_no_report("n1") == "being checked"
    await poller.refresh()
    assert poller.why_no_report("n1") == reason
    await poller.close()
