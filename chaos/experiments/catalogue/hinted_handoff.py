"""E10: hints alone bring a node up to date, even if a node that holds them crashes."""

from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from random import Random
from typing import Final

from chaos.checkers.findings import Finding, Measurement, make_measurements, make_observation
from chaos.checkers.outcomes import Rule
from chaos.checkers.predictions.availability import reachability_without_nodes
from chaos.checkers.recordings.modes import SLOPPY
from chaos.checkers.recordings.recording import RecordedFault, Trial
from chaos.checkers.rules.convergence import measure_convergence_s
from chaos.checkers.support import counters
from chaos.checkers.support.blind_spots import number_if_known, why_unknown
from chaos.checkers.support.missed_writes import acknowledged_writes
from chaos.checkers.support.objects import Place, placements_by_key
from chaos.clusters.local.waiting import wait_until
from chaos.errors import ClusterError
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.availability import (
    check_all_sides_had_requests,
    measure_availability,
)
from chaos.experiments.measurements.node_counters import is_gauge_zero, read_gauge, sum_gauge
from chaos.experiments.trial.context import ClientTraffic, TrialContext
from chaos.experiments.trial.plan import NODES, TrialPlan
from chaos.faults.fault import Fault
from chaos.workloads.registers import Registers

HANGS_S: Final = 1.5
"""How long the primary is paused: too short to be suspected, so nodes keep sending to it."""

AWAY_S: Final = 4.0
DELIVERED_S_MAX: Final = 15.0
"""How long running nodes may take to deliver their hints, starting when the primary returns."""

LEFT: Final = "hints left while their holder was not the one that was dead"

HINTS_SURVIVE_CRASH: Final = Rule(
    "hints survive a crash of the node that holds them", "hint", needs_cases=True
)
REPAIRED_ONLY_BY_HINTS: Final = Rule("replicas were repaired only by hints", "sample")
HOLDERS_DELIVER_INDEPENDENTLY: Final = Rule(
    "a node delivers its hints while another hint holder is down", "hint"
)


@conclude_each_trial
def check_hints_suffice(trial: Trial) -> Iterator[Finding]:
    """Check that hints alone repaired the dead primary, and survived their holder's crash."""
    hang, primary, crash = trial.head.faults
    [dead] = primary.targets
    [holder] = crash.targets
    complete = [sample for sample in trial.samples if not sample.silent_nodes]
    before = [sample for sample in complete if sample.at_s <= crash.began.from_s]
    hinted = counters.hints_held(before[-1]) if before else None
    kept, delivered = _kept_by(trial, crash)
    expected = len(_to_be_hinted(trial, hang))
    hints = trial.head.hints
    left = trial.head.figures.get(LEFT)
    after_s = trial.head.converged_after_s
    rows = measure_availability([trial], reachability_without_nodes([dead]))
    yield from (*rows, check_all_sides_had_requests(trial, rows))
    helped = {
        "by_anti_entropy": counters.counter_increase(trial, counters.KEYS_REPAIRED),
        "by_read_repair": counters.counter_increase(trial, counters.READ_REPAIRS),
    }
    yield REPAIRED_ONLY_BY_HINTS.judge(
        trial,
        len(trial.samples),
        {name: number_if_known(count) for name, count in helped.items()},
        unknown=why_unknown(*helped.values())
        or ("other repair mechanisms contributed" if any(helped.values()) else ""),
    )
    uncounted = "the remaining hints were not counted" if left is None else ""
    yield HOLDERS_DELIVER_INDEPENDENTLY.judge(
        trial,
        int(max((hinted or 0) - kept, 0)),
        {"undelivered": left},
        holds=not left,
        unknown=uncounted,
    )
    yield HINTS_SURVIVE_CRASH.judge(
        trial, int(kept), {"delivered": delivered}, holds=delivered == kept
    )
    yield Measurement("hints_held_when_the_load_ended", hinted, expected, max(2.0, 0.02 * expected))
    yield from make_measurements(
        hints_stored=hints["stored"],
        hints_delivered=hints["delivered"],
        hints_merged_into_later_ones=hints["superseded"],
        hints_on_the_killed_holder=kept,
        until_replicas_converged_s=after_s,
    )
    yield make_observation(
        "{availability} {hints_held_when_the_load_ended:hint} were pending for {dead} when the"
        " load ended, and {hints_delivered} were delivered over the whole trial. {holder} held"
        " {hints_on_the_killed_holder} when it was killed, and later delivered {survived}.",
        dead=dead,
        holder=holder,
        survived=delivered,
    )
    time_s = measure_convergence_s(trial)
    took = "did not converge" if time_s is None else "converged in {time_to_converge_s}"
    template = f"After the last restart, without load, the replicas {took}."
    yield make_observation(template, time_to_converge_s=time_s)


class HintedHandoff(Experiment):
    """Tests hinted handoff alone. Nodes are killed only while no request is under way.

    If a coordinator dies in the middle of a write, only anti-entropy repairs it, and that is off.
    """

    id = "E10"
    name = "hinted-handoff"
    title = "A primary crashes, followed by a node that holds its hints"
    hypothesis = (
        "While a primary is down, a stand-in stores its writes as hints. When the primary"
        " restarts, the hints alone bring it up to date, even if the stand-in crashed in the"
        " meantime."
    )
    faults = (
        "A node is paused under load and then killed while clients keep writing. After the load"
        " stops, the node with the most hints is also killed. The two nodes restart in the same"
        " order. Anti-entropy and read repair are disabled."
    )
    must_hold = (
        "Nothing is lost. Hints survive a crash of the node that holds them, and all are"
        " delivered. The restarted node converges with the other primaries without any reads."
    )
    predicted = (
        "Once the nodes have detected the crash, every request succeeds. One hint is stored for"
        " each key that has a primary on the killed node and was written while it was down."
    )
    expect = (check_hints_suffice,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        primary = Random(seed).choice(NODES)
        others = [node for node in NODES if node != primary]
        return (
            TrialPlan(
                name="hints-only",
                title="hinted handoff only",
                modes=(SLOPPY,),
                sides={"others": tuple(others)},
                expected_s=HANGS_S + AWAY_S + 16,
                node={"anti_entropy": False, "read_repair": False},
                parameters={"primary": primary},
            ),
        )

    async def run_trial(self, stage: TrialContext) -> None:
        primary = str(stage.plan.parameters["primary"])
        traffic = ClientTraffic(
            workload=Registers(SLOPPY, keys=300, read_fraction=0.3), rate_hz=120
        )
        async with stage.run_load(traffic):
            await stage.run_for(1.5, "running without faults")
        async with AsyncExitStack() as away:
            async with stage.inject(Fault.of("pause", primary)):
                async with stage.run_load(traffic):
                    await stage.run_for(HANGS_S, f"{primary} is paused but not yet suspected")
                await away.enter_async_context(stage.inject(Fault.of("kill", primary)))
            async with stage.run_load(traffic):
                await stage.wait_until_noticed()
                await stage.run_for(
                    AWAY_S, f"{primary} is down; stand-ins are accepting its writes"
                )
            hints = await read_gauge(stage, "hints_held")
            if not hints:
                raise ClusterError("no node responded when the lab counted the hints")
            holder = max(sorted(hints), key=lambda node: hints[node])
            async with stage.inject(Fault.of("kill", holder)):
                stage.say(f"{holder} is down with {hints[holder]} hints; restarting {primary}")
                await away.aclose()
                await wait_until(
                    lambda: is_gauge_zero(stage, "hints_held"), within_s=DELIVERED_S_MAX
                )
                if (left := await sum_gauge(stage, "hints_held")) is not None:
                    stage.figures[LEFT] = left


def _kept_by(trial: Trial, crash: RecordedFault) -> tuple[float, float]:
    """How many hints a node held when it died, and how many it delivered later.

    The count of delivered hints is on the disk, so it continues after the restart.
    """
    [node] = crash.targets
    seen = [(sample.at_s, sample.nodes[node]) for sample in trial.samples if node in sample.nodes]
    before = [figures for at_s, figures in seen if at_s <= crash.began.from_s]
    if not before:
        return 0.0, 0.0
    _, last = seen[-1]
    then = before[-1]
    [name] = counters.HINTS_DELIVERED
    return then["hints_held"], last[name] - then[name]


def _to_be_hinted(trial: Trial, hang: RecordedFault) -> set[Place]:
    """The keys that have a primary on the hanging node and were written from then on."""
    there = {
        key
        for key, placement in placements_by_key(trial).items()
        if hang.targets[0] in placement.primaries
    }
    writes = acknowledged_writes(trial.operations)
    return there & {
        write.bucket_and_key for write in writes if write.invoked_s > hang.began.until_s
    }
