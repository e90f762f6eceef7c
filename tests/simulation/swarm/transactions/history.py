"""The history of a group of keys, and its invariants.

serializable  One order of the calls explains every reply. An acknowledged call takes effect at one
              instant between its request and its reply. A call with an unknown outcome takes effect
              as a whole at any later instant, or never. An EXEC succeeds only if no watched key has
              changed since its WATCH. A pipelined call follows the acknowledged calls before it.
no trace      No reply, listing or dump contains a value of a call that has definitely failed.

Every written value is a unique *token*, such as `<17>`, which identifies the call that wrote it.
"""

import math
import re
from bisect import bisect_left
from collections import defaultdict
from dataclasses import dataclass, field, replace

from chaos.checkers.linearizability.order_search import OrderSearch
from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.transactions.model import APPEND_SCRIPT, READS, Database, keys_of

STEPS_MAX = 100_000

_TOKEN = re.compile(r"<\d+>")
_PADDING = re.compile(r"(?<=>)[0-9a-f]{16,}")


class SearchTooLong(Exception):
    """Too many calls overlap, or have unknown outcomes."""


def tokens_in(value):
    """The tokens in a value, a command or a reply."""
    return set(_TOKEN.findall(str(value)))


@dataclass(eq=False, slots=True)
class Call:
    """Commands that must take effect together: a MULTI, or a single command.

    Attributes:
        ended_s: when it was acknowledged.
        failed_s: when it returned an error.
        replies: one for each command, if the call was acknowledged.
        follows: the earlier calls of the same pipeline.
        watches: the WATCH calls, one per key, on which this EXEC depends.
    """

    commands: list[tuple[str, ...]]
    node: str
    began_s: float
    ended_s: float = math.inf
    failed_s: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN
    replies: list | None = None
    error: str = ""
    follows: list["Call"] = field(default_factory=list)
    watches: list["Call"] = field(default_factory=list)

    @property
    def is_acknowledged(self):
        return self.outcome is Outcome.ACKNOWLEDGED

    @property
    def is_watch(self):
        return self.commands[0][0] == "WATCH"

    @property
    def is_write(self):
        return not (self.is_watch or all(command[0] in READS for command in self.commands))

    @property
    def is_open(self):
        """Whether it is a write that may or may not take effect."""
        return self.is_write and self.outcome is Outcome.UNKNOWN

    @property
    def keys(self):
        return {key for command in self.commands for key in keys_of(command)}

    def __str__(self):
        commands = "; ".join(map(" ".join, self.commands)).replace(APPEND_SCRIPT, "append")
        span = f"{self.began_s:.4f}..{min(self.ended_s, self.failed_s):.4f}"
        watched = "".join(f" if {watch.commands[0][1]}" for watch in self.watches)
        result = self.replies if self.is_acknowledged else f"{self.outcome.name} {self.error:.150}"
        text = f"{span} {self.node} {commands}{watched} -> {result}"
        return _PADDING.sub("", text)


def traces_of_failures(history, shown):
    """Describe the tokens in `shown` that only a definitely failed call has written."""
    tokens = tokens_in(shown)
    return [
        f"{sorted(found)} is visible after {call}"
        for call in history
        if call.outcome is Outcome.FAILED and (found := tokens & tokens_in(call.commands))
    ]


def has_rival(call, history):
    """Whether a write may have changed a watched key of an EXEC that has failed."""
    return any(
        other.is_write
        and other.outcome is not Outcome.FAILED
        and not other.keys.isdisjoint(watch.keys)
        and watch.began_s <= other.ended_s
        and other.began_s <= call.failed_s
        for watch in call.watches
        for other in history
    )


def unexplained_calls(history, error_s, evicts_from_s=math.inf):
    """The shortest prefix of a history that no order explains; empty if there is an order.

    The call whose reply completes that prefix is moved to the end.

    Args:
        history: the calls, in the order in which they began. The keys are missing before them.
        error_s: how wrong the cluster's time may be.
        evicts_from_s: from then on, a value may vanish at any time.

    Raises:
        SearchTooLong: there is no verdict.
    """

    def search(calls):
        return _TransactionSearch(calls, error_s, evicts_from_s).run(STEPS_MAX)

    def is_unexplained(at_s):
        result = search(_as_known(history, at_s))
        return result is not None and not result.complete

    if (result := search(history)) is None:
        raise SearchTooLong
    if result.complete:
        return []
    ends_s = sorted(call.ended_s for call in history if call.is_acknowledged)
    first = min(bisect_left(ends_s, True, key=is_unexplained), len(ends_s) - 1)
    prefix = [call for call in history if call.began_s <= ends_s[first]]
    return sorted(prefix, key=lambda call: call.ended_s == ends_s[first])


def _as_known(history, at_s):
    """The calls that had begun by a time, with only the replies that had arrived by then."""
    return [
        replace(call, outcome=Outcome.UNKNOWN, ended_s=math.inf)
        if call.is_acknowledged and call.ended_s > at_s
        else call
        for call in history
        if call.began_s <= at_s
    ]


class _TransactionSearch(OrderSearch):
    """The state is the set of entries, and the set of WATCH calls whose keys are unchanged."""

    def __init__(self, history, error_s, evicts_from_s):
        possible = [call for call in history if call.is_acknowledged or call.is_open]
        needed = {watch for call in possible for watch in call.watches}
        calls = [call for call in possible if call in needed or not call.is_watch]
        super().__init__(calls, (frozenset(), frozenset()), _span_s)
        self._error_s = error_s
        self._evicts_from_s = evicts_from_s
        bits = {call: 1 << number for number, call in enumerate(self.calls) if call.is_acknowledged}
        self._needs = {call: sum(bits.get(other, 0) for other in call.follows) for call in calls}
        self._keys = {call: call.keys for call in calls}
        self._readers = defaultdict(int)
        for call, bit in bits.items():
            for token in tokens_in(call.replies):
                self._readers[token] |= bit

    def possible_moves(self, state, ready):
        entries, watches = dict(state[0]), state[1]
        ready.sort(key=lambda number: self.calls[number].ended_s)
        for number in ready:
            call = self.calls[number]
            if self._needs[call] & ~self.placed or not watches.issuperset(call.watches):
                continue
            if any(self._has_expired(entries.get(key), call) for key in self._keys[call]):
                continue
            if call.is_watch:
                yield [number], (state[0], watches | {call})
                continue
            for database in _outcomes(call, entries):
                if not self._loses_awaited_token(entries, database, self.placed | 1 << number):
                    yield [number], _state_of(database, watches.difference(call.watches))
        for key, entry in sorted(entries.items()):
            if self._may_vanish(entry, self.calls[ready[0]].ended_s):
                database = Database(entries, None)
                database.run(("DEL", key))
                if not self._loses_awaited_token(entries, database, self.placed):
                    yield [], _state_of(database, watches)

    def _has_expired(self, entry, call):
        return entry and entry.expiry_s and call.began_s > entry.expiry_s[1] + self._error_s

    def _may_vanish(self, entry, by_s):
        may_expire = entry.expiry_s and entry.expiry_s[0] - self._error_s <= by_s
        return may_expire or self._evicts_from_s <= by_s

    def _loses_awaited_token(self, entries, database, placed):
        """A token is written once, so no order is complete that removes it before it is read."""
        before = tokens_in([entries.get(key) for key in database.changed])
        after = tokens_in([database.entries.get(key) for key in database.changed])
        return any(self._readers[token] & ~placed for token in before - after)


def _span_s(call):
    return call.began_s, call.ended_s


def _state_of(database, watches):
    valid = frozenset(watch for watch in watches if database.changed.isdisjoint(watch.keys))
    return frozenset(database.entries.items()), valid


def _outcomes(call, entries):
    """The databases that a call can leave behind. It may contain one SPOP."""
    choices = [None]
    for at, command in enumerate(call.commands):
        if command[0] == "SPOP" and call.is_acknowledged:
            choices = [call.replies[at]]
        elif command[0] == "SPOP":
            added = [word for other in call.commands if other[0] == "SADD" for word in other[2:]]
            held = entries[command[1]].value if command[1] in entries else ()
            choices = [*sorted(held), *added] or choices
    for popped in choices:
        database = Database(entries, _span_s(call), popped)
        replies = [database.run(command) for command in call.commands]
        if replies == call.replies if call.is_acknowledged else database.changed:
            yield database
