"""Rules (invariants), their outcomes, and the overall result of a run.

An outcome is only data. `report/sentences.py` puts it into words.
"""

import enum
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

import msgspec

from chaos.checkers.recordings.recording import Operation, Trial

EVIDENCE_MAX: Final = 8

Numbers = Mapping[str, float | None]
"""Numbers by name. A name ends in its unit, if any: `_s`, `_ms`, `_hz`, `_kb`, `_percent`."""


class LabVerdict(enum.StrEnum):
    """The result of a rule or of a run."""

    PASS = "pass"
    FAIL = "fail"
    INVALID = "invalid"
    """The faults or the load deviated from the plan, so no conclusion can be drawn."""

    SKIPPED = "skipped"
    """The rule had nothing to examine. This does not affect the result of a run."""


def worst_verdict(verdicts: Iterable[LabVerdict]) -> LabVerdict:
    """FAIL if any verdict is FAIL, else INVALID if any is INVALID, else PASS."""
    found = set(verdicts)
    return next((v for v in (LabVerdict.FAIL, LabVerdict.INVALID) if v in found), LabVerdict.PASS)


class Breach(msgspec.Struct, frozen=True, omit_defaults=True, rename={"description": "said"}):
    """One violation of a rule. The report adds the key's history and the faults.

    Attributes:
        description: what is wrong, as a complete clause.
        operations: indexes of the requests that show it.
        place: the bucket and key; by default those of the last request.
        node: the node on which it was found, if no response to a client reveals it.
        read: the read that reveals the violation. This is the operation rather than its index,
            because `Trial.last_reads` are numbered separately from the other operations.
        at_s: when it was found, if neither a recorded request nor the final state shows it.
        kind: distinguishes the ways in which one rule can be violated.
        cells: pairs of a column heading and a value, for showing the violation as a table row.
    """

    description: str
    operations: tuple[int, ...] = ()
    place: tuple[str, str] | None = None
    node: str = ""
    read: Operation | None = None
    at_s: float | None = None
    kind: str = ""
    cells: tuple[tuple[str, str], ...] = ()


class RuleOutcome(msgspec.Struct, frozen=True, kw_only=True, rename={"trial": "take"}):
    """The result of one rule in one trial.

    Attributes:
        rule: the rule's name, e.g. `no acknowledged write is lost`.
        statement: the wording that reports show; by default, the name.
        trial: the trial's name; "" for the run as a whole.
        checked: how many cases were checked; `subject` is their noun, such as `read`.
        breaches: the violations, clearest first. A rule that compares one of its `numbers` with a
            limit can fail without any.
        unknown: why something could not be checked.
        remark: further information, in words.
        evidence: indexes of a few operations that show it.
        is_safety: a violation counts even if the faults or the load deviated from the plan.
    """

    rule: str
    statement: str = ""
    verdict: LabVerdict
    trial: str = ""
    checked: int = 0
    subject: str = ""
    breaches: tuple[Breach, ...] = ()
    unknown: tuple[str, ...] = ()
    numbers: Numbers = {}
    remark: str = ""
    evidence: tuple[int, ...] = ()
    is_safety: bool = False

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "statement", self.statement or self.rule)


class Rule(NamedTuple):
    """A property that must hold for each `subject` of a trial, such as each read.

    A rule that examined no subject never passes: it is SKIPPED, or INVALID with `needs_cases`.

    `name` is the rule's ID in JSON and JUnit files, so it never changes. If it omits a limit or a
    condition, `statement` says exactly what is checked, and reports show that instead.
    """

    name: str
    subject: str = ""
    is_safety: bool = False
    needs_cases: bool = False
    statement: str = ""

    def judge(
        self,
        trial: Trial | None,
        checked: int = 0,
        numbers: Numbers | None = None,
        *,
        breaches: Iterable[Breach] = (),
        holds: bool = True,
        unknown: Iterable[str] | str = "",
        remark: str = "",
    ) -> RuleOutcome:
        """Build the rule's outcome: FAIL if there is a violation or `holds` is false.

        If anything is `unknown`, the outcome is INVALID, unless a safety rule is violated.
        """
        found = tuple(breaches)
        reasons = tuple(filter(None, [unknown] if isinstance(unknown, str) else unknown))
        if self.needs_cases and not checked and not reasons:
            reasons = (f"no {self.subject} was available to check",)
        verdict = LabVerdict.PASS if checked else LabVerdict.SKIPPED
        if found or not holds:
            verdict = LabVerdict.FAIL
        if reasons and not (verdict is LabVerdict.FAIL and self.is_safety):
            verdict = LabVerdict.INVALID
        evidence = dict.fromkeys(index for breach in found for index in breach.operations)
        return RuleOutcome(
            rule=self.name,
            statement=self.statement,
            verdict=verdict,
            trial=trial.name if trial else "",
            checked=checked,
            subject=self.subject,
            breaches=found,
            unknown=reasons,
            numbers=numbers or {},
            remark=remark,
            evidence=tuple(evidence)[:EVIDENCE_MAX],
            is_safety=self.is_safety,
        )


def outcomes_deciding_verdict(rules: Iterable[RuleOutcome]) -> list[RuleOutcome]:
    """The outcomes that make a run FAIL (safety rules first) or INVALID. Empty if it passes.

    A busy machine or a malfunctioning lab invalidates predictions and latencies. In a trial with an
    INVALID outcome, therefore, only a safety rule can FAIL.
    """
    outcomes = list(rules)
    invalid = [outcome for outcome in outcomes if outcome.verdict is LabVerdict.INVALID]
    spoiled = {outcome.trial for outcome in invalid}
    fails = [
        outcome
        for outcome in outcomes
        if outcome.verdict is LabVerdict.FAIL
        and (
            outcome.is_safety or not (spoiled if outcome.trial == "" else outcome.trial in spoiled)
        )
    ]
    return sorted(fails, key=lambda outcome: not outcome.is_safety) or invalid


def verdict_of_run(rules: Iterable[RuleOutcome]) -> LabVerdict:
    """The verdict of a run, from the outcomes of all its rules."""
    return worst_verdict(outcome.verdict for outcome in outcomes_deciding_verdict(rules))
