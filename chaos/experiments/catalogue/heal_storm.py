"""E24: a network partition heals, and replicas are repaired while the load continues."""

from collections.abc import Iterator, Sequence
from typing import Final

from chaos.checkers.findings import (
    Finding,
    Measurement,
    Unknown,
    make_measurements,
    make_observation,
)
from chaos.checkers.outcomes import Rule
from chaos.checkers.recordings.modes import SLOPPY
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.recordings.windows import TAIL_S, Window, fault_free_window
from chaos.checkers.support.blind_spots import interpret_wait, why_unknown
from chaos.checkers.support.counters import (
    HINTS_DELIVERED,
    KEYS_REPAIRED,
    counter_increase,
    hints_held,
)
from chaos.clusters.local.waiting import wait_until
from chaos.experiments.catalogue.halves import SIDES, split_in_halves
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.availability import (
    latency_quantile_ms,
    load_end_s,
    measure_availability,
    unanswered_breaches,
)
from chaos.experiments.measurements.moves import measure_requests_by_phase
from chaos.experiments.measurements.node_counters import is_gauge_zero
from chaos.experiments.trial.context import ClientTraffic, TrialContext
from chaos.experiments.trial.plan import TrialPlan
from chaos.faults.links import CutKind
from chaos.report.times import percent_answered
from chaos.workloads.registers import Registers
from chaos.workloads.workload import PRELOAD

RATE_HZ: Final = 250
"""Requests per second. Clients, nodes and proxies share two cores, and repair needs CPU too."""

CUT_S: Final = 8.0
"""How long the partition lasts after its detection, which takes two seconds."""

STORM_S: Final = 10.0
DRAINED_S_MAX: Final = 30.0
"""How long hints may take to be delivered under load. Recovery yields to clients, so it is slow on
a busy machine."""

TIMES_PROMISED: Final = 3.0
"""The factor by which recovery may raise the p99. It is not checked: it depends on the machine."""

ANSWERED_MIN: Final = 99.0
LEFT_SHARE_MAX: Final = 0.02

AVAILABLE_DURING_RECOVERY: Final = Rule(
    "clients are served while the cluster recovers",
    "request",
    needs_cases=True,
    statement=f"{ANSWERED_MIN:g}% of requests succeed while the cluster recovers",
)
HINTS_DRAIN_UNDER_LOAD: Final = Rule(
    "hints are delivered under load",
    "hint",
    needs_cases=True,
    statement=f"the backlog of hints shrinks by {1 - LEFT_SHARE_MAX:.0%} under load",
)


@conclude_each_trial
def check_clients_are_served(trial: Trial) -> Iterator[Finding]:
    """Check that requests succeed just after the partition heals, and compare their p99 latency.

    The baseline is the time before the partition.
    """
    healed_s = trial.head.event_time_s("healed") or 0.0
    storm = list(
        Window(healed_s, min(healed_s + STORM_S, load_end_s(trial) - TAIL_S)).select(trial)
    )
    calm = [op for op in fault_free_window(trial).select(trial) if op.note != PRELOAD]
    before_ms = latency_quantile_ms(calm, 0.99)
    after_ms = latency_quantile_ms(storm, 0.99)
    times = after_ms / before_ms if before_ms and after_ms else None
    numbers = {"answered_percent": percent_answered(storm)}
    yield AVAILABLE_DURING_RECOVERY.judge(
        trial, len(storm), numbers, breaches=unanswered_breaches(storm, ANSWERED_MIN)
    )
    yield from make_measurements(p99_before_the_split_ms=before_ms, p99_after_the_split_ms=after_ms)
    yield from (Measurement("ratio_of_the_p99s", times), *measure_availability([trial]))
    yield make_observation(
        "{answered_percent} of {requests:request} succeeded after the partition healed. Their p99"
        " latency was {p99_after_the_split_ms}, compared with {p99_before_the_split_ms} before"
        " the partition.",
        requests=len(storm),
        **numbers,
    )


@conclude_each_trial
def check_hints_drain(trial: Trial) -> Iterator[Finding]:
    """Check that hints are delivered under load after the partition heals, and measure how fast."""
    healed_s = trial.head.event_time_s("healed") or 0.0
    end_s = load_end_s(trial)
    whole = [sample for sample in trial.samples if len(sample.nodes) == len(trial.head.nodes)]

    def held_at(at_s: float) -> float | None:
        return next((hints_held(sample) for sample in reversed(whole) if sample.at_s <= at_s), None)

    held = held_at(healed_s)
    drained = [
        sample.at_s for sample in whole if hints_held(sample) <= LEFT_SHARE_MAX * (held or 0)
    ]
    after_s = next((at_s - healed_s for at_s in drained if healed_s <= at_s <= end_s), None)
    took_s = end_s - healed_s if after_s is None else after_s
    unknown = why_unknown(interpret_wait(trial, after_s, healed_s, took_s))
    numbers = {"left": None if unknown else held_at(healed_s + took_s + 1e-6), "after_s": took_s}
    yield HINTS_DRAIN_UNDER_LOAD.judge(
        trial, int(held or 0), numbers, holds=after_s is not None, unknown=unknown
    )
    seconds = [Window(healed_s + n, healed_s + n + 1) for n in range(int(end_s - healed_s))]
    counts = [counter_increase(trial, (*HINTS_DELIVERED, *KEYS_REPAIRED), *s) for s in seconds]
    known = [count for count in counts if not isinstance(count, Unknown)]
    most = max(known, default=0.0) if known == counts else None
    yield from make_measurements(
        hints_held_at_the_healing=held, until_they_were_delivered_s=after_s
    )
    yield Measurement("most_keys_repaired_in_a_second", most)
    yield make_observation(
        "Of {hints_held_at_the_healing:hint}, {left} remained {after_s} after the partition"
        " healed. Up to {most_keys_repaired_in_a_second:key} were repaired per second.",
        **numbers,
    )


class HealStorm(Experiment):
    """A network partition heals under load."""

    id = "E24"
    name = "heal-storm"
    hypothesis = (
        "When a network partition heals, hinted handoff and anti-entropy deliver the writes that"
        " each side missed. Both yield to client traffic, so requests succeed throughout and"
        " recovery completes under load."
    )
    faults = (
        "All links between n1 n2 and n3 n4 n5 drop traffic for about ten seconds while clients"
        " write to many keys. The links are then healed while the load continues."
    )
    must_hold = (
        f"In the {STORM_S:g} s after the partition, {ANSWERED_MIN:g}% of requests succeed. Hints"
        f" are delivered within {DRAINED_S_MAX:g} s under load, and nothing is lost."
    )
    predicted = (
        f"On an idle machine, p99 latency is at most {TIMES_PROMISED:g} times its value before the"
        " partition."
    )
    expect = (check_clients_are_served, check_hints_drain, measure_requests_by_phase)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        plan = TrialPlan(
            name="storm",
            title="a partition heals under load",
            modes=(SLOPPY,),
            sides=SIDES,
            cut=CutKind.DROP.value,
            expected_s=CUT_S + STORM_S + 17,
        )
        return (plan,)

    async def run_trial(self, stage: TrialContext) -> None:
        registers = Registers(SLOPPY, keys=600, read_fraction=0.4)
        async with stage.run_load(ClientTraffic(workload=registers, rate_hz=RATE_HZ)):
            await stage.run_for(4, f"running without faults at {RATE_HZ} requests per second")
            async with stage.inject(split_in_halves(CutKind.DROP)):
                await stage.wait_until_noticed()
                await stage.run_for(CUT_S, "writing on both sides and storing hints")
            await stage.run_for(STORM_S + 0.5, "partition healed; repairing replicas")
            await wait_until(
                lambda: is_gauge_zero(stage, "hints_held"), within_s=DRAINED_S_MAX - STORM_S
            )
            await stage.run_for(1.5, "delivering hints under load")
