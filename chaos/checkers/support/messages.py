"""How a rule reports: one sentence with numbers, and the breaches that it found."""

from collections.abc import Sequence
from typing import Final

from chaos.checkers.findings import Breach, RuleOutcome, Verdict
from chaos.checkers.recordings.recording import Action, Operation, Trial

__all__ = ["Breach", "at", "counted", "listed", "ruled", "stated", "told"]

TOLD_MAX: Final = 3
"""Breaches that the sentence spells out; it counts the rest."""

EVIDENCE_MAX: Final = 8

_NOUNS: Final = {Action.GET: "read", Action.PUT: "write"}


def ruled(
    rule: str,
    trial: Trial,
    *,
    kept: str,
    broken: str = "",
    breaches: Sequence[Breach] = (),
    unknown: Sequence[str] = (),
    is_safety: bool = False,
) -> RuleOutcome:
    """The outcome of a rule in a trial.

    Args:
        rule: its name.
        trial: where it was checked.
        kept: what to say if there is no breach.
        broken: follows the number of breaches: `of 9 writes were lost`. Optional.
        breaches: what was found, the clearest first.
        unknown: what could not be checked. If there is any, the outcome is INVALID unless a safety
            rule is broken.
        is_safety: see `RuleOutcome`.
    """
    found = _few([breach.said for breach in breaches])
    found = f"{len(breaches)} {broken}: {found}" if broken else found
    said = found if breaches else kept
    verdict = Verdict.FAIL if breaches else Verdict.PASS
    if unknown:
        said = f"{found}; besides, {_few(unknown)}" if breaches else _few(unknown)
        verdict = Verdict.FAIL if breaches and is_safety else Verdict.INVALID
    evidence = dict.fromkeys(index for breach in breaches for index in breach.operations)
    return RuleOutcome(
        rule=rule,
        trial=trial.name,
        verdict=verdict,
        said=said,
        evidence=tuple(evidence)[:EVIDENCE_MAX],
        is_safety=is_safety,
        breaches=tuple(breaches),
    )


def stated(
    rule: str, trial: Trial, said: str, *, holds: bool = True, unknown: str = ""
) -> RuleOutcome:
    """The outcome of a rule whose one sentence is true whether it `holds` or not."""
    breaches = [] if holds else [Breach(said)]
    return ruled(rule, trial, kept=said, breaches=breaches, unknown=[unknown] if unknown else [])


def told(operation: Operation, *, timed: bool = True) -> str:
    """Names a request: `write #12 of k7 through n1 at 1.204 s`; 12 is its index."""
    noun = _NOUNS.get(operation.action, operation.action)
    said = f"{noun} #{operation.index} of {operation.key} through {operation.node}"
    return f"{said} at {operation.invoked_s:.3f} s" if timed else said


def at(place: tuple[str, str]) -> str:
    """`bucket/key`."""
    return "/".join(place)


def counted(number: int, noun: str) -> str:
    """`1 read`, `2 reads`."""
    return f"{number:,} {noun}" if number == 1 else f"{number:,} {noun}s"


def listed(names: Sequence[str]) -> str:
    """`a`, `a and b`, `a, b and c`."""
    return " and ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)


def _few(sentences: Sequence[str]) -> str:
    more = len(sentences) - TOLD_MAX
    first = "; ".join(sentences[:TOLD_MAX])
    return f"{first}; and {more} more" if more > 0 else first
