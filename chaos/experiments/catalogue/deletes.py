"""E12: a key that is deleted while a primary is down is not resurrected when it returns."""

from collections import Counter
from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from chaos.checkers.findings import Finding, Measurement, make_observation
from chaos.checkers.recordings.modes import SLOPPY, SLOPPY_ONE, STRICT
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.support.blind_spots import number_if_known
from chaos.checkers.support.counters import counter_increase
from chaos.clusters.local.waiting import wait_until
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements import tombstones
from chaos.experiments.measurements.node_counters import is_gauge_zero
from chaos.experiments.measurements.tombstones import BURIED, FORGOTTEN, FORGOTTEN_S_MAX, MISSING
from chaos.experiments.trial.context import ClientTraffic, TrialContext
from chaos.experiments.trial.plan import NODES, ClientPlan, TrialPlan
from chaos.faults.fault import Fault
from chaos.faults.links import CutKind
from chaos.workloads.scripted_deletes import KeyGroup, ScriptedDeletes

ONE: Final = SLOPPY_ONE

READERS: Final = ("reader1", "reader2")
REVIVED: Final = 3

COLLECTED: Final = ("tombstones_collected_total",)

STRAGGLERS_S_MAX: Final = 0.6
SETTLING_S: Final = 2 * 1.1 * (3 * STRAGGLERS_S_MAX + 1.0)
"""The sum of the two waits before a tombstone is collected. Each is 10% longer than a message can
be in flight (`dynamo/node/tombstones/collector.py`)."""


@conclude_each_trial
def check_deleted_keys(trial: Trial) -> Iterator[Finding]:
    """Check that no deleted value was read again, and measure when tombstones were collected."""
    after_s = tombstones.tombstones_collected_after_s(trial)
    expected = len(tombstones.keys_left_deleted(trial))
    yield from tombstones.check_deletes(trial)
    yield Measurement("from_the_healing_until_the_last_tombstone_was_gone_s", after_s)
    yield Measurement(
        "tombstones_collected",
        number_if_known(counter_increase(trial, COLLECTED)),
        predicted=expected,
    )
    yield Measurement("tombstones_kept_while_a_primary_was_dead", trial.head.figures.get(BURIED))
    time_s = tombstones.measure_collection_s(trial)
    took = "Tombstones still remained" if time_s is None else "The last tombstone was collected"
    yield make_observation(
        "{deleted:key} were deleted while a node was down or isolated. {shown_again} of"
        " {reads:later read} returned a deleted value. "
        + took
        + " {time_to_collect_tombstones_s} after the faults were healed.",
        deleted=len(tombstones.deleted_keys(trial)),
        shown_again=len(tombstones.find_resurrections(trial)),
        reads=len(tombstones.reads_after_deletion(trial)),
        time_to_collect_tombstones_s=FORGOTTEN_S_MAX if time_s is None else time_s,
    )


class DeletesExperiment(Experiment):
    """Keys are deleted while a primary is down."""

    id = "E12"
    name = "deletes"
    footnote = "The keys written during the split are selected to have a primary on both sides."
    hypothesis = (
        "A node that was down when a key was deleted still holds the old value. It must not"
        " resurrect the value, either when it restarts or after the tombstones are collected."
    )
    faults = (
        "A node is killed. Some of its keys are deleted, and some of the deleted keys are written"
        " again. After it restarts, a different node is isolated and accepts writes to keys that"
        " are being deleted on the other side. The lab then waits until all tombstones have been"
        " collected."
    )
    must_hold = (
        "No deleted value is read again or remains on a node, no later write is lost, a write"
        " concurrent with a delete survives, and no tombstone is collected while a primary is"
        " down."
    )
    predicted = (
        "A tombstone is collected after two grace periods, each slightly longer than the maximum"
        f" message delay ({SETTLING_S:.1f} s in total here). The collector runs about every five"
        " seconds."
    )
    expect = (check_deleted_keys,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        primary, alone, *others = Random(seed).sample(NODES, len(NODES))
        return (
            TrialPlan(
                name="deletes",
                title="a primary killed, then another node isolated",
                modes=(STRICT, SLOPPY, ONE),
                clients=(
                    *(ClientPlan(name=name, side="B", nodes=tuple(others)) for name in READERS),
                    ClientPlan(name="script", side="B", nodes=tuple(others)),
                    ClientPlan(name="alone", side="A", nodes=(alone,)),
                    ClientPlan(name="everywhere", side="roaming", nodes=NODES),
                ),
                sides={"A": (alone,), "B": (primary, *others)},
                cut=str(CutKind.REFUSE),
                expected_s=28,
                node={"replica_timeout_s": 0.4},
                cluster={"stragglers_s_max": STRAGGLERS_S_MAX},
                parameters={"primary": primary, "alone": alone},
            ),
        )

    async def run_trial(self, stage: TrialContext) -> None:
        primary, alone = (str(stage.plan.parameters[name]) for name in ("primary", "alone"))
        quorums = [ScriptedDeletes(STRICT), ScriptedDeletes(SLOPPY)]
        torn = ScriptedDeletes(ONE, name=tombstones.TORN)
        await stage.prepare(*quorums, torn)
        reads = [
            ClientTraffic(workload=workload, rate_hz=40, clients=READERS) for workload in quorums
        ]
        async with stage.run_load(*reads):
            await stage.run_for(1, "running without faults")
            async with stage.inject(Fault.of("kill", primary)):
                await stage.wait_until_noticed()
                for workload in quorums:
                    await _change(stage, workload)
                await stage.run_for(
                    1.5, f"keys were deleted while {primary} is down with their old values"
                )
                await _count_buried(stage, quorums, primary)
            await stage.run_for(1, f"{primary} restarted with its old data")
            async with stage.inject(Fault.of("split", alone, how=CutKind.REFUSE)):
                await stage.wait_until_noticed()
                await _tear(stage, torn, alone)
        stage.say("waiting for tombstone collection")
        if await wait_until(
            lambda: is_gauge_zero(stage, "tombstones_held"), within_s=FORGOTTEN_S_MAX
        ):
            stage.record_event(FORGOTTEN)
        for workload in quorums:
            await workload.write(
                stage.clients["script"], workload.keys_in(KeyGroup.GONE)[:REVIVED], stage.rng
            )
        for workload in (*quorums, torn):
            await workload.read_everywhere(stage.clients["everywhere"], workload.keys)


async def _change(stage: TrialContext, doomed: ScriptedDeletes) -> None:
    """Delete and write the keys according to their `KeyGroup`."""
    script = stage.clients["script"]
    stage.say(f"deleting and rewriting keys with {doomed.mode.name}")
    await doomed.delete(script, doomed.keys_in(KeyGroup.GONE, KeyGroup.ANEW), stage.rng)
    await doomed.write(script, doomed.keys_in(KeyGroup.ANEW, KeyGroup.KEPT), stage.rng)


async def _count_buried(
    stage: TrialContext, doomed: Sequence[ScriptedDeletes], primary: str
) -> None:
    """Count the deleted keys whose tombstone the running nodes still hold."""
    places = {
        (str(d.mode.conflicts), d.bucket, key) for d in doomed for key in d.keys_in(KeyGroup.GONE)
    }
    there = [node for node in stage.plan.nodes if node != primary]
    primaries = {place: stage.placements[place].primaries for place in places}
    states = await stage.observer.dump_replicas(there, sorted(places), primaries)
    holders = Counter(
        (state.bucket, state.key) for state in states if any(v.deleted for v in state.values)
    )
    stage.figures[BURIED] = sum(count >= STRICT.w for count in holders.values())
    stage.figures[MISSING] = len(places) - stage.figures[BURIED]


async def _tear(stage: TrialContext, torn: ScriptedDeletes, alone: str) -> None:
    """Write keys on one side of a split, and delete them on the other."""
    stage.say(f"writing keys on {alone} while deleting them on the other side")
    places = {key: (str(torn.mode.conflicts), torn.bucket, key) for key in torn.keys}
    keys = [key for key in torn.keys if alone in stage.placements[places[key]].primaries]
    await torn.write(stage.clients["alone"], keys, stage.rng)
    await torn.delete(stage.clients["script"], keys, stage.rng)
