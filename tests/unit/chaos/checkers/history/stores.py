"""Small stores that keep their promises, and clients that log what they ask of them.

Clients have coarse clocks, answers get lost, and values may be written again.
"""

from dataclasses import dataclass, field
from typing import Protocol

from hypothesis import strategies as st

Line = dict[str, object]


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """Something that a client does.

    Attributes:
        value: of a write; 0 stands for one that nobody else writes.
        pause: since its last step.
        lasts: from start to end.
        effect: when it happens, as a share of that time. A write whose client never hears of it may
            happen much later, or never at 1.
        is_blind: a write that replaces nothing, where the store keeps siblings.
    """

    client: int
    key: str
    op: str
    result: str
    value: int
    pause: float
    lasts: float
    effect: float
    is_blind: bool


def steps(*, values: int = 0) -> st.SearchStrategy[list[Step]]:
    """What a few clients do; each value is its write's own, or one of so many others."""
    step = st.builds(
        Step,
        client=st.integers(0, 3),
        key=st.sampled_from("jkk"),
        op=st.sampled_from(["read", "read", "write", "write", "delete"]),
        result=st.sampled_from(["ok", "ok", "ok", "ok", "fail", "unknown"]),
        value=st.integers(0, values),
        pause=st.floats(0, 2),
        lasts=st.floats(0.01, 4),
        effect=st.floats(0, 1),
        is_blind=st.booleans(),
    )
    return st.lists(step, min_size=1, max_size=30)


class Store(Protocol):
    """What clients ask."""

    def begin(self, number: int, step: Step) -> Line:
        """What else the client logs of what it sends."""
        ...

    def apply(self, number: int, step: Step, value: str) -> Line:
        """Do it; returns what a read shows."""
        ...


def log(plan: list[Step], store: Store, digits: int = 15) -> list[Line]:
    """The lines that all clients write, with times rounded to so many digits."""
    free_s = dict.fromkeys(range(4), 0.0)
    lines: list[Line] = []
    events = []
    for number, step in enumerate(plan):
        start = free_s[step.client] + step.pause
        end = free_s[step.client] = start + step.lasts
        is_late = step.result == "unknown" and step.op != "read"
        events.append((start, number, False))
        if step.result != "fail" and not (is_late and step.effect == 1):
            events.append((start + step.effect * (30 if is_late else step.lasts), number, True))
        line = {"client": step.client, "op": step.op, "key": step.key, "result": step.result}
        lines.append(line | {"start": round(start, digits), "end": round(end, digits)})
    for _, number, is_effect in sorted(events):
        step, value = plan[number], f"v{plan[number].value or number + 100}"
        if step.op == "write":
            lines[number]["value"] = value
        if is_effect:
            lines[number] |= store.apply(number, step, value)
        else:
            lines[number] |= store.begin(number, step)
    return lines


@dataclass(slots=True)
class Register:
    """One value for each key."""

    held: dict[str, str | None] = field(default_factory=dict)

    def begin(self, number: int, step: Step) -> Line:
        return {}

    def apply(self, number: int, step: Step, value: str) -> Line:
        if step.op == "read":
            return {"value": self.held.get(step.key)}
        self.held[step.key] = value if step.op == "write" else None
        return {}


@dataclass(slots=True)
class Lagging(Register):
    """Shows what was there some writes ago."""

    past: dict[str, list[str | None]] = field(default_factory=dict)

    def apply(self, number: int, step: Step, value: str) -> Line:
        past = self.past.setdefault(step.key, [None])
        if step.op == "read":
            return {"value": past[-1 - number % len(past)]}
        Register.apply(self, number, step, value)
        past.append(self.held[step.key])
        return {}


@dataclass(slots=True)
class Siblings:
    """Keeps what nobody replaced; a write replaces what its client was shown last.

    Attributes:
        held: values by the number of their write, for each key.
        known: what a client was shown of a key.
        replaced: by a write under way.
    """

    held: dict[str, dict[int, str]] = field(default_factory=lambda: {"j": {}, "k": {}})
    known: dict[tuple[int, str], dict[int, str]] = field(default_factory=dict)
    replaced: dict[int, dict[int, str]] = field(default_factory=dict)

    def begin(self, number: int, step: Step) -> Line:
        if step.op == "read":
            return {}
        known = {} if step.is_blind else self.known.get((step.client, step.key), {})
        self.replaced[number] = known
        return {"saw": [*known.values()]}

    def apply(self, number: int, step: Step, value: str) -> Line:
        held = self.held[step.key]
        if step.op == "read":
            if step.result == "ok":
                self.known[step.client, step.key] = dict(held)
            return {"values": [*held.values()]}
        for write in self.replaced[number]:
            held.pop(write, None)
        if step.op == "write":
            held[number] = value
        return {}
