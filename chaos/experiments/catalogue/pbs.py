"""E18: the staleness of reads can be predicted from the network's delays."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import cache
from math import sqrt
from typing import Final, NamedTuple

import numpy as np

from chaos.checkers import findings
from chaos.checkers.findings import Findings, ReportTable, StalenessCurve, StalenessPoint
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.predictions.staleness import VisibilityCurve, simulate_visibility
from chaos.checkers.recordings.modes import STRICT, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, Recording, Trial
from chaos.checkers.recordings.windows import fault_free_window, fault_window, requests_in
from chaos.checkers.rules.staleness import ReadStaleness, check_reads_for_staleness
from chaos.checkers.support.objects import placements_by_key
from chaos.checkers.support.percentage import Percentage
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.delays import MeasuredDelays
from chaos.experiments.trial.context import ClientTraffic, TrialContext
from chaos.experiments.trial.plan import NODES, ClientPlan, TrialPlan
from chaos.faults.fault import Fault
from chaos.faults.links import Link, Stream, all_links
from chaos.workloads.timed_reads import TimedReads, format_lag_note
from chaos.workloads.traced import TracedRequests

WRITER = "writer"
TRACER = "tracer"
READERS: Final = {f"after{lag_ms}": lag_ms / 1000 for lag_ms in (5, 10, 25, 50, 100, 150)}
"""The reading clients by name, each with the seconds that it waits after a write's ack."""

RATES_HZ: Final = {
    ConsistencyMode(r=1, w=1, sloppy=False): 11.0,
    ConsistencyMode(r=1, w=2, sloppy=False): 11.0,
    ConsistencyMode(r=2, w=1, sloppy=False): 11.0,
    STRICT: 3.0,
}
"""Writes per second in each mode; each is read six times. With R + W > N no read is stale, so
fewer writes are enough."""

TRACED: Final = ConsistencyMode(r=3, w=3, sloppy=False)
TRACED_HZ: Final = 16.0

KEYS: Final = 60
CALM_S: Final = 3.0
DELAYED_S: Final = 75.0

JITTER_MS: Final = 5

APART_MAX: Final = 2.0
ERROR_MAX: Final = 0.8
"""The largest standard error, in percentage points, of a measurement that is still checked."""

OUTSIDE_MS_MAX: Final = 8.0
"""The limit on the round trip between client and coordinator. The model assumes half for each way,
and the share of fresh reads rises half a percentage point per millisecond. A longer round trip, as
on a busy machine, therefore makes the prediction too imprecise.
"""

TRIALS: Final = 2_000
"""Simulated runs for each pair of a write path and a read path."""

STALENESS_MATCHES_PREDICTION: Final = Rule(
    "staleness matches the prediction from the link delays",
    "point",
    statement=f"staleness is within {APART_MAX:g} percentage points of the prediction"
    " from the link delays",
)


class CurvePoint(NamedTuple):
    """The share of fresh reads in one mode at one delay after the write, and its standard error."""

    mode: ConsistencyMode
    point: StalenessPoint
    standard_error: float


class StalenessPrediction(Experiment):
    """Staleness is predictable."""

    id = "E18"
    name = "pbs"
    hypothesis = (
        "When R + W is at most N, a read may miss the latest write. The probability of this at a"
        " given time after the acknowledgement can be derived from the delays between nodes"
        " (Probabilistically Bounded Staleness, VLDB 2012)."
    )
    faults = (
        "No links are cut. Each of the 20 links between nodes delays requests by its own amount,"
        " from 10 to 200 ms with 5 ms of jitter; replies are not delayed. Read repair,"
        " anti-entropy and hinted handoff are disabled, so a value reaches a replica only through"
        " the write itself. Hedging is also disabled."
    )
    must_hold = (
        "From 5 ms onward, the percentage of reads that see the write is within 2 points of the"
        " prediction. With R=2, W=2, no read is stale."
    )
    predicted = (
        "The prediction uses the WARS model with the delays measured by traced requests: a read"
        " sees the write if any responding replica had received the write when the read arrived."
    )

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return (
            TrialPlan(
                name="delayed",
                title="a different delay on every link",
                modes=(*RATES_HZ, TRACED),
                clients=tuple(
                    ClientPlan(name=name, side="roaming", nodes=NODES)
                    for name in (WRITER, TRACER, *READERS)
                ),
                node={
                    "read_repair": False,
                    "anti_entropy": False,
                    "hinted_handoff": False,
                    "replica_timeout_s": 1.0,
                    "hedge_delay_s": 0.0,  # the WARS model has no probes or repeated reads
                },
                expected_s=CALM_S + DELAYED_S + 14,
            ),
        )

    async def run_trial(self, stage: TrialContext) -> None:
        looks = [TimedReads(mode, readers=READERS, keys=KEYS) for mode in RATES_HZ]
        traced = TracedRequests(TRACED)
        await stage.prepare(*looks, traced)
        links = sorted(all_links(stage.plan.nodes))
        stage.rng.shuffle(links)
        trace = ClientTraffic(workload=traced, rate_hz=TRACED_HZ, clients=(TRACER,))
        async with stage.run_load(trace):
            await stage.run_for(CALM_S, "measuring link latency without delays")
        writes = [
            ClientTraffic(workload=workload, rate_hz=RATES_HZ[workload.mode], clients=(WRITER,))
            for workload in looks
        ]
        # End the load before removing the delays, or messages in flight would arrive early.
        async with (
            stage.inject(*_delays(links)),
            stage.run_load(trace, *writes),
        ):
            await stage.run_for(DELAYED_S, "writing, then reading 5 to 150 ms later")

    def conclude(self, recording: Recording) -> Findings:
        trial = recording.trials[0]
        delayed = requests_in(trial, fault_window(trial))
        delays = MeasuredDelays.from_requests(fault_free_window(trial).select(trial), delayed)
        points = _points(trial, delayed, delays)
        curves = [
            StalenessCurve(mode=mode.name, points=tuple(p.point for p in points if p.mode == mode))
            for mode in RATES_HZ
        ]
        outcome = _as_predicted(trial, points, delays)
        table = _of_links(trial, delays)
        return findings.collect_findings(
            [findings.make_observation("{staleness}"), outcome, *curves, table]
        )


def _delays(links: Sequence[Link]) -> list[Fault]:
    """A different delay for each link, 10 to 200 ms, so that messages arrive in many orders."""
    step_ms = 200 / len(links)
    return [
        Fault.on_stream(
            "delay", link, Stream.UPSTREAM, delay_ms=round(step_ms * number), jitter_ms=JITTER_MS
        )
        for number, link in enumerate(links, start=1)
    ]


def _points(trial: Trial, delayed: Iterable[Operation], delays: MeasuredDelays) -> list[CurvePoint]:
    looks = {op.index: op for op in delayed if op.note.startswith("lag_ms")}
    by_point: dict[tuple[str, str], list[ReadStaleness]] = defaultdict(list)
    for read_check in check_reads_for_staleness(trial.operations, trial.head.modes):
        look = looks.get(read_check.operation)
        if look is not None and read_check.newest_write is not None:
            by_point[look.mode, look.note].append(read_check)
    expected = _Expected(trial, delays)
    return [
        _point(
            mode,
            lag_s,
            seen,
            [expected.chance(looks[s.operation], s, mode) for s in seen],
        )
        for mode in RATES_HZ
        for lag_s in READERS.values()
        if (seen := by_point[mode.name, format_lag_note(lag_s)])
    ]


def _point(
    mode: ConsistencyMode, lag_s: float, seen: Sequence[ReadStaleness], chances: Sequence[float]
) -> CurvePoint:
    count = len(seen)
    return CurvePoint(
        mode=mode,
        point=StalenessPoint(
            after_ms=1000 * lag_s,
            measured=Percentage(sum(read_check.shows_newest for read_check in seen), count),
            predicted=100 * sum(chances) / count,
            reads=count,
        ),
        standard_error=100 * sqrt(sum(chance * (1 - chance) for chance in chances)) / count,
    )


class _Expected:
    """Predicts the chance that a read shows the last write, from their nodes and the primaries."""

    def __init__(self, trial: Trial, delays: MeasuredDelays) -> None:
        self._placements = placements_by_key(trial)
        self._nodes = {op.index: op.node for op in trial.operations if op.is_write}
        self._delays = delays
        self._rng = np.random.default_rng(0)
        self._visibility = cache(self._computed)

    def chance(self, look: Operation, read_check: ReadStaleness, mode: ConsistencyMode) -> float:
        assert read_check.newest_write is not None
        written_at = self._nodes[read_check.newest_write]
        primaries = self._placements[look.bucket_and_key].primaries
        curve = self._visibility(written_at, look.node, primaries, mode)
        return curve.consistent_read_chance(read_check.since_newest_s)

    def _computed(
        self, written_at: str, read_at: str, primaries: tuple[str, ...], mode: ConsistencyMode
    ) -> VisibilityCurve:
        return simulate_visibility(
            self._delays.write_delays(written_at, primaries, mode.w),
            self._delays.read_delays(read_at, primaries, mode.r),
            self._rng,
            trials=TRIALS,
        )


def _as_predicted(
    trial: Trial, points: Sequence[CurvePoint], delays: MeasuredDelays
) -> RuleOutcome:
    breaches = [
        Breach(
            f"{p.mode.name}, after {p.point.after_ms:g} ms: {p.point.measured:.1f}% of"
            f" {p.point.reads} reads saw the write, predicted {p.point.predicted:.1f}%"
        )
        for p in points
        if p.point.error > APART_MAX
    ]
    numbers = {"largest_error": max((p.point.error for p in points), default=0), "limit": APART_MAX}
    unknown = _doubts(trial, points, delays)
    return STALENESS_MATCHES_PREDICTION.judge(
        trial, len(points), numbers, breaches=breaches, unknown=unknown
    )


def _doubts(trial: Trial, points: Sequence[CurvePoint], delays: MeasuredDelays) -> list[str]:
    """Why measurement and prediction cannot be compared, if they cannot."""
    found = [] if points else ["no reads were made"]
    looked_at = [mode for mode in trial.head.modes if mode in RATES_HZ]
    if unseen := len(looked_at) * len(READERS) - len(points):
        found.append(f"{unseen} points have no reads")
    if unsure := [p for p in points if p.standard_error > ERROR_MAX]:
        found.append(f"{len(unsure)} of {len(points)} points have too few reads")
    if missing := delays.unmeasured_links(trial.head.nodes):
        found.append(f"{len(missing)} links have too few measurements: {' '.join(missing)}")
    outside_ms = 1000 * float(np.median(delays.to_client_s) + np.median(delays.from_client_s))
    if outside_ms > OUTSIDE_MS_MAX:
        found.append(
            f"requests took {outside_ms:.1f} ms between client and coordinator: the machine is too"
            " busy to measure such short delays"
        )
    return found


def _of_links(trial: Trial, delays: MeasuredDelays) -> ReportTable:
    nodes = trial.head.nodes

    def cell(a: str, b: str) -> int | None:
        samples = delays.read_arrival_s.get((a, b))
        return None if samples is None or a == b else round(1000 * float(np.median(samples)))

    return ReportTable(
        "Measured link delays",
        "Median time in milliseconds for a read to travel from the row's node to the column's"
        f" node, according to request traces. Replies took {1000 * delays.return_s:.1f} ms. The"
        " prediction uses these measurements rather than the configured delays.",
        [{"": a, **{b: cell(a, b) for b in nodes}} for a in nodes],
    )
