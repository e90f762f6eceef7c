"""E27: random load and faults, drawn from a seed, for any duration."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from chaos.checkers.findings import Findings, Measurement, RuleOutcome, Table
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import RecordedFault, Recording, Trial
from chaos.checkers.rules import staleness
from chaos.checkers.rules.coverage import HINT, REPAIR, SIBLINGS, UNMET
from chaos.checkers.rules.last_write_wins import lost_updates
from chaos.checkers.support.counters import MENDED, READ_REPAIRS, rise
from chaos.checkers.support.messages import Breach, counted, ruled, told
from chaos.experiments.catalogue.soak_plan import ROUND_S, SPARE, draw
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.availability import TAIL_S, percent_ok
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.plan import NODES, LoadSpec, TrialPlan, crew
from chaos.experiments.trial.run_plan import play
from chaos.faults.fault import Fault
from chaos.faults.links import CutKind
from chaos.workloads.write_once import Once

CALM_S: Final = 3.0
AFTER_S: Final = 6.0
WELL_S: Final = 2.0
"""In this last part of the load, requests must be answered again."""

WELL_PERCENT: Final = 95.0
RECOVERED: Final = "once all is healed, requests are answered again"

CREW: Final = crew({"all": NODES})

_ANYWHERE: Final = ConsistencyMode(r=1, w=1, sloppy=True)
_DATED: Final = 4
_DATED_KEYS: Final = 12  # for each wrong clock; three in five have the node for a primary

_FOUND: Final[Mapping[str, tuple[str, ...]]] = {
    "hints stored": ("hints_stored_total",),
    "hints delivered": ("hints_delivered_total",),
    "stand-ins asked": ("stand_ins_asked_total",),
    "read repairs": READ_REPAIRS,
    "keys mended by anti-entropy": MENDED,
    "tombstones collected": ("tombstones_collected_total",),
    "replies too late": ("replies_late_total",),
}
"""Counters that should rise in a soak. If none does, the round tested little."""


class Soak(Experiment):
    """Whatever a seed says.

    Its trials are rounds, each with a cluster, modes and faults of its own.
    """

    id = "E27"
    name = "soak"
    title = "Whatever a seed says"
    hypothesis = (
        "The store keeps its promises under any combination of faults, and recovers by itself once"
        " they have ended."
    )
    faults = (
        "Drawn from the seed: cuts of all shapes and kinds, links that flap, lag, throttle, tear"
        " or reset; nodes that are killed, paused, join, leave or have a wrong clock; disks that"
        " are full, lost or old."
    )
    must_hold = (
        "Nothing acknowledged is lost, nothing refused is seen, siblings are exact, nothing comes"
        " back or crashes. Locks and leases have one holder, also in a merging database. Tokens and"
        " TTLs keep their promises, and no query finds an expired value. In"
        " the end everything is answered again, and replicas converge without a read."
    )
    meets = (SIBLINGS, HINT, REPAIR, UNMET)
    predicted = "Nothing: the faults are random, so only the rules are checked."

    def __init__(self, duration_s: float = ROUND_S) -> None:
        """`duration_s` is the time with faults, over all rounds."""
        self._duration_s = duration_s

    @property
    def command(self) -> str:
        return f"dynamo chaos soak --duration-s {self._duration_s:g}"

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        ways = [CutKind(cut) for cut in cuts] or tuple(CutKind)
        rounds = draw(seed, self._duration_s, [client.name for client in CREW], ways)
        return tuple(
            TrialPlan(
                name=f"round-{number}",
                title=f"round {number}",
                modes=tuple(
                    dict.fromkeys(
                        [flow.mode for flow in drawn.load] + [_ANYWHERE] * (drawn.clocks > 0)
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

    async def perform(self, stage: TrialContext) -> None:
        _announce(stage)
        clocks = sum(each.fault.kind == "clock" for each in stage.plan.faults)
        dated = Once(_ANYWHERE, keys=_DATED_KEYS * clocks, name="dated")
        await stage.prepare(dated)

        async def date(fault: Fault) -> None:
            if fault.kind == "clock":
                await _date(stage, fault.nodes[0], dated)

        await play(stage, then=date)

    def conclude(self, recording: Recording) -> Findings:
        return Findings(
            observed=_in_words(recording.trials),
            rules=tuple(recovered(trial) for trial in recording.trials),
            figures=tuple(figure for trial in recording.trials for figure in _figures(trial)),
            tables=(
                _schedule(recording.trials),
                _set_going(recording.trials),
                _asked(recording.trials),
            ),
        )


def _announce(stage: TrialContext) -> None:
    """Show and record the load and settings that were drawn."""
    plan = stage.plan
    settings = ", ".join(f"{name} = {value}" for name, value in plan.node.items())
    flows = {_named(flow): flow.rate_hz for flow in plan.load}
    for line in (*flows, settings, f"{counted(len(plan.faults), 'fault')} to come"):
        stage.say(f"drawn: {line}")
    stage.figures |= flows


def _named(flow: LoadSpec) -> str:
    return f"{flow.make().name} on {flow.options['keys']} keys, {flow.mode.name}, steps/s"


async def _date(stage: TrialContext, node: str, dated: Once) -> None:
    """Have the node write values that are never replaced, so their timestamps show its clock."""
    here = [
        key
        for bucket_type, bucket, key in dated.objects()
        if node in stage.placements[bucket_type, bucket, key].primaries
    ]
    client = stage.clients[CREW[0].name]
    await dated.write(client, node, here, _DATED)


# ---- concluding


def recovered(trial: Trial) -> RuleOutcome:
    """Check that requests are answered again, some seconds after the last fault."""
    quiet_s = trial.head.mark_s("quiet") or 0.0
    since_s = max(quiet_s - WELL_S - TAIL_S, trial.head.mark_s("healed") or 0.0)
    asked = [op for op in trial.operations if since_s <= op.intended_s < quiet_s - TAIL_S]
    failed = [op for op in asked if not op.is_answered]
    answered = percent_ok(asked)
    is_well = answered is not None and answered >= WELL_PERCENT
    return ruled(
        RECOVERED,
        trial,
        kept=f"{answered or 0:.1f} % of {counted(len(asked), 'request')} were answered in the last"
        f" {WELL_S:g} s of the load; at least {WELL_PERCENT:g} % must be",
        broken=f"of {counted(len(asked), 'request')} were not answered",
        breaches=[]
        if is_well
        else [Breach(f"{told(op)}: {op.error or op.status}", (op.index,)) for op in failed],
        unknown=[] if asked else ["nothing was asked after the last fault"],
    )


def _in_words(trials: Sequence[Trial]) -> str:
    kinds = Counter(fault.kind for trial in trials for fault in trial.head.faults)
    listed = ", ".join(f"{kind} {count}" for kind, count in kinds.most_common())
    asked = [op for trial in trials for op in trial.operations]
    seen = [
        s for trial in trials for s in staleness.read_checks(trial.operations, trial.head.modes)
    ]
    slowest_s = [trial.head.converged_after_s for trial in trials]
    healed = (
        "in one round replicas were not seen equal again"
        if None in slowest_s
        else f"replicas were equal within {max(filter(None, slowest_s), default=0.0):.1f} s of the"
        " last request"
    )
    return (
        f"{counted(kinds.total(), 'fault')} ({listed}) in {counted(len(trials), 'round')}. In"
        f" the whole run, {percent_ok(asked) or 0:.1f} % of {counted(len(asked), 'request')} were"
        f" answered and {staleness.staleness(seen).percent:.1f} % of reads were stale; {healed}."
    )


def _figures(trial: Trial) -> list[Measurement]:
    lost = lost_updates(trial)
    of_clocks = [
        Measurement(
            label="dropped by last-write-wins", measured=lost.share, unit="%", trial=trial.name
        )
    ]
    return [
        Measurement(
            label="requests answered",
            measured=percent_ok(trial.operations),
            unit="%",
            trial=trial.name,
        ),
        *staleness.figures(trial),
        *(of_clocks if lost.acked else ()),
        Measurement(
            label="replicas equal, after the last request",
            measured=trial.head.converged_after_s,
            unit="s",
            trial=trial.name,
        ),
    ]


def _schedule(trials: Sequence[Trial]) -> Table:
    rows = (
        (trial.head.title, f"{fault.began.until_s:.1f}", _until(fault), fault.kind, fault.said)
        for trial in trials
        for fault in sorted(trial.head.faults, key=lambda fault: fault.began.until_s)
    )
    return Table(
        title="What was broken",
        said="The faults as they happened, in seconds since the round began.",
        columns=("round", "from", "until", "kind", "what"),
        rows=tuple(rows),
    )


def _until(fault: RecordedFault) -> str:
    return "the end" if fault.ended is None else f"{fault.ended.until_s:.1f}"


def _set_going(trials: Sequence[Trial]) -> Table:
    return Table(
        title="What the nodes did about it",
        said="Counted by the nodes. If all are zero, the round tested little.",
        columns=("", *(trial.head.title for trial in trials)),
        rows=tuple(
            (name, *(f"{rise(trial, counters):.0f}" for trial in trials))
            for name, counters in _FOUND.items()
        ),
    )


def _asked(trials: Sequence[Trial]) -> Table:
    """What clients did, by workload and mode."""
    rows = []
    for trial in trials:
        groups = Counter((op.workload, op.mode) for op in trial.operations)
        for (workload, mode), asked in sorted(groups.items()):
            own = [op for op in trial.operations if (op.workload, op.mode) == (workload, mode)]
            objects = len({op.place for op in own})
            answered = f"{percent_ok(own) or 0:.1f}"
            rows.append((trial.head.title, workload, mode, str(objects), str(asked), answered))
    return Table(
        title="What clients did",
        said="The load that the seed drew, over the whole round.",
        columns=("round", "workload", "mode", "keys", "requests", "answered, %"),
        rows=tuple(rows),
    )
