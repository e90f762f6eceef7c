"""Checks a history against the rules that depend only on what clients observed.

A rule is reported as violated only if no store that satisfies it could have produced these
responses. The caller chooses which rules the store must satisfy; `LEVELS` names the common choices.
"""

import enum
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from chaos.checkers.history.orders import LinearizabilityResults, check_keys_linearizable
from chaos.checkers.history.phantom_values import find_phantom_values
from chaos.checkers.history.reading import OperationHistory
from chaos.checkers.history.reads import SETTLED_S, StaleAndLostResults
from chaos.checkers.history.session_guarantees import SessionResults
from chaos.checkers.outcomes import LabVerdict, Rule, RuleOutcome, worst_verdict
from chaos.checkers.rules.sessions import Guarantee
from chaos.checkers.support.missed_writes import is_answered_read
from dynamo.core.reports.wording import pluralize


class HistoryRule(enum.StrEnum):
    """The rules, in the order of the output."""

    NO_PHANTOM_VALUES = "reads show only what was written"
    NO_LOST_WRITES = "no acknowledged write is lost"
    READ_YOUR_WRITES = Guarantee.READ_YOUR_WRITES.value
    MONOTONIC_READS = Guarantee.MONOTONIC_READS.value
    NO_STALE_READS = "reads miss no write that was acknowledged before"
    LINEARIZABLE = "every key is linearizable"

    def to_safety_rule(self, subject: str = "") -> Rule:
        """This rule as a safety `Rule`; `subject` names what it checks, such as `read`."""
        return Rule(self, subject, is_safety=True, needs_cases=True)


LEVELS: Final[Mapping[str, frozenset[HistoryRule]]] = {
    "eventual": frozenset({HistoryRule.NO_PHANTOM_VALUES, HistoryRule.NO_LOST_WRITES}),
    "sessions": frozenset(
        {
            HistoryRule.NO_PHANTOM_VALUES,
            HistoryRule.NO_LOST_WRITES,
            HistoryRule.READ_YOUR_WRITES,
            HistoryRule.MONOTONIC_READS,
        }
    ),
    "regular": frozenset({HistoryRule.NO_PHANTOM_VALUES, HistoryRule.NO_STALE_READS}),
    "linearizable": frozenset({HistoryRule.LINEARIZABLE}),
}
"""The rules that decide the result for each consistency level. A rule that is implied by others is
omitted: if no read misses an acknowledged write, no such write is lost.
"""


_BLIND: Final = (
    'reads return "values", but no write lists the values it replaced in "saw" ([] for none), so'
    " the expected values are unknown"
)

_NOT_READ: Final = "no usable read followed an acknowledged write to the same key"


class HistoryRuleOutcomes(NamedTuple):
    """The outcome of each rule (INVALID if undecided), and a remark on reads that were left out."""

    rules: tuple[RuleOutcome, ...]
    remark: str = ""


def judge_history(history: OperationHistory) -> HistoryRuleOutcomes:
    """Check a history against every `HistoryRule`."""
    count = sum(map(is_answered_read, history.operations))
    if not count:
        return HistoryRuleOutcomes(_undecided(HistoryRule, "no read succeeded"))
    invented = list(find_phantom_values(history))
    written = HistoryRule.NO_PHANTOM_VALUES.to_safety_rule("read").judge(
        None, count, breaches=invented
    )
    if history.keeps_siblings and not history.contexts:
        blind = (
            HistoryRule.NO_LOST_WRITES,
            HistoryRule.READ_YOUR_WRITES,
            HistoryRule.MONOTONIC_READS,
            HistoryRule.NO_STALE_READS,
        )
        return HistoryRuleOutcomes(
            (
                written,
                *_undecided(blind, _BLIND),
                _order(check_keys_linearizable(history, invented)),
            )
        )
    reads = StaleAndLostResults(history)
    pasts = SessionResults(history)
    suspects = [*invented, *reads.stale, *pasts.broken[Guarantee.MONOTONIC_READS]]
    order = _order(check_keys_linearizable(history, suspects))
    return HistoryRuleOutcomes(
        (written, _losses(reads), *_sessions(pasts), _staleness(reads), order),
        remark=_left_out(reads),
    )


def verdict_for_level(judged: HistoryRuleOutcomes, level: str) -> LabVerdict:
    """The result for a store that guarantees the given one of `LEVELS`."""
    return worst_verdict(
        outcome.verdict for outcome in judged.rules if outcome.rule in LEVELS[level]
    )


def _left_out(reads: StaleAndLostResults) -> str:
    if not reads.ambiguous:
        return ""
    return (
        f"{pluralize(reads.ambiguous, 'read')} returned a value that was written to the same key"
        " more than once. Only the first and last invariants check such reads."
    )


def _undecided(rules: Iterable[HistoryRule], reason: str) -> tuple[RuleOutcome, ...]:
    return tuple(rule.to_safety_rule().judge(None, unknown=reason) for rule in rules)


def _losses(reads: StaleAndLostResults) -> RuleOutcome:
    unknown = "" if reads.looked_for else _NOT_READ
    if reads.unsettled:
        unknown = (
            f"the last read of a key missed {pluralize(len(reads.unsettled), 'write')} that may"
            f" still have been replicating: read every key again at least {SETTLED_S:g} s after"
            " the last write"
        )
    rule = HistoryRule.NO_LOST_WRITES.to_safety_rule("acknowledged write")
    return rule.judge(None, reads.looked_for, breaches=reads.lost, unknown=unknown)


def _sessions(pasts: SessionResults) -> Iterator[RuleOutcome]:
    for guarantee, past in zip(Guarantee, ("written", "seen"), strict=True):
        rule = HistoryRule(guarantee).to_safety_rule("read")
        count = pasts.reads[guarantee]
        unknown = "" if count else f"no client read a key after having {past} one of its values"
        yield rule.judge(None, count, breaches=pasts.broken[guarantee], unknown=unknown)


def _staleness(reads: StaleAndLostResults) -> RuleOutcome:
    rule = HistoryRule.NO_STALE_READS.to_safety_rule("read")
    count = reads.after_writes
    depths = {"most_writes_missed": reads.versions_max, "oldest_s": reads.behind_s_max}
    numbers = depths if reads.stale else {}
    unknown = "" if count else _NOT_READ
    return rule.judge(None, count, numbers, breaches=reads.stale, unknown=unknown)


def _order(orders: LinearizabilityResults) -> RuleOutcome:
    rule = HistoryRule.LINEARIZABLE.to_safety_rule("key")
    given_up = len(orders.undecided)
    unknown = f"the search was abandoned for {pluralize(given_up, 'key')}" if given_up else ""
    return rule.judge(None, orders.keys, breaches=orders.refuted, unknown=unknown)
