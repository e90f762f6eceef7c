"""Groups the outcomes of each rule over all trials, the worst first."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from chaos.checkers.outcomes import LabVerdict, RuleOutcome, worst_verdict
from chaos.report.sentences import describe_outcome
from dynamo.core.reports.wording import pluralize

_ORDER: Final = (LabVerdict.FAIL, LabVerdict.INVALID, LabVerdict.PASS)
_PAST: Final = {
    LabVerdict.INVALID: "Inconclusive",
    LabVerdict.FAIL: "Violated",
    LabVerdict.PASS: "Held",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleSummary:
    """A rule with its `outcomes` in all trials, the worst first.

    `verdict` and `description` come from the worst outcome.
    """

    name: str
    verdict: LabVerdict
    description: str
    outcomes: tuple[RuleOutcome, ...]


def summarize_rules(outcomes: Sequence[RuleOutcome]) -> tuple[RuleSummary, ...]:
    """One summary for each rule, ordered by verdict: FAIL, INVALID, PASS."""
    names = dict.fromkeys(outcome.statement for outcome in outcomes)
    grouped = [
        _rule(name, [outcome for outcome in outcomes if outcome.statement == name])
        for name in names
    ]
    return tuple(sorted(grouped, key=lambda rule: _ORDER.index(rule.verdict)))


def _rule(name: str, outcomes: Sequence[RuleOutcome]) -> RuleSummary:
    worst_first = sorted(outcomes, key=lambda outcome: _ORDER.index(outcome.verdict))
    text = describe_outcome(worst_first[0])
    if len(outcomes) > 1:
        like_it = [outcome for outcome in outcomes if outcome.verdict is worst_first[0].verdict]
        first = worst_first[0]
        count = "all" if len(like_it) == len(outcomes) else f"{len(like_it)} of"
        where = f"In trial “{first.trial}”: " if first.trial else ""
        text = (
            f"{_PAST[first.verdict]} in {count} {pluralize(len(outcomes), 'trial')}. {where}{text}"
        )
    return RuleSummary(
        name=name,
        verdict=worst_verdict(outcome.verdict for outcome in outcomes),
        description=text,
        outcomes=tuple(worst_first),
    )
