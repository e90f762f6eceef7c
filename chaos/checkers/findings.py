"""The results derived from a recording: measurements, tables and chart data.

All results follow from the recording alone, so a report can be regenerated from a run's files. The
name of a number ends in its unit (`outcomes.Numbers`), and `report/` turns these names into labels
and sentences.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, get_args

import msgspec

from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.checkers.recordings.recording import RecoveryOutcome

_JSON_NAMES = {"trial": "take", "trials": "takes", "description": "said", "measurements": "figures"}

EXTRA_FAILURES_MAX = 2
"""How many more requests than predicted may fail, for each mode, side of a split and action."""


class Unknown(msgspec.Struct, frozen=True, tag="unknown", tag_field="kind"):
    """Takes the place of a result that the lab failed to observe. `reason` follows "because"."""

    reason: str

    def __str__(self) -> str:
        return "not known"


class Measurement(msgspec.Struct, frozen=True, rename=_JSON_NAMES):
    """A measured number, with its prediction if there is one.

    Attributes:
        tolerance: the largest allowed difference; None if the prediction is not checked.
        group: distinguishes a trial's measurements of the same name, e.g. by their quorum mode.
    """

    name: str
    measured: float | None
    predicted: float | None = None
    tolerance: float | None = None
    trial: str = ""
    group: str = ""

    @property
    def verdict(self) -> LabVerdict:
        """Whether it matches its prediction: INVALID if it was not measured."""
        if self.tolerance is None or self.predicted is None:
            return LabVerdict.PASS
        if self.measured is None:
            return LabVerdict.INVALID
        is_close = abs(self.measured - self.predicted) <= self.tolerance
        return LabVerdict.PASS if is_close else LabVerdict.FAIL

    @property
    def is_as_predicted(self) -> bool:
        return self.verdict is LabVerdict.PASS


class Availability(msgspec.Struct, frozen=True, kw_only=True, rename=_JSON_NAMES):
    """The percentage of requests served during a fault, for one mode and side of the partition.

    Attributes:
        action: `read` or `write`.
        measured: the percentage after the nodes had detected the fault.
        measured_before: the percentage before they had detected it; None if nothing was sent then.
        measured_whole_fault: the percentage over both periods together.
        requests: the sample size of `measured`.
        requests_whole_fault: the sample size of `measured_whole_fault`.
        predicted: the prediction for `measured`, from the placement of the requested keys.
        tolerance: the largest allowed difference, in percentage points.
    """

    trial: str
    mode: str
    side: str
    action: str
    measured: float
    requests: int
    measured_before: float | None = None
    predicted: float | None = None
    tolerance: float = 3.0
    measured_whole_fault: float | None = None
    requests_whole_fault: int = 0

    @property
    def count(self) -> "Proportion":
        """The counts behind `measured`."""
        return Proportion(round(self.measured * self.requests / 100), self.requests)

    @property
    def headline_count(self) -> "Proportion":
        """The counts behind `headline_percent`."""
        requests = self.requests_whole_fault
        if not requests:
            return self.count
        return Proportion(round(self.headline_percent * requests / 100), requests)

    @property
    def headline_percent(self) -> float:
        """The percentage over the whole fault, or after detection if only that was measured."""
        return self.measured if self.measured_whole_fault is None else self.measured_whole_fault

    @property
    def is_as_predicted(self) -> bool:
        """Whether the measured percentage is within the tolerance of the predicted one.

        Up to `EXTRA_FAILURES_MAX` additional failures always pass: a busy machine may cause them.
        """
        if self.predicted is None:
            return True
        missing = max(self.tolerance, 100 * EXTRA_FAILURES_MAX / self.requests)
        return -missing <= self.measured - self.predicted <= self.tolerance

    @property
    def verdict(self) -> LabVerdict:
        return LabVerdict.PASS if self.is_as_predicted else LabVerdict.FAIL


class StalenessPoint(msgspec.Struct, frozen=True, kw_only=True):
    """The percentage of `reads` that showed a write `after_ms` after its acknowledgement."""

    after_ms: float
    measured: float
    predicted: float
    reads: int

    @property
    def error(self) -> float:
        """The distance from the prediction, in percentage points."""
        return abs(self.measured - self.predicted)


class StalenessCurve(msgspec.Struct, frozen=True, kw_only=True):
    """How often reads in one quorum mode showed a write, by the time since its acknowledgement."""

    mode: str
    points: tuple[StalenessPoint, ...]


class RequestDiagram(msgspec.Struct, frozen=True, kw_only=True, rename=_JSON_NAMES):
    """Requests to draw as bars, with a lane for each client.

    Attributes:
        description: a step-by-step explanation of the diagram.
        operations: indexes into the trial's history.
        highlight: the indexes of the operations that prove the point.
    """

    trial: str
    title: str
    description: str
    operations: tuple[int, ...]
    highlight: tuple[int, ...] = ()


class LatencyTarget(msgspec.Struct, frozen=True, kw_only=True, rename=_JSON_NAMES):
    """A latency limit against which to chart a trial's requests."""

    trial: str
    limit_ms: float


class HealingCurve(msgspec.Struct, frozen=True, kw_only=True):
    """A trial's stale reads and pending hints. Times count from the end of its partition.

    Attributes:
        fresh_from_s: when the guarantee of fresh reads begins.
        until_s: when the last read was sent.
        stale_at_s: when each stale read was sent.
        pending_hints: the time of each sample, and the hints on all nodes.
    """

    title: str
    fault_from_s: float
    fresh_from_s: float
    until_s: float
    stale_at_s: tuple[float, ...]
    pending_hints: tuple[tuple[float, float], ...]


Interval = tuple[float, float]
"""The bounds of a confidence interval, in percent."""


class RecoveryTime(msgspec.Struct, frozen=True, tag="measured", tag_field="kind"):
    """The slowest recovery of some buckets.

    Attributes:
        seconds: from the end of the fault until the replicas had converged. If they were not seen
            to converge, this is when one was last seen to be behind, and so a lower bound.
        is_upper_bound: the lab read the replicas too slowly to time their convergence precisely.
    """

    seconds: float
    outcome: RecoveryOutcome
    is_upper_bound: bool = False

    @property
    def has_converged(self) -> bool:
        """Whether `seconds` is the time to converge, and not a lower bound."""
        return self.outcome is RecoveryOutcome.CONVERGED

    def __str__(self) -> str:
        """The text of a table cell: `0.8 s`, `under 1.5 s`, `over 2.0 s` or `not in 30.0 s`."""
        prefixes = {
            RecoveryOutcome.CONVERGED: "under " if self.is_upper_bound else "",
            RecoveryOutcome.INTERRUPTED: "over ",
            RecoveryOutcome.NOT_CONVERGED: "not in ",
        }
        return f"{prefixes[self.outcome]}{self.seconds:.1f} s"


def slowest_recovery(
    times: Iterable[RecoveryTime | Unknown | None],
) -> RecoveryTime | Unknown | None:
    """The longest of several times: a failure to converge, or else any time that is not known."""

    def slowness(time: RecoveryTime | Unknown) -> tuple[int, float]:
        if isinstance(time, Unknown):
            return 1, 0.0
        return (2 if time.outcome is RecoveryOutcome.NOT_CONVERGED else 0), time.seconds

    return max(filter(None, times), key=slowness, default=None)


class CapMapPoint(msgspec.Struct, frozen=True, kw_only=True):
    """The measured costs of one quorum mode under one fault: a dot in the chart "CAP map".

    Attributes:
        fault: the fault's name; "none" for the trial without a fault.
        unavailable: the percentage of failed requests; None if the mode was only run with set
            additions, which measure lost writes.
        stale: the percentage of reads that missed an acknowledged write; None if none succeeded.
        lost: the percentage of acknowledged writes that were lost; None if none was acknowledged.
        requests: the sample size of `unavailable`; these requests went to `keys` different keys.
        additions: the sample size of `lost`: the number of acknowledged set additions or
            increments.
        unavailable_interval: the confidence interval of `unavailable`. Each of the three intervals
            is None if the store guarantees 0% and 0% was measured.
        conflicts: the percentage of reads that returned siblings; None if nothing was read.
        siblings_max: as in `ClientImpact`, and likewise `convergence`, over all trials.
    """

    mode: str
    fault: str
    unavailable: float | None
    stale: float | None
    lost: float | None
    requests: int = 0
    keys: int = 0
    additions: int = 0
    unavailable_interval: Interval | None = None
    stale_interval: Interval | None = None
    lost_interval: Interval | None = None
    conflicts: float | None = None
    siblings_max: int | None = None
    convergence: RecoveryTime | Unknown | None = None


class JobCounts(msgspec.Struct, frozen=True, kw_only=True):
    """The outcomes of a queue's jobs.

    Attributes:
        pushed: the number of jobs whose push was acknowledged.
        lost: the number of those jobs that no worker received.
        run_twice: the number of jobs that several workers received.
        unknown_pops: pops with an unknown outcome. Each may have taken a job.
        is_drained: the last pop found the queue empty.
    """

    pushed: int
    lost: int
    run_twice: int
    unknown_pops: int
    is_drained: bool


class FaultCost(msgspec.Struct, frozen=True, kw_only=True):
    """What one fault cost the clients of one store.

    Attributes:
        near_outage_s: the longest time without an acknowledged write, for the clients that are on
            the primary's side of a cut.
        far_outage_s: the same for the other clients.
        lost: how many of the acknowledged `writes` are missing at the end.
        stale: how many of the successful `reads` missed an acknowledged write.
        locks_shared: how many of the acquired `locks` were granted to several clients.
        set_ms: the median latency of a write before the fault; None if none succeeded.
        jobs: None if the store has no lists.
        setup: a description of how the store is deployed and configured.
    """

    store: str
    fault: str
    near_outage_s: float
    far_outage_s: float
    lost: int
    writes: int
    stale: int
    reads: int
    locks_shared: int
    locks: int
    set_ms: float | None
    jobs: JobCounts | None = None
    setup: str = ""


class Proportion(msgspec.Struct, frozen=True):
    """How many of the `checked` requests were `affected`."""

    affected: int
    checked: int

    @property
    def fraction(self) -> float:
        """The affected share, from 0 to 1; 0 if nothing was checked."""
        return self.affected / self.checked if self.checked else 0.0


def sum_proportions(parts: Iterable[Proportion]) -> Proportion:
    """Combine the counts of disjoint groups of requests."""
    total = Proportion(0, 0)
    for part in parts:
        total = Proportion(total.affected + part.affected, total.checked + part.checked)
    return total


class PeriodImpact(msgspec.Struct, frozen=True):
    """The failed requests, stale reads and lost writes of one period."""

    failed: Proportion
    stale: Proportion
    lost: Proportion
    duration_s: float = 0.0


class ClientImpact(msgspec.Struct, frozen=True, rename=_JSON_NAMES):
    """The results for the clients of one mode and side.

    Attributes:
        during: the `whole_fault_window`, or the whole trial if it had no fault. Its lost writes
            include all that were sent before `after`, because a fault can lose an earlier write.
        after: from the end of the last fault until the end of the load; None without a fault.
        transition: the other requests that overlapped the start or end of the fault.
        conflicts: the successful reads that returned siblings, from the start of the fault.
        siblings_max: the most values that a key of this mode had at once, on any side; None if no
            key was observed.
        convergence: how long this mode's replicas took to converge; None if no recovery was due.
    """

    trial: str
    mode: str
    side: str
    during: PeriodImpact
    after: PeriodImpact | None
    transition: PeriodImpact | None = None
    conflicts: Proportion = Proportion(0, 0)
    siblings_max: int | None = None
    convergence: RecoveryTime | Unknown | None = None

    @property
    def lost(self) -> Proportion:
        """The lost writes of the whole trial."""
        return sum_proportions(period.lost for period in (self.during, self.after) if period)


class Latency(msgspec.Struct, frozen=True):
    """The latency of `requests` successful requests. Percentiles are by nearest rank."""

    median_ms: float
    p99_ms: float
    requests: int


class ModeLatency(msgspec.Struct, frozen=True):
    """One mode's latency on all sides, without and during a fault; None if nothing succeeded.

    Attributes:
        fault: the title of the trials that were measured.
    """

    fault: str
    mode: str
    reads: Latency | None
    reads_during_fault: Latency | None
    writes: Latency | None
    writes_during_fault: Latency | None

    @property
    def latencies(self) -> tuple[Latency | None, ...]:
        """The four results, in the order of the table's columns."""
        return self.reads, self.reads_during_fault, self.writes, self.writes_during_fault


class ReportTable(msgspec.Struct, frozen=True, rename=_JSON_NAMES):
    """A table for the report, with a `description` of what its numbers show.

    Attributes:
        records: each row's values, by column name.
        pair_template: the format string for a cell that is a pair of numbers.
    """

    title: str
    description: str
    records: Sequence[Mapping[str, object]]
    pair_template: str = "{} / {}"


class Observation(msgspec.Struct, frozen=True):
    """Named values, and the sentence template that `report/sentences.py` fills with them.

    A sentence that needs a value that is `Unknown` or None is replaced by one that says so.
    With `is_detail`, the terminal omits the sentence by default, because its final table covers it.
    """

    template: str
    values: Mapping[str, object] = {}
    is_detail: bool = False


class Findings(msgspec.Struct, frozen=True, kw_only=True, rename=_JSON_NAMES):
    """What an experiment concludes from a recording. `observations` summarise it in words.

    Reports show the CAP map in `cap_whole_fault`. `cap` omits requests sent before detection.
    `impact_map` is the same chart for the counts in `impact`, with writes in place of additions.
    In a `RunJudgement`, the rules that had nothing to examine are in `skipped_rules`, not `rules`.
    """

    observations: tuple[Observation, ...] = ()
    rules: tuple[RuleOutcome, ...] = ()
    measurements: tuple[Measurement, ...] = ()
    availability: tuple[Availability, ...] = ()
    staleness: tuple[StalenessCurve, ...] = ()
    lanes: tuple[RequestDiagram, ...] = ()
    cap: tuple[CapMapPoint, ...] = ()
    costs: tuple[FaultCost, ...] = ()
    tables: tuple[ReportTable, ...] = ()
    cap_whole_fault: tuple[CapMapPoint, ...] = ()
    latency_targets: tuple[LatencyTarget, ...] = ()
    skipped_rules: tuple[RuleOutcome, ...] = ()
    impact: tuple[ClientImpact, ...] = ()
    healing: tuple[HealingCurve, ...] = ()
    impact_map: tuple[CapMapPoint, ...] = ()
    latency: tuple[ModeLatency, ...] = ()

    @property
    def checked_predictions(self) -> list[Measurement | Availability]:
        """The measured numbers that are checked against a prediction."""
        both: list[Measurement | Availability] = [*self.measurements, *self.availability]
        return [
            comparison
            for comparison in both
            if comparison.predicted is not None and comparison.tolerance is not None
        ]


_FIELDS = {
    get_args(field.type)[0]: field.name for field in reversed(msgspec.structs.fields(Findings))
}
"""The first field of `Findings` that holds each type of finding."""

Finding = msgspec.Struct
"""One result, such as a `Measurement`, `ReportTable` or `RuleOutcome`, or a whole `Findings`."""


def collect_findings(found: Iterable[Finding], trial: str = "") -> Findings:
    """Group findings by type into one `Findings`. Measurements without a trial get `trial`.

    An observation's template can also use the measurements before it that have no `group`.
    """
    fields: dict[str, Any] = dict.fromkeys(Findings.__struct_fields__, ())
    measured: dict[str, object] = {}
    for finding in found:
        if isinstance(finding, Findings):
            fields = {name: (*items, *getattr(finding, name)) for name, items in fields.items()}
            continue
        if isinstance(finding, Measurement):
            measured |= {} if finding.group else {finding.name: finding.measured}
            finding = msgspec.structs.replace(finding, trial=finding.trial or trial)
        if isinstance(finding, Observation):
            finding = Observation(
                finding.template, {**measured, **finding.values}, finding.is_detail
            )
        fields[_FIELDS[type(finding)]] += (finding,)
    return Findings(**fields)


def make_measurements(group: str = "", /, **numbers: float | None) -> list[Measurement]:
    """A `Measurement` without a prediction for each keyword argument."""
    return [Measurement(name, number, group=group) for name, number in numbers.items()]


def make_observation(template: str, /, **values: object) -> Observation:
    """An observation with these values."""
    return Observation(template, values)


class Anomalies(msgspec.Struct, frozen=True, kw_only=True):
    """The indexes of a trial's stale reads and lost writes; None if they do not apply."""

    stale: frozenset[int] | Unknown | None = None
    lost: frozenset[int] | None = None


class SummaryTable(msgspec.Struct, frozen=True, rename=_JSON_NAMES):
    """One trial's formatted results, and a sentence with the measured lengths of its `periods`."""

    trial: str
    periods: str
    rows: tuple[tuple[str, ...], ...]


class RunSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The conclusion and results that every form of the report shows, as plain text.

    The `columns` and the explanatory `notes` apply to all `tables`.
    """

    conclusion: str = ""
    columns: tuple[str, ...] = ()
    tables: tuple[SummaryTable, ...] = ()
    notes: tuple[str, ...] = ()


class RunJudgement(msgspec.Struct, frozen=True, kw_only=True, rename=_JSON_NAMES):
    """The content of a run's report: its verdict, its findings, and the `Experiment`'s texts.

    `headline_rules` names the rules that the terminal lists even if they held. With `is_brief`,
    it shows only the `summary` of a run that passed. The `caveat` follows the verdict, and says
    what the lab could not measure, why, and what to do.
    """

    experiment: str
    title: str
    hypothesis: str
    faults: str
    must_hold: str
    predicted: str
    verdict: LabVerdict
    findings: Findings
    seed: int
    command: str
    started_at: str
    versions: Mapping[str, str]
    trials: tuple[str, ...]
    simulated: bool = False
    headline_rules: tuple[str, ...] = ()
    summary: RunSummary = RunSummary()
    is_brief: bool = False
    caveat: str = ""
