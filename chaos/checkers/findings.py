"""What is concluded from a recording: verdicts, figures, and what to draw.

All of it follows from the recording alone, so a report can be made again from a run's files.
"""

import enum
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from chaos.checkers.recordings.recording import Operation

SPOILED_MAX = 2
"""Requests of one mode, side and action that may fail against the prediction."""


class Verdict(enum.StrEnum):
    """The result of a rule or of a run."""

    PASS = "pass"
    FAIL = "fail"
    INVALID = "invalid"
    """Faults or load were not as planned, so nothing may be concluded."""


def overall(verdicts: Iterable[Verdict]) -> Verdict:
    """FAIL if anything did, else INVALID if anything is, else PASS."""
    found = set(verdicts)
    return next((v for v in (Verdict.FAIL, Verdict.INVALID) if v in found), Verdict.PASS)


class Breach(msgspec.Struct, frozen=True, omit_defaults=True):
    """One case in which a rule is broken. The report adds the key's history and the faults.

    Attributes:
        said: what is wrong, as a whole clause.
        operations: indexes of the requests that show it.
        place: bucket and key; those of the last request if not given.
        node: where it was found, if not in an answer.
        read: the read that shows it, given whole because `Trial.last_reads` are numbered apart.
        at_s: when it was found, if by no request of the history and before the end.
    """

    said: str
    operations: tuple[int, ...] = ()
    place: tuple[str, str] | None = None
    node: str = ""
    read: Operation | None = None
    at_s: float | None = None


class RuleOutcome(msgspec.Struct, frozen=True, kw_only=True, rename={"trial": "take"}):
    """The result of one rule in one trial.

    Attributes:
        rule: its name, e.g. `no acknowledged write is lost`.
        said: what was found, with numbers, in one sentence.
        trial: its name; "" for the run as a whole.
        evidence: indexes of a few operations that show it.
        is_safety: a breach counts even if faults or load were not as planned.
    """

    rule: str
    verdict: Verdict
    said: str
    trial: str = ""
    evidence: tuple[int, ...] = ()
    is_safety: bool = False
    breaches: tuple[Breach, ...] = ()


def deciding(rules: Iterable[RuleOutcome]) -> list[RuleOutcome]:
    """The outcomes that decide a run, safety rules first; none for a PASS.

    A busy machine or a broken lab spoils predictions and latencies. So in a trial with an INVALID
    outcome, only a safety rule can FAIL.
    """
    outcomes = sorted(rules, key=lambda one: not one.is_safety)
    invalid = [one for one in outcomes if one.verdict is Verdict.INVALID]
    spoiled = {one.trial for one in invalid}
    fails = [
        one
        for one in outcomes
        if one.verdict is Verdict.FAIL
        and (one.is_safety or not (spoiled if one.trial == "" else one.trial in spoiled))
    ]
    return fails or invalid


def verdict_on(rules: Iterable[RuleOutcome]) -> Verdict:
    """What all rules of a run say together."""
    return overall(one.verdict for one in deciding(rules))


class Measurement(msgspec.Struct, frozen=True, rename={"trial": "take"}):
    """A measured number, beside its prediction if there is one.

    Attributes:
        unit: `%`, `ms`, `s`, ...; shown after the number.
        tolerance: the largest allowed difference; None if the prediction is not checked.
    """

    label: str
    measured: float | None
    unit: str = ""
    predicted: float | None = None
    tolerance: float | None = None
    trial: str = ""

    @property
    def holds(self) -> bool:
        if self.tolerance is None or self.predicted is None:
            return True
        return self.measured is not None and abs(self.measured - self.predicted) <= self.tolerance


class Availability(msgspec.Struct, frozen=True, kw_only=True, rename={"trial": "take"}):
    """The percentage of requests that were answered in one mode, on one side, during a fault.

    Attributes:
        action: `read` or `write`.
        measured: once the nodes had detected the fault.
        measured_before: until they had; None if nothing was sent then.
        predicted: from the ring, for the keys that were requested.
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

    @property
    def holds(self) -> bool:
        """Whether it is as predicted. A busy machine may fail a request or two more."""
        if self.predicted is None:
            return True
        missing = max(self.tolerance, 100 * SPOILED_MAX / self.requests)
        return -missing <= self.measured - self.predicted <= self.tolerance


class StalenessPoint(msgspec.Struct, frozen=True, kw_only=True):
    """The percentage of `reads` that showed a write `after_ms` after its acknowledgement."""

    after_ms: float
    measured: float
    predicted: float
    reads: int


class StalenessCurve(msgspec.Struct, frozen=True, kw_only=True):
    """One mode's points."""

    mode: str
    points: tuple[StalenessPoint, ...]


class Lanes(msgspec.Struct, frozen=True, kw_only=True, rename={"trial": "take"}):
    """Requests to draw as bars, with a lane for each client.

    Attributes:
        said: how to read it, step by step.
        operations: indexes into the trial's history.
        highlight: those that prove the point.
    """

    trial: str
    title: str
    said: str
    operations: tuple[int, ...]
    highlight: tuple[int, ...] = ()


Interval = tuple[float, float]
"""The bounds of a confidence interval, in percent."""


class CapDot(msgspec.Struct, frozen=True, kw_only=True):
    """The measured costs of one quorum mode under one fault: a dot in the chart "CAP map".

    Attributes:
        fault: the fault's name; "none" for the trial without a fault.
        unavailable: percent of requests without an answer; None if the mode was only run with set
            additions, which measure lost writes.
        stale: percent of reads that missed an acknowledged write; None when `unavailable` is.
        lost: percent of acknowledged writes that were lost.
        requests: the sample size of `unavailable`; these requests went to `keys` different keys.
        additions: the sample size of `lost`: the number of acknowledged set additions or
            increments.
        unavailable_interval: the confidence interval of `unavailable`. Each of the three intervals
            is None if the store guarantees 0 % and 0 % was measured.
    """

    mode: str
    fault: str
    unavailable: float | None
    stale: float | None
    lost: float
    requests: int = 0
    keys: int = 0
    additions: int = 0
    unavailable_interval: Interval | None = None
    stale_interval: Interval | None = None
    lost_interval: Interval | None = None


class JobCounts(msgspec.Struct, frozen=True, kw_only=True):
    """What became of the jobs of a queue.

    Attributes:
        pushed: jobs whose push was acknowledged.
        lost: those of them that no worker got.
        run_twice: jobs that several workers got.
        unknown_pops: pops with an unknown outcome. Each may have taken a job.
        is_drained: the last pop found the queue empty.
    """

    pushed: int
    lost: int
    run_twice: int
    unknown_pops: int
    is_drained: bool


class Cost(msgspec.Struct, frozen=True, kw_only=True):
    """What one fault cost the clients of one store.

    Attributes:
        near_outage_s: the longest time without an acknowledged write, beside the primary.
        far_outage_s: the same for the other clients.
        lost: of the acknowledged `writes`, those that are gone in the end.
        stale: of the answered `reads`, those that missed an acknowledged write.
        locks_shared: of the `locks` that were taken, those that several clients got.
        set_ms: the median latency of a write before the fault.
        jobs: None if the store has no lists.
        setup: what the name of the store stands for.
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
    set_ms: float
    jobs: JobCounts | None = None
    setup: str = ""


class Table(msgspec.Struct, frozen=True, kw_only=True):
    """Any other numbers, with a sentence that says what they teach."""

    title: str
    said: str
    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]

    @classmethod
    def of(cls, title: str, said: str, rows: Iterable[Mapping[str, object]]) -> "Table":
        """From rows that have their cells by the name of the column."""
        listed = list(rows)
        cells = tuple(tuple(map(str, row.values())) for row in listed)
        return cls(title=title, said=said, columns=tuple(listed[0] if listed else ()), rows=cells)


class Findings(msgspec.Struct, frozen=True, kw_only=True):
    """What an experiment concludes from a recording; `observed` sums it up in words."""

    observed: str = ""
    rules: tuple[RuleOutcome, ...] = ()
    figures: tuple[Measurement, ...] = ()
    availability: tuple[Availability, ...] = ()
    staleness: tuple[StalenessCurve, ...] = ()
    lanes: tuple[Lanes, ...] = ()
    cap: tuple[CapDot, ...] = ()
    costs: tuple[Cost, ...] = ()
    tables: tuple[Table, ...] = ()


def joined(found: Sequence[Findings]) -> Findings:
    """Several findings as one, in their order."""
    lists = [name for name in Findings.__struct_fields__ if name != "observed"]
    return Findings(
        observed=" ".join(one.observed for one in found if one.observed),
        **{name: tuple(each for one in found for each in getattr(one, name)) for name in lists},
    )


class Judgement(msgspec.Struct, frozen=True, kw_only=True, rename={"trials": "takes"}):
    """All that a report says of a run. The texts are those of the `Experiment`."""

    experiment: str
    title: str
    hypothesis: str
    faults: str
    must_hold: str
    predicted: str
    verdict: Verdict
    findings: Findings
    seed: int
    command: str
    started_at: str
    versions: Mapping[str, str]
    trials: tuple[str, ...]
    simulated: bool = False
