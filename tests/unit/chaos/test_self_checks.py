"""The leak probe, which checks that no traffic bypasses cut links."""

import asyncio
from collections.abc import Callable, Iterable
from itertools import repeat

import pytest

from chaos.checkers.recordings.recording import SelfTestResult
from chaos.clusters.local import waiting
from chaos.errors import ClusterError
from chaos.experiments.trial import self_checks
from chaos.experiments.trial.self_checks import probe_for_leaks
from chaos.faults.links import Link, LinkEffect
from dynamo.core.ids import Address
from tests.unit.chaos.stand_ins import NAMES, Cluster, Eyes

HEARD = "requests_from_peers_total"

Change = Callable[[Eyes], None]


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(self_checks, "_SILENT_S", 0.0)
    monkeypatch.setattr(waiting, "_POLL_S", 0.0)


class Watched(Eyes):
    """After each look something changes, for as long as there is a change left."""

    def __init__(self, eyes: Eyes, changes: Iterable[Change]) -> None:
        super().__init__(eyes.seen, eyes.peer_statuses)
        self._changes = iter(changes)

    async def read_stats(self, nodes: Iterable[str]) -> dict[str, dict[str, float]]:
        seen = await super().read_stats(nodes)
        next(self._changes, nothing)(self)
        return seen


def nothing(eyes: Eyes) -> None:
    """Leave all as it is."""


async def looked_at(changes: Iterable[Change], cluster: Cluster | None = None) -> SelfTestResult:
    cluster = cluster or Cluster()
    cluster.observer = Watched(cluster.observer, changes)
    probe = await probe_for_leaks(cluster.lab, 0.0)
    assert probe.name == "leak test"
    return probe


async def test_leak_probe_passes_without_traffic() -> None:
    cluster = Cluster()
    probe = await looked_at([], cluster)
    assert probe.passed
    assert probe.description == (
        "with all links cut, no node received a peer message for 3 heartbeats,"
        " and no client reached a node"
    )
    pairs = " ".join(f"{a}>{b}" for a in NAMES for b in NAMES if a != b)
    assert cluster.done == [f"links: {pairs}", "links: healed"]


async def test_leak_probe_names_node_that_receives_requests() -> None:
    def leak(eyes: Eyes) -> None:
        eyes.seen["n2"][HEARD] += 4

    probe = await looked_at(repeat(leak))
    assert not probe.passed
    assert "n2 received 4 requests: some traffic bypasses the proxies" in probe.description
    assert "n1" not in probe.description


async def test_leak_probe_ignores_in_flight_requests() -> None:
    def arrive(eyes: Eyes) -> None:
        eyes.seen["n2"][HEARD] += 1

    assert (await looked_at([arrive])).passed
    assert (await looked_at([arrive, nothing, arrive])).passed
    assert not (await looked_at([arrive, nothing] * 3)).passed


@pytest.mark.parametrize("looks", [0, 1])
async def test_leak_probe_fails_for_unresponsive_node(looks: int) -> None:
    def fall_silent(eyes: Eyes) -> None:
        eyes.seen.pop("n3", None)

    cluster = Cluster()
    if not looks:
        fall_silent(cluster.observer)
    probe = await looked_at(repeat(fall_silent), cluster)
    assert not probe.passed
    assert probe.description == "a node did not respond while all links were cut"


async def test_leak_probe_retries_slow_node() -> None:
    cluster = Cluster()
    figures = cluster.observer.seen.pop("n3")

    def speak(eyes: Eyes) -> None:
        eyes.seen["n3"] = figures

    assert (await looked_at([speak], cluster)).passed


async def test_leak_probe_names_leaking_client_link() -> None:
    async def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    async with await asyncio.start_server(take, "127.0.0.1", 0) as open_server:
        addresses = {Link("c1", node): Address("127.0.0.1", 1) for node in NAMES}
        cluster = Cluster(
            {**addresses, Link("c1", "n2"): Address(*open_server.sockets[0].getsockname())}
        )
        probe = await looked_at([], cluster)
    assert not probe.passed
    assert (
        probe.description
        == "with all links cut, c1>n2 still carried traffic: some traffic bypasses the proxies"
    )
    assert "c1>n1 c1>n2" in cluster.done[0]


async def test_leak_probe_restores_links_on_error() -> None:
    def break_down(eyes: Eyes) -> None:
        eyes.broken = RuntimeError("no more looks")

    cluster = Cluster()
    with pytest.raises(RuntimeError, match="no more looks"):
        await looked_at([break_down], cluster)
    assert cluster.mesh.effect == LinkEffect()


async def test_fault_detection_retries_slow_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Cluster()
    peer_status = cluster.observer.peer_statuses.pop("n2")
    up = cluster.observer.read_members_up

    async def respond_late(node: str) -> frozenset[str]:
        try:
            return await up(node)
        finally:
            if node == "n2":
                cluster.observer.peer_statuses["n2"] = peer_status

    monkeypatch.setattr(cluster.observer, "read_members_up", respond_late)
    await cluster.cluster.wait_until_faults_noticed()
    assert cluster.observer.looks == 5


async def test_leak_probe_raises_if_nodes_do_not_reconnect(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Cluster()
    monkeypatch.setattr(cluster.cluster, "wait_s_max", 0.01)
    cluster.divided("n1 n2", "n3")
    with pytest.raises(ClusterError, match=r"within 0\.01 s: n1 still reports n3 as down"):
        await probe_for_leaks(cluster.lab, 0.0)
    assert cluster.mesh.effect == LinkEffect()
