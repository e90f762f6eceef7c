"""What was concluded from a recording: verdicts, figures, and what to draw.

Made by `experiments` with the help of `checkers` and `predictions`, shown by `report`. All of it is
computed from the recording alone, so a report can be made again from the files of a run.
"""

import enum
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from chaos.model.recording import Operation

SPOILED_MAX = 2
"""Requests of each share that may go unanswered against the prediction."""


class Verdict(enum.StrEnum):
    """What may be said of the store."""

    PASS = "pass"
    FAIL = "fail"
    INVALID = "invalid"
    """The lab did not do what it meant to, so nothing may be concluded."""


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
    """

    said: str
    operations: tuple[int, ...] = ()
    place: tuple[str, str] | None = None
    node: str = ""
    read: Operation | None = None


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


class Figure(msgspec.Struct, frozen=True, kw_only=True, rename={"trial": "take"}):
    """A number that was measured, beside what was predicted.

    Attributes:
        label: what it is.
        unit: `%`, `ms`, `s`, `keys`, ...; shown after the number.
        predicted: None if nothing was.
        tolerance: how far apart they may be for the rule that holds them together; None if no rule
            does.
    """

    label: str
    measured: float | None
    unit: str = ""
    predicted: float | None = None
    tolerance: float | None = None
    trial: str = ""

    @property
    def holds(self) -> bool:
        """Whether it is as near to the prediction as it must be."""
        if self.tolerance is None or self.predicted is None:
            return True
        return self.measured is not None and abs(self.measured - self.predicted) <= self.tolerance


class Availability(msgspec.Struct, frozen=True, kw_only=True, rename={"trial": "take"}):
    """What share of requests was answered, in one mode, on one side, while a fault lasted.

    Attributes:
        action: `read`, `write`.
        measured: percent of requests, once the nodes knew of the fault.
        measured_before: percent, from the fault until they knew; None if there was no such time.
        predicted: percent, from the ring, for the keys asked for; None if there is no prediction.
        requests: how many were counted.
        tolerance: points that the two may be apart.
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
        """Whether it is as predicted.

        A busy machine may keep a request or two from an answer. It answers none that cannot be.
        """
        if self.predicted is None:
            return True
        missing = max(self.tolerance, 100 * SPOILED_MAX / self.requests)
        return -missing <= self.measured - self.predicted <= self.tolerance


class StalenessPoint(msgspec.Struct, frozen=True, kw_only=True):
    """How often a read, so long after the acknowledgement, showed the write.

    Attributes:
        after_ms: from the acknowledgement to the read.
        measured: percent consistent.
        predicted: percent consistent, by the model.
        reads: how many were counted.
    """

    after_ms: float
    measured: float
    predicted: float
    reads: int


class StalenessCurve(msgspec.Struct, frozen=True, kw_only=True):
    """One mode's points."""

    mode: str
    points: tuple[StalenessPoint, ...]


class Lanes(msgspec.Struct, frozen=True, kw_only=True, rename={"trial": "take"}):
    """Operations around something worth seeing, to be drawn as a bar each, a lane per client.

    Attributes:
        title: what one sees.
        said: how to read it, step by step.
        operations: indexes into the trial's history.
        highlight: those that prove it.
    """

    trial: str
    title: str
    said: str
    operations: tuple[int, ...]
    highlight: tuple[int, ...] = ()


class CapDot(msgspec.Struct, frozen=True, kw_only=True):
    """One mode under one fault, on the CAP map.

    Attributes:
        fault: its name; "none" for the quiet cluster, from where the arrow begins.
        unavailable: percent of requests without an answer.
        stale: percent of reads that missed an acknowledged write.
        lost: percent of acknowledged writes that were lost.
    """

    mode: str
    fault: str
    unavailable: float
    stale: float
    lost: float
    requests: int = 0


class Table(msgspec.Struct, frozen=True, kw_only=True):
    """Any other numbers, with a sentence that says what they teach."""

    title: str
    said: str
    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]


class Findings(msgspec.Struct, frozen=True, kw_only=True):
    """What an experiment concludes from a recording, before it is put together.

    Attributes:
        observed: what happened, in one sentence with its numbers.
    """

    observed: str = ""
    rules: tuple[RuleOutcome, ...] = ()
    figures: tuple[Figure, ...] = ()
    availability: tuple[Availability, ...] = ()
    staleness: tuple[StalenessCurve, ...] = ()
    lanes: tuple[Lanes, ...] = ()
    cap: tuple[CapDot, ...] = ()
    tables: tuple[Table, ...] = ()


def joined(found: Sequence[Findings]) -> Findings:
    """Several findings as one, in their order."""
    lists = [name for name in Findings.__struct_fields__ if name != "observed"]
    return Findings(
        observed=" ".join(one.observed for one in found if one.observed),
        **{name: tuple(each for one in found for each in getattr(one, name)) for name in lists},
    )


class Judgement(msgspec.Struct, frozen=True, kw_only=True, rename={"trials": "takes"}):
    """All that a report says of a run.

    Attributes:
        experiment: its name; `title`, `hypothesis`, `faults`, `must_hold` and `predicted` are its
            own words.
        versions: see `recording.Run`.
    """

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
