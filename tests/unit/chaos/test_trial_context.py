"""The stage: faults are logged and taken back, waits wait for what must be, the load is counted."""

import asyncio
import dataclasses
from contextlib import AbstractAsyncContextManager
from random import Random

import pytest

from chaos.checkers.recordings.recording import LATE, RecordedFault, TimeBounds
from chaos.clusters.local import waiting
from chaos.errors import ClusterError, NodeLost, SettingError
from chaos.experiments.trial import context
from chaos.experiments.trial.context import Traffic, TrialContext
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
async def test_a_fault_is_logged_from_edge_to_edge(cluster: Cluster, what: str) -> None:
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
async def test_a_fault_is_taken_back_however_its_block_ends(cluster: Cluster, what: str) -> None:
    stage = cluster.stage()
    with pytest.raises(GivenUp):
        async with breaking(stage, what):
            raise GivenUp
    assert stage.faults[0].ended is not None
    assert cluster.mesh.effect == LinkEffect()
    assert {node.state for node in cluster.nodes.values()} == {"serving"}


async def test_what_a_fault_is_called_and_what_it_hit_are_for_a_legend(cluster: Cluster) -> None:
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


async def test_a_wipe_is_over_as_soon_as_it_is_done(cluster: Cluster) -> None:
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


async def test_a_clock_is_wrong_from_one_start_of_its_node_to_the_next(cluster: Cluster) -> None:
    async with breaking(cluster.stage(), "clock n2 +5"):
        during = list(cluster.done)
    assert during == ["n2 stopped", "n2 is +5 s off", "n2 started"]
    assert cluster.done[3:] == ["n2 stopped", "n2 is +0 s off", "n2 started"]


async def test_what_a_node_counted_is_looked_at_before_it_goes(cluster: Cluster) -> None:
    stage = cluster.stage()
    cluster.observer.seen["n1"]["hints_stored_total"] = 3.0
    async with breaking(stage, "killed"):
        del cluster.observer.seen["n1"]
        assert cluster.sampler.sum_hint_counters()["stored"] == 3


async def test_what_was_counted_on_a_disk_that_is_lost_is_not_forgotten(cluster: Cluster) -> None:
    stage = cluster.stage()
    cluster.observer.seen["n1"]["hints_stored_total"] = 3.0
    async with breaking(stage, "wipe n1"):
        pass
    cluster.observer.seen["n1"]["hints_stored_total"] = 1.0
    await cluster.sampler.take_sample()
    assert cluster.sampler.sum_hint_counters()["stored"] == 4


async def test_a_node_that_does_not_come_back_ends_the_run(cluster: Cluster) -> None:
    stage = cluster.stage()
    with pytest.raises(ClusterError, match="did not come back: n1 cannot open its store"):
        async with breaking(stage, "killed"):
            cluster.nodes["n1"].comes_back = False
    assert stage.faults[0].ended is None


async def test_a_disk_that_cannot_be_wiped_ends_the_run(cluster: Cluster) -> None:
    cluster.nodes["n1"].is_wipeable = False
    with pytest.raises(ClusterError, match="n1 cannot remove"):
        await breaking(cluster.stage(), "wipe n1").__aenter__()


async def test_two_cuts_that_begin_at_once_are_two(cluster: Cluster) -> None:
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
    assert names(stage)[before:] == ["settled"]
    return True


def cluster_of(stage: TrialContext) -> Cluster:
    lab: object = stage.deployment
    assert isinstance(lab, Cluster)
    return lab


async def test_a_cut_is_noticed_when_both_sides_take_the_other_for_down(cluster: Cluster) -> None:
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


async def test_whom_a_node_does_not_reach_one_way_it_does_not_reach(cluster: Cluster) -> None:
    stage = cluster.stage()
    async with breaking(stage, "cut n1 n2 --one-way"):
        assert not await settles(stage)
        cluster.observer.opinions |= {"n1": {"n1", "n3"}, "n2": {"n2", "n3"}}
        assert await settles(stage)


async def test_who_gets_every_answer_is_reached_whatever_else_is_lost(cluster: Cluster) -> None:
    stage = cluster.stage()
    async with breaking(stage, "cut n2 n1 --one-way --only replies"):
        assert not await settles(stage)
        cluster.observer.opinions["n1"] = {"n1", "n3"}  # n2 has answers from n1
        assert await settles(stage)


@pytest.mark.parametrize("what", ["killed", "paused"])
async def test_of_a_node_that_is_away_the_others_know(cluster: Cluster, what: str) -> None:
    stage = cluster.stage()
    async with breaking(stage, what):
        del cluster.observer.opinions["n1"]  # it is not asked, and could not answer
        assert not await settles(stage)
        cluster.divided("n2 n3")
        assert await settles(stage)


async def test_a_slow_link_keeps_nobody_apart(cluster: Cluster) -> None:
    stage = cluster.stage()
    async with breaking(stage, "toxic"):
        assert await settles(stage)


async def test_a_node_that_serves_and_does_not_answer_is_waited_for(cluster: Cluster) -> None:
    stage = cluster.stage()
    del cluster.observer.opinions["n2"]
    assert not await settles(stage)


async def test_if_the_nodes_never_notice_the_run_ends(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster.cluster, "wait_s_max", 0.01)
    stage = cluster.stage()
    with pytest.raises(ClusterError, match=r"after 0\.01 s n1 believes that n2 is up"):
        async with breaking(stage, "cut"):
            await stage.wait_until_noticed()
    assert names(stage) == ["broken", "healed"]


async def test_replicas_have_converged_once_all_are_equal(cluster: Cluster) -> None:
    stage = cluster.stage()
    cluster.observer.equal_after = 3
    await stage.wait_until_converged()
    assert cluster.observer.equal_after == -1
    assert names(stage) == ["quiet", "converged"]


async def test_convergence_counts_from_the_later_of_healed_and_quiet(cluster: Cluster) -> None:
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


async def test_replicas_that_stay_apart_have_not_converged(cluster: Cluster) -> None:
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


async def test_a_load_prepares_what_nobody_prepared_yet(cluster: Cluster) -> None:
    stage, known, new = cluster.stage(), Steps("known"), Steps("new")
    await stage.prepare(known)
    for _ in range(2):
        async with stage.run_load(*(Traffic(workload=each, rate_hz=100) for each in (known, new))):
            pass
    assert (known.prepared, new.prepared) == (1, 1)
    assert set(stage.placements) == {*known.object_keys(), *new.object_keys()}
    assert dict(cluster.sampler.watched) == dict.fromkeys(stage.placements, NAMES)


async def test_no_more_objects_are_watched_than_looks_can_bear(cluster: Cluster) -> None:
    stage = cluster.stage()
    await stage.prepare(Steps(keys=50))
    assert len(cluster.sampler.watched) == WATCHED_MAX
    assert len(await stage.dump_replicas()) == 3 * 50


async def test_a_load_lasts_as_long_as_its_block_and_is_counted(cluster: Cluster) -> None:
    stage, workload = cluster.stage(), Steps()
    async with stage.run_load(Traffic(workload=workload, rate_hz=500)) as load, asyncio.timeout(5):
        await workload.begun.wait()
    assert names(stage) == ["warm"]
    once = load.sent
    assert stage.figures["arrivals"] == once > 0
    assert stage.figures["arrivals never sent"] == 0
    assert stage.figures["arrivals whose turn never came"] == 0
    workload.begun.clear()
    async with stage.run_load(Traffic(workload=workload, rate_hz=500)) as load, asyncio.timeout(5):
        await workload.begun.wait()
    assert stage.figures["arrivals"] == once + load.sent


async def test_a_load_that_is_cut_short_still_says_how_late_it_was(cluster):
    stage, workload = cluster.stage(), Steps()

    async def lose_a_node():
        async with stage.run_load(Traffic(workload=workload, rate_hz=500)), asyncio.timeout(5):
            await workload.begun.wait()
            raise NodeLost("n1 did not come back")

    with pytest.raises(NodeLost):
        await lose_a_node()
    assert stage.figures[LATE] > 0  # each look at this clock takes a second


async def test_the_one_who_waits_is_told_what_is_going_on(cluster: Cluster) -> None:
    stage = cluster.stage()
    await stage.run_for(0, "all is well")
    await stage.wait_until_converged()
    assert cluster.said == ["all is well", "waiting until all replicas are equal"]


async def test_an_edge_lasts_from_before_the_work_to_after_it(cluster: Cluster) -> None:
    stage = cluster.stage()
    async with breaking(stage, "paused"):
        pass
    assert stage.faults[0].began == TimeBounds(from_s=1.0, until_s=2.0)


# What a plan may ask for


async def test_nodes_that_die_together_start_together(cluster):
    async with breaking(cluster.stage(), "kill n1,n2"):
        assert cluster.done == ["n1 killed", "n2 killed"]
    assert cluster.done[2:] == ["n1 started", "n2 started"]


async def test_a_node_that_does_not_come_back_keeps_no_other_from_it(cluster):
    stage = cluster.stage()
    cluster.nodes["n1"].comes_back = False
    with pytest.raises(NodeLost, match="n1 cannot open its store"):
        async with breaking(stage, "kill n1,n2"):
            pass
    assert stage.serving_nodes == ("n2", "n3")


async def test_a_crash_is_not_hidden_by_the_next_kill(cluster):
    stage = cluster.stage()
    cluster.nodes["n1"].state = "died"
    with pytest.raises(NodeLost, match="n1 exited by itself"):
        async with breaking(stage, "killed"):
            pass


@pytest.mark.parametrize(
    ("fault", "done"),
    [
        (Fault.parse("pause n2"), ["n2 paused", "n2 resumed"]),
        (Fault.parse("cut n1 n2"), ["links: n1>n2 n2>n1", "links: healed"]),
    ],
)
async def test_a_plan_is_played_load_first_and_faults_in_their_time(cluster, fault, done):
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


async def test_a_fault_of_nodes_waits_for_a_restart_that_was_planned_before_it(cluster):
    start = cluster.nodes["n1"].start

    async def start_late():
        await asyncio.sleep(0.05)
        await start()

    cluster.nodes["n1"].start = start_late
    first, second = (ScheduledFault(Fault.of("kill", f"n{n}"), 0.0, at_s=n / 1e3) for n in (1, 2))
    await play_faults(cluster, first, second)
    assert cluster.done == ["n1 killed", "n1 started", "n2 killed", "n2 started"]


@pytest.mark.parametrize("what", ["paused", "clock_off"])
async def test_a_crash_is_not_hidden_by_the_end_of_a_fault(cluster, what):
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
async def test_a_fault_that_the_nodes_cannot_suffer_names_those_that_can(cluster, words, remedy):
    with pytest.raises(SettingError, match=remedy):
        await cluster.cluster.inject(Fault.parse(words))
    assert not list(cluster.cluster.faults)
