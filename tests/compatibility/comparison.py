"""Compares the outcomes of the corpus with a candidate to those with earlier releases."""

import re
from typing import NamedTuple

SLOWDOWN_MAX = 3


class Outcome(NamedTuple):
    """What one step returned, raised or stored. A new warning alone is not a difference.

    `elapsed_s` is virtual time. It is 0 for a step that runs on real nodes.
    """

    result: str
    has_warned: bool = False
    elapsed_s: float = 0


NOT_RUN = Outcome("did not run")


class Difference(NamedTuple):
    release: str
    step: str
    before: Outcome
    after: Outcome


class Correction(NamedTuple):
    """An accepted difference.

    Attributes:
        wrong_result: What the releases did wrong.
        releases: The releases that did so. Each must show the difference in each of the steps.
        steps: The names of the steps, without the round (a number, condition or sample).
        before: A regular expression that occurs in the old result.
        after: A regular expression that occurs in the candidate's result.
        must_warn: Whether the difference is acceptable only with a warning.
        round: The only round in which the difference is acceptable; by default, any.
    """

    wrong_result: str
    releases: list[str]
    steps: list[str]
    before: str
    after: str
    must_warn: bool = False
    round: str = ""

    def explains(self, difference):
        return bool(
            difference.release in self.releases
            and without_round(difference.step) in self.steps
            and self.round in ("", difference.step.partition(" #")[2])
            and re.search(self.before, difference.before.result)
            and re.search(self.after, difference.after.result)
            and (difference.after.has_warned or not self.must_warn)
        )


def without_round(step):
    return step.partition(" #")[0]


def _mark_slowdown(before, after):
    if after.elapsed_s > SLOWDOWN_MAX * before.elapsed_s > 0:
        factor = after.elapsed_s / before.elapsed_s
        return after._replace(result=f"{after.result}; {factor:.0f} times slower")
    return after


def find_differences(outcomes_by_release, candidate):
    """Steps that a release did not run, because it lacks their feature, are not compared."""
    return [
        Difference(release, step, before, after)
        for release, outcomes in outcomes_by_release.items()
        for step, before in outcomes.items()
        if (after := _mark_slowdown(before, candidate.get(step, NOT_RUN))).result != before.result
    ]


def find_unexplained(differences, corrections):
    return [each for each in differences if not any(c.explains(each) for c in corrections)]


def find_stale(differences, corrections):
    """The (release, step) pairs for which a correction explains no difference."""
    stale = []
    for correction in corrections:
        used = {(d.release, without_round(d.step)) for d in differences if correction.explains(d)}
        listed = [(release, step) for release in correction.releases for step in correction.steps]
        stale += [pair for pair in listed if pair not in used]
    return stale
