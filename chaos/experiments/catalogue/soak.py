"""E27: random load and faults, generated from a seed, for any duration."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from chaos.checkers.findings import Finding, Measurement, ReportTable, Unknown, make_observation
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.modes import SLOPPY_ONE
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.recordings.windows import TAIL_S
from chaos.checkers.rules.convergence import measure_convergence_s
from chaos.checkers.rules.coverage import HINT, REPAIR, SIBLINGS, UNMET
from chaos.checkers.rules.last_write_wins import find_lost_updates
from chaos.checkers.rules.staleness import (
    staleness_by_mode,
    summarize_staleness,
)
from chaos.checkers.support.blind_spots import number_if_known
from chaos.checkers.support.counters import KEYS_REPAIRED, READ_REPAIRS, counter_increase
from chaos.checkers.support.objects import group_by_key
from chaos.experiments.catalogue.soak_plan import ROUND_S, SPARE, draw_rounds
from chaos.experiments.experiment import Experiment, conclude_each_trial, conclude_from_all_trials
from chaos.experiments.measurements.availability import unanswered_breaches
from chaos.experiments.measurements.impact import check_reads
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.plan import NODES, LoadSpec, TrialPlan, clients_for_sides
from chaos.experiments.trial.run_plan import run_plan
from chaos.faults.fault import Fault
from chaos.faults.links import CutKind
from chaos.report.times import percent_answered
from chaos.workloads.write_once import WriteOnce
from dynamo.core.reports.wording import pluralize

CALM_S: Final = 3.0
AFTER_S: Final = 6.0
WELL_S: Final = 2.0
"""Requests must succeed again during this final period of the load."""

WELL_PERCENT: Final = 95.0
AVAILABLE_AFTER_HEALING: Final = Rule(
    "requests succeed again after all faults are healed",
    "request",
    needs_cases=True,
    statement=f"{WELL_PERCENT:g}% of requests succeed again after all faults are healed",
)

CREW: Final = clients_for_sides({"all": NODES})

_DATED: Final = 4
_DATED_KEYS: Final = 12  # for each wrong clock; that node is a primary of three in five

_FOUND: Final[Mapping[str, tuple[str, ...]]] = {
    "hints stored": ("hints_stored_total",),
    "hints delivered": ("hints_delivered_total",),
    "stand-ins asked": ("stand_ins_asked_total",),
    "read repairs": READ_REPAIRS,
    "keys mended by anti-entropy": KEYS_REPAIRED,
    "tombstones collected": ("tombstones_collected_total",),
    "replies too late": ("replies_late_total",),
}
"""Counters that should rise in a soak. If none does, the round tested little."""


def check_recovery(trial: Trial) -> RuleOutcome:
    """Check that requests succeed again a few seconds after the last fault."""
    quiet_s = trial.head.event_time_s("quiet") or 0.0
    since_s = max(quiet_s - WELL_S - TAIL_S, trial.head.event_time_s("healed") or 0.0)
    asked = [op for op in trial.operations if since_s <= op.intended_s < quiet_s - TAIL_S]
    numbers = {"answered_percent": percent_answered(asked), "needed_percent": WELL_PERCENT}
    return AVAILABLE_AFTER_HEALING.judge(
        trial, len(asked), numbers, breaches=unanswered_breaches(asked, WELL_PERCENT)
    )


@conclude_each_trial
def measure_round(trial: Trial) -> Iterator[Finding]:
    """Check that the cluster recovered, and measure the round's availability and stale reads."""
    yield check_recovery(trial)
    yield Measurement("requests_answered_percent", percent_answered(trial.operations))
    for mode, found in staleness_by_mode(check_reads(trial)).items():
        yield Measurement("stale_reads_percent", found.percent, group=mode)
    if (lost := find_lost_updates(trial)).acked:
        yield Measurement("dropped_by_last_write_wins_percent", lost.lost_percent)
    yield Measurement("replicas_equal_after_the_last_request_s", trial.head.converged_after_s)


@conclude_from_all_trials
def summarize_rounds(trials: Sequence[Trial]) -> Iterator[Finding]:
    """Summarise all rounds: their faults, the nodes' repair counters, and the clients' load."""
    kinds = Counter(fault.kind for trial in trials for fault in trial.head.faults)
    asked = [op for trial in trials for op in trial.operations]
    seen = [read for trial in trials for read in check_reads(trial)]
    yield make_observation(
        "The run injected {faults:fault} ({kinds}) in {rounds:round}. Overall, {answered_percent}"
        " of {requests:request} succeeded and {stale_percent} of {reads:read} were stale.",
        reads=len(seen),
        faults=kinds.total(),
        kinds=dict(kinds.most_common()),
        rounds=len(trials),
        answered_percent=percent_answered(asked),
        requests=len(asked),
        stale_percent=summarize_staleness(seen).percent,
    )
    if None in (took_s := [measure_convergence_s(trial) for trial in trials]):
        yield make_observation("Replicas did not converge in at least one round.")
    else:
        unknown = next((time for time in took_s if isinstance(time, Unknown)), None)
        known_s = (time for time in took_s if isinstance(time, int | float))
        yield make_observation(
            "Replicas converged within {time_to_converge_s} of the last request.",
            time_to_converge_s=unknown or max(known_s, default=None),
        )
    faults = [
        {"round": trial.head.title, "from_s": fault.began.until_s}
        | {"until_s": fault.ended.until_s if fault.ended else "the end"}
        | {"kind": fault.kind, "what": fault.description}
        for trial in trials
        for fault in sorted(trial.head.faults, key=lambda fault: fault.began.until_s)
    ]
    yield ReportTable("Injected faults", "Times are measured from the start of the round.", faults)
    yield ReportTable(
        "Recovery activity",
        "Counters reported by the nodes. If all are zero, the round exercised little of the store."
        " A cell is empty if a node did not respond.",
        [
            {
                "": name,
                **{t.head.title: number_if_known(counter_increase(t, counters)) for t in trials},
            }
            for name, counters in _FOUND.items()
        ],
    )
    loads = [
        {
            "round": trial.head.title,
            "workload": workload,
            "mode": mode,
            "keys": len(group_by_key(own)),
        }
        | {"requests": len(own), "answered_percent": percent_answered(own)}
        for trial in trials
        for workload, mode in sorted({(op.workload, op.mode) for op in trial.operations})
        if (own := [op for op in trial.operations if (op.workload, op.mode) == (workload, mode)])
    ]
    yield ReportTable(
        "Client load", "The load generated from the seed, over the whole round.", loads
    )


class Soak(Experiment):
    """Random faults and load, generated from a seed.

    Its trials are rounds, each with a cluster, modes and faults of its own.
    """

    id = "E27"
    name = "soak"
    footnote = "To verify a clock fault, the lab also writes keys selected from those of that node."
    hypothesis = (
        "The store's guarantees hold under any combination of faults, and it recovers"
        " automatically once they end."
    )
    faults = (
        "Generated from the seed: network partitions of every shape and kind; links that flap,"
        " lag, are throttled, truncate messages or reset; nodes that are killed, pause, join,"
        " leave or have skewed clocks; and disks that are full, wiped or rolled back."
    )
    must_hold = (
        "No acknowledged write is lost, no rejected write is visible, siblings are exact, no"
        " value is resurrected, and nothing crashes. Locks and leases have one holder, even in a"
        " merging database. Session token and TTL guarantees hold, and no query returns an"
        " expired value. Afterwards, all requests succeed again and replicas converge without"
        " reads."
    )
    meets = (SIBLINGS, HINT, REPAIR, UNMET)
    predicted = "None. The faults are random, so only the invariants are checked."
    expect = (measure_round, summarize_rounds)

    def __init__(self, duration_s: float = ROUND_S) -> None:
        """`duration_s` is the time with faults, over all rounds."""
        self._duration_s = duration_s

    @property
    def command(self) -> str:
        return f"dynamo chaos soak --duration-s {self._duration_s:g}"

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        ways = [CutKind(cut) for cut in cuts] or tuple(CutKind)
        rounds = draw_rounds(seed, self._duration_s, [client.name for client in CREW], ways)
        return tuple(
            TrialPlan(
                name=f"round-{number}",
                title=f"round {number}",
                modes=tuple(
                    dict.fromkeys(
                        [flow.mode for flow in drawn.load]
                        + ([SLOPPY_ONE] if drawn.clock_fault_count > 0 else [])
                    )
                ),
                nodes=(*NODES, SPARE) if drawn.change else NODES,
                change=drawn.change,
                clients=CREW,
                load=drawn.load,
                faults=drawn.faults,
                load_pauses_s=drawn.load_pauses_s,
                calm_s=CALM_S,
                after_s=AFTER_S,
                node=drawn.node,
                convergence_s_max=60.0,
            )
            for number, drawn in enumerate(rounds, start=1)
        )

    async def run_trial(self, stage: TrialContext) -> None:
        _announce(stage)
        clocks = sum(scheduled.fault.kind == "clock" for scheduled in stage.plan.faults)
        dated = WriteOnce(SLOPPY_ONE, keys=_DATED_KEYS * clocks, name="dated")
        await stage.prepare(dated)

        async def date(fault: Fault) -> None:
            if fault.kind == "clock":
                await _date(stage, fault.nodes[0], dated)

        await run_plan(stage, then=date)


def _announce(stage: TrialContext) -> None:
    """Show and record the randomly chosen load and settings."""
    plan = stage.plan
    settings = ", ".join(f"{name} = {value}" for name, value in plan.node.items())
    flows = {_named(flow): flow.rate_hz for flow in plan.load}
    for line in (*flows, settings, f"{pluralize(len(plan.faults), 'fault')} scheduled"):
        stage.say(f"generated: {line}")
    stage.figures |= flows


def _named(flow: LoadSpec) -> str:
    return f"{flow.make_workload().name} on {flow.options['keys']} keys, {flow.mode.name}, steps/s"


async def _date(stage: TrialContext, node: str, dated: WriteOnce) -> None:
    """Have a node write values that are never replaced, so that their timestamps stay.

    The timestamps later prove that the node's clock was wrong.
    """
    here = [
        key
        for bucket_type, bucket, key in dated.object_keys()
        if node in stage.placements[bucket_type, bucket, key].primaries
    ]
    client = stage.clients[CREW[0].name]
    await dated.write(client, node, here, _DATED)
