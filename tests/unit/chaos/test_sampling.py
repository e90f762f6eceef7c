"""Periodic sampling of the cluster, hint counter totals and error propagation."""

import asyncio
from functools import partial

import pytest

from chaos.clusters.local.waiting import wait_until
from chaos.errors import MeshError
from chaos.experiments.trial import sampling
from chaos.experiments.trial.deployments.deployment import ProxiedDeployment
from chaos.experiments.trial.sampling import KEPT_FIGURES, Sampler
from tests.unit.chaos.stand_ins import NAMES, Cluster

PLACE = ("siblings", "b", "k")


class Rotten(Exception):
    """What nobody expected of a look."""


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


def hints(cluster: Cluster, node: str, **counted: float) -> None:
    """Have a node say so much of its hints from now on."""
    figures = {name if name == "held" else f"{name}_total": n for name, n in counted.items()}
    cluster.observer.seen[node].update({f"hints_{name}": n for name, n in figures.items()})


async def test_sample_includes_node_states_metrics_and_link_bytes(cluster: Cluster) -> None:
    await cluster.nodes["n2"].kill()
    cluster.nodes["n3"].pause()
    cluster.observer.seen["n1"] |= {"up": 1.0, "sys_logger_version": 3.0}
    await cluster.sampler.take_sample()
    [sample] = cluster.sampler.samples
    assert sample.states == {"n1": "serving", "n2": "stopped", "n3": "paused"}
    assert sample.nodes.keys() == {"n1"}  # nobody asks those that cannot answer
    assert sample.nodes["n1"]["up"] == 1.0
    assert sample.nodes["n1"].keys() <= KEPT_FIGURES
    assert sample.at_s == cluster.clock_s.now_s
    assert sample.link_bytes == {"n1>n2": 7}


async def test_divergence_is_sampled_only_for_watched_objects(cluster: Cluster) -> None:
    cluster.observer.unlike = 1
    await cluster.sampler.take_sample()
    cluster.sampler.watched = {PLACE: NAMES}
    await cluster.sampler.take_sample()
    assert [(s.watched, s.divergent) for s in cluster.sampler.samples] == [(0, None), (1, 1)]


async def test_sample_tolerates_missing_link_bytes(cluster: Cluster) -> None:
    async def fail():
        raise MeshError("the server does not answer")

    cluster.mesh.count_bytes_by_link, cluster._mesh = fail, cluster.mesh
    cluster.count_link_bytes = partial(ProxiedDeployment.count_link_bytes, cluster)
    await cluster.sampler.take_sample()
    assert cluster.sampler.samples[0].link_bytes == {}
    assert cluster.sampler.samples[0].nodes.keys() == set(NAMES)


async def test_background_sampling_stops_on_context_exit(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sampling, "INTERVAL_S", 0.0)
    sampler = cluster.sampler

    async def several() -> bool:
        return len(sampler.samples) >= 5

    async with sampler.run_in_background():
        assert await wait_until(several, within_s=5)
    seen = len(sampler.samples)
    for _ in range(20):
        await asyncio.sleep(0)
    assert len(sampler.samples) == seen


async def test_sampling_error_interrupts_with_block_and_propagates(cluster: Cluster) -> None:
    cluster.observer.broken = Rotten("a figure that is none")
    with pytest.raises(Rotten, match="a figure that is none"):
        async with asyncio.timeout(5), cluster.sampler.run_in_background():
            await asyncio.Event().wait()


async def test_exception_in_with_block_propagates(cluster: Cluster) -> None:
    with pytest.raises(Rotten, match="the script"):
        async with cluster.sampler.run_in_background():
            raise Rotten("the script")


async def test_hint_counters_sum_latest_sample_of_each_node(cluster: Cluster) -> None:
    hints(cluster, "n1", stored=2, held=2)
    await cluster.sampler.take_sample()
    hints(cluster, "n1", stored=5, delivered=3, superseded=1, expired=1, held=0)
    hints(cluster, "n3", stored=4, held=4)
    await cluster.sampler.take_sample()
    expected = {"stored": 9, "delivered": 3, "superseded": 1, "expired": 1, "held": 4}
    assert cluster.sampler.sum_hint_counters() == expected


async def test_hint_counters_are_not_doubled_after_restart(cluster: Cluster) -> None:
    hints(cluster, "n1", stored=5, held=5)
    await cluster.sampler.take_sample()
    await cluster.nodes["n1"].kill()
    await cluster.sampler.take_sample()
    assert cluster.sampler.sum_hint_counters()["stored"] == 5
    await cluster.nodes["n1"].start()
    hints(cluster, "n1", delivered=5, held=0)  # the disk still knows of all five
    await cluster.sampler.take_sample()
    kept = cluster.sampler.sum_hint_counters()
    assert (kept["stored"], kept["delivered"], kept["held"]) == (5, 5, 0)


async def test_hint_counters_include_lost_disk(cluster: Cluster) -> None:
    hints(cluster, "n1", stored=5, held=5)
    await cluster.sampler.take_sample()
    cluster.sampler.note_lost_disk("n1")
    hints(cluster, "n1", stored=1, held=1)
    await cluster.sampler.take_sample()
    kept = cluster.sampler.sum_hint_counters()
    assert (kept["stored"], kept["held"]) == (6, 1)


def test_hint_counters_are_zero_without_samples(cluster: Cluster) -> None:
    kept = Sampler(cluster.lab, cluster.clock_s).sum_hint_counters()
    assert kept == dict.fromkeys(("stored", "delivered", "superseded", "expired", "held"), 0)
