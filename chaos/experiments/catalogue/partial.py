"""E5: two nodes cannot reach each other, but all other nodes can reach both."""

from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from typing import Final

from chaos.checkers.findings import Finding, Measurement, make_measurements, make_observation
from chaos.checkers.outcomes import Rule
from chaos.checkers.recordings.modes import SLOPPY, SLOPPY_ONE, STRICT
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.recordings.windows import (
    Window,
    detected_fault_window,
    requests_in,
    steady_fault_window,
)
from chaos.checkers.support.blind_spots import interpret_wait, number_if_known, why_unknown
from chaos.checkers.support.counters import HINTS_DELIVERED, KEYS_REPAIRED, counter_increase
from chaos.checkers.support.missed_writes import acknowledged_writes
from chaos.checkers.support.objects import placements_by_key
from chaos.clusters.local.waiting import wait_until
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.availability import check_predicted_availability
from chaos.experiments.measurements.partitions import measure_stale_reads
from chaos.experiments.trial.context import ClientTraffic, TrialContext
from chaos.experiments.trial.plan import NODES, TrialPlan
from chaos.faults.fault import Fault
from chaos.faults.links import preferred_cut
from chaos.workloads.registers import Registers
from chaos.workloads.workload import Workload

ONE = "n1"
OTHER = "n2"
PAIR = frozenset((ONE, OTHER))
SIDES = {ONE: (ONE,), OTHER: (OTHER,), "both": NODES[2:]}

MODES = (
    STRICT,
    SLOPPY,
    SLOPPY_ONE,
)

CUT_S = 6.0
RELAYED_S_MAX: Final = 20.0
"""How long replicas may take to converge. Anti-entropy runs once a second, and needs two hops."""

REPLICAS_CONVERGE_DURING_CUT: Final = Rule(
    "replicas converge through other nodes while the link is cut", "relayed write", needs_cases=True
)

EQUAL: Final = "equal while the cut lasted, after, s: "


@conclude_each_trial
def check_relayed_repair(trial: Trial) -> Iterator[Finding]:
    """Check that replicas converge through other nodes while the link is cut, and measure how."""
    window = detected_fault_window(trial) or Window(0, 0)
    hinted, mended = (
        counter_increase(trial, names, *window) for names in (HINTS_DELIVERED, KEYS_REPAIRED)
    )
    equal = {mode.name: trial.head.figures.get(f"{EQUAL}{mode.name}") for mode in MODES}
    took = [s for s in equal.values() if s is not None]
    shared = {
        key
        for key, placement in placements_by_key(trial).items()
        if PAIR.issubset(placement.primaries)
    }
    writes = acknowledged_writes(requests_in(trial, steady_fault_window(trial)))
    count = sum(write.node in PAIR and write.bucket_and_key in shared for write in writes)
    numbers = {f"{mode}, equal_after_s": after_s for mode, after_s in equal.items()}
    slowest_s = max(took) if len(took) == len(MODES) else None
    time_s = interpret_wait(trial, slowest_s, window.from_s, window.until_s - window.from_s)
    yield REPLICAS_CONVERGE_DURING_CUT.judge(
        trial, count, numbers, holds=time_s is not None, unknown=why_unknown(time_s)
    )
    yield from (Measurement("equal_after_the_last_request_s", s, group=m) for m, s in equal.items())
    yield from make_measurements(
        hints_delivered_meanwhile=number_if_known(hinted),
        keys_repaired_meanwhile=number_if_known(mended),
    )
    when = (
        "converged {time_to_converge_s} after the last request"
        if time_s is not None
        else "did not converge in time"
    )
    yield make_observation(
        "With the link still cut, the replicas " + when + ". Other nodes had delivered"
        " {hints_delivered_meanwhile:hint}, and anti-entropy had repaired"
        " {keys_repaired_meanwhile:key}.",
        time_to_converge_s=time_s,
        hints_delivered_meanwhile=hinted,
        keys_repaired_meanwhile=mended,
    )


class PartialSplit(Experiment):
    """The link between two nodes is cut while all other links work."""

    id = "E5"
    name = "partial"
    hypothesis = (
        "Two replicas that cannot reach each other are kept in sync by nodes that can reach both:"
        " stand-ins deliver their hints, and anti-entropy works through the third primary."
    )
    faults = (
        f"All links between {ONE} and {OTHER} are cut. Clients write for another {CUT_S:g} s and"
        " then stop, while the links remain cut."
    )
    must_hold = (
        f"All replicas converge within {RELAYED_S_MAX:g} s of the last request, although the link"
        " is still cut. No acknowledged write is lost, siblings are exact, and strict reads with"
        " R + W > N are never stale."
    )
    predicted = (
        "Every node can reach two primaries of each key, so every request succeeds. Sloppy reads"
        " may be stale until a hint is delivered; strict reads with R=W=2 are never stale."
    )
    expect = (check_predicted_availability, check_relayed_repair, measure_stale_reads)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return (
            TrialPlan(
                name="partial",
                title=f"{ONE} and {OTHER} cannot reach each other",
                modes=MODES,
                sides=SIDES,
                cut=preferred_cut(cuts),
                expected_s=CUT_S + 16,
            ),
        )

    async def run_trial(self, stage: TrialContext) -> None:
        registers = [Registers(mode, keys=60, read_fraction=0.4) for mode in stage.plan.modes]
        text = f"{ONE} and {OTHER} cannot reach each other"
        async with AsyncExitStack() as cut:
            async with stage.run_load(
                *(ClientTraffic(workload=workload, rate_hz=60) for workload in registers)
            ):
                await stage.run_for(2, "running without faults")
                broken = stage.inject(Fault.of("cut", ONE, OTHER, how=stage.plan.cut))
                await cut.enter_async_context(broken)
                await stage.wait_until_noticed()
                await stage.run_for(CUT_S, text)
            stage.say("load stopped; waiting for replicas to converge with the link still cut")
            await _relayed(stage, registers)


async def _relayed(stage: TrialContext, workloads: Sequence[Workload]) -> None:
    """Record for each mode when the primaries of all its keys were equal."""
    begun_s = stage.clock_s()
    left = list(workloads)

    async def none_left() -> bool:
        for workload in tuple(left):
            primaries = {
                place: stage.placements[place].primaries for place in workload.object_keys()
            }
            if await stage.observer.count_divergent_objects(primaries, primaries) == 0:
                stage.figures[f"{EQUAL}{workload.mode.name}"] = stage.clock_s() - begun_s
                left.remove(workload)
        return not left

    await wait_until(none_left, within_s=RELAYED_S_MAX)
