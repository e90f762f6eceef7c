"""The trial context: injecting and healing faults, waiting, and running load."""

import asyncio
import dataclasses
from contextlib import AbstractAsyncContextManager
from random import Random

import pytest

from chaos.checkers.recordings.recording import LATE, RecordedFault, TimeBounds
from chaos.clusters.local import waiting
from chaos.errors import ClusterError, NodeLost, SettingError
from chaos.experiments.trial import context
from chaos.experiments.trial.context import ClientTraffic, TrialContext
from chaos.experiments.trial.run_plan import run_plan
from chaos.experiments.trial.sampling import WATCHED_MAX
from chaos.faults.fault import Fault
from chaos.faults.links import LinkEffect, split
from chaos.faults.schedule import ScheduledFault
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import Workload
from tests.unit.chaos.stand_ins import MODE, NAMES, Cluster

SIDES = split([["n1"], ["n2", "n3"]])


class GivenUp(Exception):
    """What a script may end with."""


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "_POLL_S", 0.001)
    monkeypatch.setattr(context, "_ACT_S", 0.0)


@pytest.fixture
async def cluster() -> Cluster:
    return Cluster()


def names(stage: TrialContext) -> list[str]:
    return [mark.name for mark in stage.events]


FAULTS = {
    "cut": "split n1",
    "toxic": "delay n1 n2 --one-way --only requests --ms 5",
    "killed": "kill n1",
    "paused": "pause n1",
    "clock_off": "clock n1 -30",
}


def breaking(stage: TrialContext, what: str) -> AbstractAsyncContextManager[str]:
    """The fault that is called so in `FAULTS`, or else written so."""
    return stage.inject(Fault.parse(FAULTS.get(what, what)))


@pytest.mark.parametrize("what", FAULTS)
async def test_fault_is_logged_with_time_bounds(cluster: Cluster, what: str) -> None:
    stage = cluster.stage()
    begun_s = cluster.clock_s()
    async with breaking(stage, what):
        broken_s = cluster.clock_s()
        [fault] = stage.faults
        assert fault.ended is None
    [fault] = stage.faults
    assert begun_s < fault.began.from_s < fault.began.until_s < broken_s
    assert fault.ended is not None
    assert broken_s < fault.ended.from_s < fault.ended.until_s
    assert [(mark.name, mark.at_s) for mark in stage.events] == [
        ("broken", fault.began.until_s),
        ("healed", fault.ended.until_s),
    ]


@pytest.mark.parametrize("what", FAULTS)
async def test_fault_is_healed_when_block_raises(cluster: Cluster, what: str) -> None:
    stage = cluster.stage()
    with pytest.raises(GivenUp):
        async with breaking(stage, what):
            raise GivenUp
    assert stage.faults[0].ended is not None
    assert cluster.mesh.effect == LinkEffect()
    assert {node.state for node in cluster.nodes.values()} == {"serving"}


async def test_faults_record_kind_and_targets(cluster: Cluster) -> None:
    stage = cluster.stage()
    for what in FAULTS:
        async with breaking(stage, what):
            pass
    legend = [(fault.kind, fault.targets) for fault in stage.faults]
    assert legend == [
        ("cut", tuple(str(way) for way in sorted(SIDES))),
        ("latency", ("n1>n2",)),
        ("kill", ("n1",)),
        ("pause", ("n1",)),
        ("clock", ("n1",)),
    ]


async def test_wipe_is_recorded_as_instantaneous(cluster: Cluster) -> None:
    stage = cluster.stage()
    async with breaking(stage, "wipe n1"):
        pass
    wipe = stage.faults[1]
    assert wipe == RecordedFault(
        kind="wipe",
        description="n1 lost its disk",
        targets=("n1",),
        began=wipe.began,
        ended=wipe.began,
    )
    assert names(stage) == ["broken", "healed"]
    assert cluster.done == ["n1 killed", "n1 wiped", "n1 started"]
    assert stage.expected_errors == {"some keys may have been lost with the disk"}


async def test_clock_fault_restarts_node_when_injected_and_when_healed(cluster: Cluster) -> None:
    async with breaking(cluster.stage(), "clock n2 +5"):
        during = list(cluster.done)
    assert during == ["n2 stopped", "n2 is +5 s off", "n2 started"]
    assert cluster.done[3:] == ["n2 stopped", "n2 is +0 s off", "n2 started"]


async def test_counters_are_sampled_before_kill(cluster: Cluster) -> None:
    stage = cluster.stage()
    cluster.observer.seen["n1"]["hints_stored_total"] = 3.0
    async with breaking(stage, "killed"):
        del cluster.observer.seen["n1"]
        assert cluster.sampler.sum_hint_counters()["stored"] == 3


async def test_counters_survive_wipe(cluster: Cluster) -> None:
    stage = cluster.stage()
    cluster.observer.seen["n1"]["hints_stored_total"] = 3.0
    async with breaking(stage, "wipe n1"):
        pass
    cluster.observer.seen["n1"]["hints_stored_total"] = 1.0
    await cluster.sampler.take_sample()
    assert cluster.sampler.sum_hint_counters()["stored"] == 4


async def test_failed_restart_raises(cluster: Cluster) -> None:
    stage = cluster.stage()
    with pytest.raises(ClusterError, match="failed to restart: n1 cannot open its store"):
        async with breaking(stage, "killed"):
            cluster.nodes["n1"].comes_back = False
    assert stage.faults[0].ended is None


async def test_failed_wipe_raises(cluster: Cluster) -> None:
    cluster.nodes["n1"].is_wipeable = False
    with pytest.raises(ClusterError, match="n1 cannot remove"):
        await breaking(cluster.stage(), "wipe n1").__aenter__()


async def test_concurrent_cuts_are_recorded_separately(cluster: Cluster) -> None:
    stage = cluster.stage()
    both = asyncio.Barrier(2)

    async def cut(source: str) -> None:
        async with breaking(stage, f"cut {source} n3 --one-way --how stall"):
            await both.wait()

    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        for source in ("n1", "n2"):
            group.create_task(cut(source))
    assert sorted(fault.targets for fault in stage.faults) == [("n1->n3",), ("n2->n3",)]
    assert names(stage) == ["broken", "healed"]


# Waiting


async def settles(stage: TrialContext) -> bool:
    """Whether the nodes know by now whom they reach."""
    before, eyes = len(stage.events), cluster_of(stage).observer
    asking, looks = asyncio.ensure_future(stage.wait_until_noticed()), eyes.looks

    async def looked_at_or_done() -> bool:
        return asking.done() or eyes.looks >= looks + 10

    assert await waiting.wait_until(looked_at_or_done, within_s=5)
    if not asking.done():
        asking.cancel()
        return False
    await asking
    assert names(stage)[before:] == ["detected", "settled"]
    return True


def cluster_of(stage: TrialContext) -> Cluster:
    lab: object = stage.deployment
    assert isinstance(lab, Cluster)
    return lab


async def test_cut_is_detected_when_both_sides_mark_peers_down(cluster: Cluster) -> None:
    stage = cluster.stage()
    async with breaking(stage, "cut"):
        assert not await settles(stage)
        cluster.divided("n1 n2", "n3")
        assert not await settles(stage)
        cluster.divided("n1", "n2 n3")
        assert await settles(stage)
    assert not await settles(stage)
    cluster.divided("n1 n2 n3")
    assert await settles(stage)


async def test_one_way_cut_is_detected_by_both_nodes(cluster: Cluster) -> None:
    stage = cluster.stage()
    async with breaking(stage, "cut n1 n2 --one-way"):
        assert not await settles(stage)
        cluster.observer.peer_statuses |= {"n1": {"n1", "n3"}, "n2": {"n2", "n3"}}
        assert await settles(stage)


async def test_reply_cut_is_detected_only_by_requester(cluster: Cluster) -> None:
    stage = cluster.stage()
    async with breaking(stage, "cut n2 n1 --one-way --only replies"):
        assert not await settles(stage)
        cluster.observer.peer_statuses["n1"] = {"n1", "n3"}  # n2 has answers from n1
        assert await settles(stage)


@pytest.mark.parametrize("what", ["killed", "paused"])
async def test_down_node_is_detected_by_peers(cluster: Cluster, what: str) -> None:
    stage = cluster.stage()
    async with breaking(stage, what):
        del cluster.observer.peer_statuses["n1"]  # it is not asked, and could not answer
        assert not await settles(stage)
        cluster.divided("n2 n3")
        assert await settles(stage)


async def test_slow_link_needs_no_detection(cluster: Cluster) -> None:
    stage = cluster.stage()
    async with breaking(stage, "toxic"):
        assert await settles(stage)


async def test_detection_waits_for_unresponsive_serving_node(cluster: Cluster) -> None:
    stage = cluster.stage()
    del cluster.observer.peer_statuses["n2"]
    assert not await settles(stage)


async def test_undetected_fault_raises_after_timeout(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster.cluster, "wait_s_max", 0.01)
    stage = cluster.stage()
    with pytest.raises(ClusterError, match=r"within 0\.01 s: n1 still reports n2 as up"):
        async with breaking(stage, "cut"):
            await stage.wait_until_noticed()
    assert names(stage) == ["broken", "healed"]


async def test_convergence_waits_until_replicas_are_equal(cluster: Cluster) -> None:
    stage = cluster.stage()
    cluster.observer.equal_after = 3
    await stage.wait_until_converged()
    assert cluster.observer.equal_after == -1
    assert names(stage) == ["quiet", "converged"]


async def test_convergence_is_timed_from_healing_or_end_of_load_whichever_is_later(
    cluster: Cluster,
) -> None:
    stage = cluster.stage()
    async with breaking(stage, "cut"):
        pass
    await stage.wait_until_converged()
    at_s = {mark.name: mark.at_s for mark in stage.events}
    assert at_s["healed"] < at_s["quiet"]
    assert stage.converged_after_s() == at_s["converged"] - at_s["quiet"]

    async with breaking(stage, "cut"):
        pass
    stage.record_event("converged")
    at_s = {mark.name: mark.at_s for mark in stage.events}
    assert stage.converged_after_s() == at_s["converged"] - at_s["healed"] == 1.0


async def test_convergence_time_is_none_after_timeout(cluster: Cluster) -> None:
    stage = cluster.stage(convergence_s_max=0.01)
    cluster.observer.equal_after = 1_000_000
    await stage.wait_until_converged()
    assert names(stage) == ["quiet"]
    assert stage.converged_after_s() is None


# Load


class Steps(Workload):
    """Does nothing, and notes what it was asked to do."""

    def __init__(self, name: str = "steps", *, keys: int = 2) -> None:
        super().__init__(name, MODE, keys=keys)
        self.prepared = 0
        self.begun = asyncio.Event()

    async def prepare(self, clients: object) -> None:
        self.prepared += 1

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        self.begun.set()


async def test_workloads_are_prepared_once(cluster: Cluster) -> None:
    stage, known, new = cluster.stage(), Steps("known"), Steps("new")
    await stage.prepare(known)
    for _ in range(2):
        async with stage.run_load(
            *(ClientTraffic(workload=each, rate_hz=100) for each in (known, new))
        ):
            pass
    assert (known.prepared, new.prepared) == (1, 1)
    assert set(stage.placements) == {*known.object_keys(), *new.object_keys()}
    assert dict(cluster.sampler.watched) == dict.fromkeys(stage.placements, NAMES)


async def test_watched_objects_are_capped(cluster: Cluster) -> None:
    stage = cluster.stage()
    await stage.prepare(Steps(keys=50))
    assert len(cluster.sampler.watched) == WATCHED_MAX
    assert len(await stage.dump_replicas()) == 3 * 50


async def test_load_runs_within_context_and_counts_arrivals(cluster: Cluster) -> None:
    stage, workload = cluster.stage(), Steps()
    async with (
        stage.run_load(ClientTraffic(workload=workload, rate_hz=500)) as load,
        asyncio.timeout(5),
    ):
        await workload.begun.wait()
    assert names(stage) == ["warm"]
    once = load.sent
    assert stage.figures["arrivals"] == once > 0
    assert stage.figures["arrivals never sent"] == 0
    assert stage.figures["arrivals whose turn never came"] == 0
    workload.begun.clear()
    async with (
        stage.run_load(ClientTraffic(workload=workload, rate_hz=500)) as load,
        asyncio.timeout(5),
    ):
        await workload.begun.wait()
    assert stage.figures["arrivals"] == once + load.sent


async def test_aborted_load_still_records_lateness(cluster):
    stage, workload = cluster.stage(), Steps()

    async def lose_a_node():
        async with (
            stage.run_load(ClientTraffic(workload=workload, rate_hz=500)),
            asyncio.timeout(5),
        ):
            await workload.begun.wait()
            raise NodeLost("n1 did not come back")

    with pytest.raises(NodeLost):
        await lose_a_node()
    assert stage.figures[LATE] > 0  # each look at this clock takes a second


async def test_waits_report_progress(cluster: Cluster) -> None:
    stage = cluster.stage()
    await stage.run_for(0, "running without faults")
    await stage.wait_until_converged()
    assert cluster.progress == ["running without faults", "waiting for replicas to converge"]


async def test_fault_start_bounds_enclose_injection(cluster: Cluster) -> None:
    stage = cluster.stage()
    async with breaking(stage, "paused"):
        pass
    assert stage.faults[0].began == TimeBounds(from_s=1.0, until_s=2.0)


# What a plan may ask for


async def test_nodes_killed_together_restart_together(cluster):
    async with breaking(cluster.stage(), "kill n1,n2"):
        assert cluster.done == ["n1 killed", "n2 killed"]
    assert cluster.done[2:] == ["n1 started", "n2 started"]


async def test_failed_restart_does_not_block_other_nodes(cluster):
    stage = cluster.stage()
    cluster.nodes["n1"].comes_back = False
    with pytest.raises(NodeLost, match="n1 cannot open its store"):
        async with breaking(stage, "kill n1,n2"):
            pass
    assert stage.serving_nodes == ("n2", "n3")


async def test_crash_is_not_hidden_by_later_kill(cluster):
    stage = cluster.stage()
    cluster.nodes["n1"].state = "died"
    with pytest.raises(NodeLost, match="n1 exited unexpectedly"):
        async with breaking(stage, "killed"):
            pass


@pytest.mark.parametrize(
    ("fault", "done"),
    [
        (Fault.parse("pause n2"), ["n2 paused", "n2 resumed"]),
        (Fault.parse("cut n1 n2"), ["links: n1>n2 n2>n1", "links: healed"]),
    ],
)
async def test_plan_starts_load_before_scheduled_faults(cluster, fault, done):
    stage = cluster.stage()
    stage.plan = dataclasses.replace(
        stage.plan, calm_s=0.0, after_s=0.0, faults=(ScheduledFault(fault, lasts_s=0.0),)
    )
    begun = []

    async def then(what):
        begun.append((what, len(cluster.done)))

    await run_plan(stage, then=then)
    assert cluster.done == done
    assert begun == [(fault, 1)]
    assert names(stage)[0] == "warm"


async def play_faults(cluster, *faults):
    stage = cluster.stage()
    stage.plan = dataclasses.replace(stage.plan, calm_s=0.0, after_s=0.0, faults=faults)
    await run_plan(stage)
    return stage


async def test_faults_with_the_same_times_begin_and_end_together(cluster):
    words = "kill n1", "pause n3", "kill n2", "delay n1 n2", "delay n2 n3"
    stage = await play_faults(cluster, *(ScheduledFault(Fault.parse(one), 0.0) for one in words))
    assert sorted(fault.kind for fault in stage.faults) == ["kill", "kill", "latency", "pause"]
    assert max(one.began.until_s for one in stage.faults) < min(
        one.ended.from_s for one in stage.faults
    )


async def test_node_fault_waits_for_earlier_restart(cluster):
    start = cluster.nodes["n1"].start

    async def start_late():
        await asyncio.sleep(0.05)
        await start()

    cluster.nodes["n1"].start = start_late
    first, second = (ScheduledFault(Fault.of("kill", f"n{n}"), 0.0, at_s=n / 1e3) for n in (1, 2))
    await play_faults(cluster, first, second)
    assert cluster.done == ["n1 killed", "n1 started", "n2 killed", "n2 started"]


@pytest.mark.parametrize("what", ["paused", "clock_off"])
async def test_crash_is_not_hidden_by_healing(cluster, what):
    async with breaking(cluster.stage(), what):
        cluster.nodes["n1"].state = "died"
    assert cluster.nodes["n1"].state == "died"


async def test_a_node_stays_down_until_its_last_fault_has_ended(cluster):
    await cluster.cluster.inject(Fault.parse("kill n1"), "first")
    await cluster.cluster.inject(Fault.parse("wipe n1"), "second")
    await cluster.cluster.heal("first")
    assert cluster.done == ["n1 killed", "n1 wiped"]
    await cluster.cluster.heal("second")
    assert cluster.done[2:] == ["n1 started"]


@pytest.mark.parametrize(
    ("words", "remedy"), [("lose-replies n1", "fixture"), ("power-cut n1", "experiment file")]
)
async def test_unsupported_fault_error_suggests_alternative(cluster, words, remedy):
    with pytest.raises(SettingError, match=remedy):
        await cluster.cluster.inject(Fault.parse(words))
    assert not list(cluster.cluster.faults)
