"""Invariants for one key of a consistent bucket, checked against responses and the true time.

linearizable  A single order of the requests explains every response, as for a compare-and-set
              register. A completed request takes effect between its start and its response, and a
              412 counts as a read. A definite failure never takes effect. A request with an unknown
              outcome takes effect at any later time, or never. A value expires once, at the time
              set by its TTL. A restore creates a new version.
unstable      A value keeps its ETag and its context.
returned      An ETag or a context never identifies a second value.

Each write uses a unique value. The check uses the lab's linearizability search.
"""

import math
from collections import defaultdict
from dataclasses import dataclass, replace
from typing import NamedTuple

from chaos.checkers.linearizability.order_search import OrderSearch
from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.ordering.rules import STEPS_MAX, SearchTooLong

ANY_VALUE = "*"


class Version(NamedTuple):
    """The result of a read. The ETag and the context are None if no response included them."""

    value: int | None = None
    etag: str | None = None
    context: str | None = None

    @property
    def tokens(self):
        return {self.etag, self.context} - {None}


MISSING = Version()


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
    if _has_order(history, error_s):
        return []
    prefixes = (_as_known(history, at_s) for at_s in sorted(one.ended_s for one in history))
    shortest = next(some for some in prefixes if not _has_order(some, error_s))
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


def _has_order(history, error_s):
    if (found := _RegisterSearch(history, error_s).run(STEPS_MAX)) is None:
        raise SearchTooLong
    return found.complete


class _RegisterSearch(OrderSearch):
    """The state is the current `Version`, and the call whose TTL it has."""

    def __init__(self, history, error_s):
        calls = [one for one in history if one.is_acknowledged or one.verb != "get"]
        super().__init__(calls, (MISSING, None), lambda one: (one.began_s, one.ended_s))
        self._error_s, self._shown_by = error_s, defaultdict(int)
        for number, one in enumerate(self.calls):
            for token in one.shown.tokens:
                self._shown_by[token] |= 1 << number

    def possible_moves(self, state, ready):
        expiring, vanishes_from_s, expired_by_s = state[1], math.inf, math.inf
        if expiring:
            vanishes_from_s = expiring.began_s + expiring.ttl_s - self._error_s
            expired_by_s = expiring.ended_s + expiring.ttl_s + self._error_s
        ready.sort(key=lambda number: self.calls[number].ended_s)
        for number in ready:
            one = self.calls[number]
            for status, (version, ttl_of) in _results(one, *state):
                if one.began_s > expired_by_s:
                    break
                if not one.is_acknowledged:
                    if (version, ttl_of) != state:
                        yield [number], (version, ttl_of)
                elif status == one.status and (next_version := self._after_showing(version, one)):
                    yield [number], (next_version, ttl_of)
        if expiring and vanishes_from_s <= self.calls[ready[0]].ended_s:
            yield [], (MISSING, None)

    def _after_showing(self, version, one):
        """The version with what an answer tells of it; None if the answer is of another one."""
        if one.shown.value is None:
            return version
        if one.shown.value != version.value:
            return None
        for name in ("etag", "context"):
            shown, known = getattr(one.shown, name), getattr(version, name)
            if shown and shown != known:
                if known or self._shown_by[shown] & self.placed:
                    return None
                version = version._replace(**{name: shown})
        return version


def _results(one, version, expiring):
    """Each status that a call may get in a state, with the state after it."""
    same, gone, exists = (version, expiring), (MISSING, None), version.value is not None
    ttl_of = one if one.ttl_s else None
    written = Version(one.value), ttl_of
    holds = one.expects in version.tokens or (exists and one.expects == ANY_VALUE)
    match one.verb:
        case "get":
            return [(200 if exists else 404, same)]
        case "touch":
            return [(204, (version, ttl_of)) if exists else (404, same)]
        case "flush":
            return [(204, gone)]
        case "restore":
            may_write = not exists or one.replaces or version.value < one.value
            return [(204, written)] if may_write else []
        case "put":
            return [(204, written) if holds or not (exists or one.expects) else (412, same)]
        case "delete" if exists:
            return [(204, gone) if holds or not one.expects else (412, same)]
    return [(404, same), (412, same)] if one.expects else [(404, same)]
