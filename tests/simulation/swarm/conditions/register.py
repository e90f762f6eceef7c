"""Invariants for one key of a consistent bucket, checked against responses and the true time.

linearizable  A single order of the requests explains every response, as for a compare-and-set
              register. The model is the lab's `linearizability/compare_and_set.py`.
unstable      A value keeps its ETag and its context.
returned      An ETag or a context never identifies a second value.

Each write uses a unique value.
"""

import math
from collections import defaultdict
from dataclasses import dataclass, replace

from chaos.checkers.linearizability.compare_and_set import (
    MISSING,
    ObservedRequest,
    Version,
    find_unexplained_response,
)
from chaos.checkers.linearizability.history_check import SearchGivenUp
from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.ordering.rules import STEPS_MAX, SearchTooLong


@dataclass(eq=False, slots=True)
class Call:
    """One request for the key.

    Attributes:
        verb: get, put, delete, touch, flush or restore.
        how: the step that has sent it.
        value: that it writes; a later write has a higher one.
        expects: an ETag or context, `ANY_VALUE`, or None for no condition.
        replaces: a restore that may overwrite any value.
        shown: by its answer.
    """

    verb: str
    how: str
    node: str
    began_s: float
    value: int | None = None
    expects: str | None = None
    ttl_s: float = 0.0
    replaces: bool = False
    ended_s: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN
    status: int = 0
    shown: Version = MISSING

    @property
    def is_acknowledged(self):
        return self.outcome is Outcome.ACKNOWLEDGED

    def __str__(self):
        parts = {
            "=": self.value,
            "if ": self.expects,
            "ttl ": self.ttl_s,
            "replace ": self.replaces,
        }
        asked = " ".join(f"{label}{part}" for label, part in parts.items() if part)
        shown = "" if self.shown == MISSING else " ".join(map(str, self.shown))
        return (
            f"{self.began_s:.6f} to {self.ended_s:.6f} at {self.node}: {self.how} {asked}"
            f" -> {self.outcome.value} {self.status} {shown}"
        )


def broken_rules(history, error_s):
    """Each rule that is broken, with the evidence. `error_s` is that of the cluster's time.

    Raises:
        SearchTooLong: there is no verdict.
    """
    history = [one for one in history if one.outcome is not Outcome.FAILED]
    if found := [*_wrong_tokens(history)]:
        return [(rule, _listed(text, history)) for rule, text in found[:1]]
    requests = [
        ObservedRequest(*(getattr(one, name) for name in ObservedRequest._fields))
        for one in history
    ]
    wrong = find_unexplained_response(requests, clock_error_s=error_s, steps_max=STEPS_MAX)
    if isinstance(wrong, SearchGivenUp):
        raise SearchTooLong
    if wrong is None:
        return []
    shortest = _as_known(history, history[wrong].ended_s)
    return [("linearizable", _listed("no order explains", shortest))]


def _wrong_tokens(history):
    values, tokens = defaultdict(set), defaultdict(set)
    for shown in (one.shown for one in history):
        for token in sorted(shown.tokens):
            values[token].add(shown.value)
            tokens[shown.value, token == shown.etag].add(token)
    for token, named in values.items():
        if len(named) > 1:
            yield "returned", f"{token} names the values {sorted(named)} in"
    for (value, _), names in tokens.items():
        if len(names) > 1 + sum(one.verb == "restore" and one.value == value for one in history):
            yield "unstable", f"the value {value} is {sorted(names)} in"


def _listed(heading, history):
    return "\n    ".join([heading, *map(str, history)])


def _as_known(history, at_s):
    """Those that had begun by then, with only the answers that had come."""
    unanswered = {"outcome": Outcome.UNKNOWN, "ended_s": math.inf, "status": 0, "shown": MISSING}
    return [
        replace(one, **unanswered) if one.ended_s > at_s else one
        for one in history
        if one.began_s <= at_s
    ]
