"""Shrinks a history that is not linearizable to a few operations, and explains them."""

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from chaos.checkers.linearizability import register
from chaos.checkers.linearizability.register import RegisterCall, RegisterSearch, State
from chaos.checkers.recordings.values import parse_value_name


class NonLinearizablePredicate:
    """Tests whether calls are non-linearizable. Returns False once its search budget is spent."""

    def __init__(self, initial: State, steps: int) -> None:
        self._initial = initial
        self._left = steps

    def __call__(self, calls: Sequence[RegisterCall]) -> bool:
        search = RegisterSearch(calls, self._initial)
        found = search.run(self._left)
        self._left -= search.steps
        return found is not None and not found.complete


def shrink_counterexample(
    calls: list[RegisterCall], is_refuted: NonLinearizablePredicate
) -> list[RegisterCall]:
    """Shrink calls that are not linearizable to a few that are still not linearizable.

    Only a single read, or a value with all its calls, is removed. That cannot make a linearizable
    history non-linearizable, so what remains is still a valid proof.
    """
    few = _shortest_prefix(calls, is_refuted)
    before = len(calls) + 1
    while len(few) < before:
        before = len(few)
        few = _without_single(_without_values(few, is_refuted), is_refuted)
    # If only reads of a value are left, add its writes back: the proof may be that they came later.
    kept = set(register.operation_indexes(few))
    orphans = {call.state for call in few} - {call.state for call in few if call.is_write}
    return [
        call
        for call in calls
        if call.operation in kept or (call.is_write and call.state in orphans)
    ]


def _shortest_prefix(
    calls: Sequence[RegisterCall], is_refuted: NonLinearizablePredicate
) -> list[RegisterCall]:
    """The shortest prefix of the history that is already not linearizable."""
    returns_s = sorted({call.until_s for call in calls if not call.is_indeterminate})
    first = bisect_left(
        returns_s,
        True,
        hi=len(returns_s) - 1,
        key=lambda at_s: is_refuted(_known_at(calls, at_s)),
    )
    return _known_at(calls, returns_s[first])


def _known_at(calls: Iterable[RegisterCall], at_s: float) -> list[RegisterCall]:
    """The calls as known at `at_s`: writes in flight may take effect later, or never."""
    return register.drop_unread_unknown_writes(
        [
            call if call.until_s <= at_s else call._replace(until_s=math.inf)
            for call in calls
            if call.from_s <= at_s and (call.is_write or call.until_s <= at_s)
        ]
    )


def _without_values(
    calls: list[RegisterCall], is_refuted: NonLinearizablePredicate
) -> list[RegisterCall]:
    """Remove as many values as possible, in ever smaller groups (Zeller's ddmin)."""
    heap = max(len({call.state for call in calls}) // 2, 1)
    while True:
        values = list(dict.fromkeys(call.state for call in calls))
        for start in range(0, len(values), heap):
            gone = set(values[start : start + heap])
            rest = [call for call in calls if call.state not in gone]
            if is_refuted(rest):
                calls = rest
        if heap == 1:
            return calls
        heap //= 2


def _without_single(
    calls: list[RegisterCall], is_refuted: NonLinearizablePredicate
) -> list[RegisterCall]:
    """Remove, one by one, the reads and then the unread writes that the proof does not need."""
    for call in sorted(calls, key=lambda call: call.is_write):
        rest = [other for other in calls if other is not call]
        is_read = any(not other.is_write and other.state == call.state for other in rest)
        if not (call.is_write and is_read) and is_refuted(rest):
            calls = rest
    return calls


# ---- explanations


def explain_counterexample(calls: Sequence[RegisterCall], initial: State) -> str:
    """Explain in words why these calls, which are already shrunk, are not linearizable."""
    return (
        _impossible_read(calls, initial)
        or _two_values(calls, initial)
        or "; ".join(_told(call) for call in calls)
        + ": no ordering of these operations explains their results."
    )


def _impossible_read(calls: Sequence[RegisterCall], initial: State) -> str | None:
    for read in calls:
        if read.is_write or read.state == initial:
            continue
        shown = f"{read.client} read {_name(read.state)} at {_at(read.until_s)}"
        if len(read.state) > 1:
            return f"{shown}: {len(read.state)} values at once, but a register holds only one."
        writes = [call for call in calls if call.is_write and call.state == read.state]
        if not writes:
            return f"{shown}, which was never written, or only by a write that definitely failed."
        first = min(writes, key=lambda call: call.from_s)
        if read.until_s < first.from_s:
            began = f"{first.client} began writing it at {_at(first.from_s)}"
            return f"{shown}, before {began}."
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class _Zone:
    """The time span in which the register must have held one value.

    See Gibbons and Korach, "Testing Shared Memories", 1997.

    Attributes:
        known: the value's call that returned first; the register had held the value by then. None
            for the initial value.
        last: the value's call that was invoked last; the register held the value at some time
            after that invocation.
    """

    state: State
    known: RegisterCall | None
    last: RegisterCall

    @property
    def known_s(self) -> float:
        return -math.inf if self.known is None else self.known.until_s

    @property
    def stayed(self) -> bool:
        """Whether the value must have been there for some length of time."""
        return self.known_s < self.last.from_s


def _zone(state: State, calls: Sequence[RegisterCall], *, at_first: bool) -> _Zone:
    own = [call for call in calls if call.state == state]
    return _Zone(
        state=state,
        known=None if at_first else min(own, key=lambda call: call.until_s),
        last=max(own, key=lambda call: call.from_s),
    )


def _two_values(calls: Sequence[RegisterCall], initial: State) -> str | None:
    """Explain why no order fits the calls of two values that were each written once."""
    states = list(dict.fromkeys(call.state for call in calls))
    writes = Counter(call.state for call in calls if call.is_write)
    writes[initial] += 1
    if len(states) != 2 or any(writes[state] != 1 for state in states):
        return None
    zones = [_zone(state, calls, at_first=state == initial) for state in states]
    stayed = sorted((zone for zone in zones if zone.stayed), key=lambda zone: zone.known_s)
    if len(stayed) == 2:
        return _both_at_once(*stayed)
    if len(stayed) == 1:
        (old,) = stayed
        return _came_back(old, [call for call in calls if call.state != old.state])
    return None


def _came_back(old: _Zone, between: Sequence[RegisterCall]) -> str:
    """Explain that the old value was read again after another had replaced it."""
    new = _name(between[0].state)
    last = f"{old.last.client} began a read at {_at(old.last.from_s)} and got {_name(old.state)}"
    return " ".join(
        (
            f"{_known(old)}.",
            *(f"{_told(call)}." for call in between),
            f"Then {last}, which {new} had replaced.",
        )
    )


def _both_at_once(first: _Zone, second: _Zone) -> str:
    """Explain that the register would have had to hold two values at the same time."""
    from_s = second.known_s
    until_s = min(first.last.from_s, second.last.from_s)
    return " ".join(
        f"{_known(zone)}, and a read that {zone.last.client} began at {_at(zone.last.from_s)}"
        " still returned it."
        for zone in (first, second)
    ) + (
        f" Both values were therefore current from {_at(from_s)} to {_at(until_s)}, but a register"
        " holds only one value at a time."
    )


def _known(zone: _Zone) -> str:
    """Describe the time by which the register had held the zone's value."""
    value = _name(zone.state)
    if zone.known is None:
        return f"The key initially held {value}"
    if zone.known.is_write:
        return f"{zone.known.client} had written {value} by {_at(zone.known.until_s)}"
    return f"{zone.known.client} had read {value} by {_at(zone.known.until_s)}"


def _told(call: RegisterCall) -> str:
    """Describe one call."""
    value = _name(call.state)
    began = _at(call.from_s)
    if not call.is_write:
        return f"{call.client} began a read at {began} and got {value} by {_at(call.until_s)}"
    ended = (
        "received no response"
        if call.is_indeterminate
        else f"received an acknowledgement by {_at(call.until_s)}"
    )
    return f"{call.client} began writing {value} at {began} and {ended}"


def _name(state: State) -> str:
    """Name a value by its client and that client's write number, such as `c1#7`."""
    return " and ".join(map(_text_name, state)) if state else "nothing"


def _text_name(text: str) -> str:
    value = parse_value_name(text)
    return text[:24] if value is None else f"{value.client}#{value.number}"


def _at(at_s: float) -> str:
    return f"{at_s:.3f} s"
