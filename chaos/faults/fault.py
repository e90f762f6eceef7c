"""The text syntax of faults, shared by the demo, the pytest fixtures and experiment files.

    fault = FaultSpec.parse("split n1,n2").among(["n1", "n2", "n3", "n4", "n5"])
    str(fault)        # split n1,n2 n3,n4,n5
    fault.sentence    # n1 and n2 are cut off from n3, n4 and n5
    fault.call        # split("n1,n2", "n3,n4,n5")

A fault's first word is its *verb*. `VERBS` has an entry for each, which defines all these forms.
"""

import json
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from chaos.errors import SettingError
from chaos.faults import links
from chaos.faults.links import CutKind, Direction, Link, Stream, Toxic
from chaos.faults.plans import ClockOff, Cut, Disturbed, FaultPlan, Killed, Paused
from dynamo.core.reports.wording import list_nodes, subject_and_verb
from dynamo.core.typos import suspected_name

DELAY_MS_DEFAULT: Final = 200
DELAY_MS_MAX: Final = 5000
CLOCK_OFFSET_S_MAX: Final = 86_400

LOST_REPLY: Final = links.reset_peer(Stream.DOWNSTREAM)
"""The toxic for `lose-replies`. It resets the connection instead of dropping the reply silently, so
that a client without a timeout does not hang."""

Group = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class FaultSpec:
    """One fault, without its start and duration. Invalid fields raise `SettingError`.

    Attributes:
        verb: a key of `VERBS`.
        groups: the groups of nodes that follow the verb.
        one_way: for `cut`: only what the first group sends is dropped.
        delay_ms: for `delay`: the added latency in each direction.
        offset_s: for `clock`: how far the nodes' clocks are ahead.
    """

    verb: str
    groups: tuple[Group, ...]
    one_way: bool = False
    delay_ms: int = 0
    offset_s: float = 0.0

    def __post_init__(self) -> None:
        row = _verb_named(self.verb)
        extras = {name for name in ("one_way", "delay_ms", "offset_s") if getattr(self, name)}
        if len(self.groups) not in row.groups or extras - {row.extra}:
            raise _misspelled(self.verb)
        _require_distinct(self.nodes)
        if not (type(self.delay_ms) is int and 0 <= self.delay_ms <= DELAY_MS_MAX):
            raise SettingError(f"a delay is from 0 to {DELAY_MS_MAX} whole ms; for more, use cut")
        if not abs(self.offset_s) <= CLOCK_OFFSET_S_MAX:
            raise SettingError(f"a clock can be wrong by up to {CLOCK_OFFSET_S_MAX} s")

    @classmethod
    def of(
        cls, verb: str, *groups: str, one_way: bool = False, delay_ms: int = 0, offset_s: float = 0
    ) -> "FaultSpec":
        """Create a fault from groups of nodes that are given as strings, such as "n1,n2"."""
        return cls(verb, tuple(map(_names_in, groups)), one_way, delay_ms, offset_s)

    @classmethod
    def parse(cls, text: str) -> "FaultSpec":
        """Parse text such as "cut n1 n2 --one-way", as `str` writes it. Raises `SettingError`."""
        verb, *words = re.sub(r"\s*,\s*", ",", text).replace("--ms=", "--ms ").split() or [""]
        extra, one_way, delay_ms, offset_s = _verb_named(verb).extra, False, 0, 0.0
        try:
            if extra == "one_way" and (one_way := "--one-way" in words):
                words.remove("--one-way")
            elif extra == "delay_ms" and "--ms" in words:
                delay_ms = int(words.pop(words.index("--ms") + 1))
                words.remove("--ms")
            elif extra == "delay_ms":
                delay_ms = DELAY_MS_DEFAULT
            elif extra == "offset_s":
                offset_s = float(words.pop())
        except (IndexError, ValueError):
            raise _misspelled(verb) from None
        if any(word.startswith("-") for word in words):
            raise _misspelled(verb)
        return cls.of(verb, *words, one_way=one_way, delay_ms=delay_ms, offset_s=offset_s)

    def __str__(self) -> str:
        extras = {
            "one_way": "--one-way" * self.one_way,
            "delay_ms": f"--ms {self.delay_ms}",
            "offset_s": f"{self.offset_s:+.10g}",
        }
        words = [self.verb, *map(",".join, self.groups), extras.get(VERBS[self.verb].extra)]
        return " ".join(filter(None, words))

    @property
    def call(self) -> str:
        """The Python source of the fixture call that injects this fault, such as `kill("n1")`."""
        extras = {
            "one_way": "one_way=True" * self.one_way,
            "delay_ms": f"delay_ms={self.delay_ms}",
            "offset_s": f"offset_s={self.offset_s:.10g}",
        }
        groups = (json.dumps(",".join(group)) for group in self.groups)
        arguments = filter(None, [*groups, extras.get(VERBS[self.verb].extra)])
        return f"{self.verb.replace('-', '_')}({', '.join(arguments)})"

    @property
    def sentence(self) -> str:
        """The fault in English, such as "n1 is killed", without a full stop."""
        return VERBS[self.verb].sentence(self)

    @property
    def nodes(self) -> Group:
        """All nodes in the fault's groups."""
        return tuple(node for group in self.groups for node in group)

    def among(self, nodes: Collection[str]) -> "FaultSpec":
        """Validate the fault for a cluster of `nodes`. Nodes that a split omits become a new side.

        Raises:
            SettingError: the fault names an unknown node, or would have no effect.
        """
        _require_known(self.nodes, nodes)
        rest = tuple(node for node in nodes if node not in self.nodes)
        if len(self.groups) == 1 and not rest and self.verb == "split":
            raise SettingError("a split needs two sides, such as: n1,n2 n3,n4,n5")
        if len(nodes) == 1 and self.verb == "delay":
            raise SettingError(f"{self.nodes[0]} has no link to another node; add one first")
        return replace(self, groups=(*self.groups, rest)) if rest and self.verb == "split" else self

    def ways(self, nodes: Collection[str]) -> frozenset[Direction]:
        """The link directions that a split, cut or delay affects; empty for other faults."""
        groups = self.among(nodes).groups
        if self.verb == "delay" and len(groups) == 1:
            return links.split([*groups, nodes])
        return links.one_way(*groups) if self.one_way else links.split(groups)

    def plans(
        self, nodes: Collection[str], clients: Collection[str] = (), kind: CutKind = CutKind.DROP
    ) -> tuple[FaultPlan, ...]:
        """The `FaultPlan`s that together implement this fault. `lose-replies` needs `clients`."""
        return tuple(VERBS[self.verb].plans(self.among(nodes), _PlanContext(nodes, clients, kind)))


class _PlanContext(NamedTuple):
    nodes: Collection[str]
    clients: Collection[str]
    kind: CutKind


class Verb(NamedTuple):
    """A kind of fault.

    Attributes:
        example: correct usage, shown in the message for a syntax error.
        groups: how many groups of nodes it takes.
        extra: the name of the optional `FaultSpec` field that this kind uses, such as `delay_ms`;
            "" if it uses none.
    """

    example: str
    groups: range
    sentence: Callable[[FaultSpec], str]
    plans: Callable[[FaultSpec, _PlanContext], Iterable[FaultPlan]]
    extra: str = ""


def _are(fault: FaultSpec) -> str:
    return subject_and_verb(fault.groups[0], "is", "are")


def _others(fault: FaultSpec) -> str:
    return list_nodes(fault.groups[1]) if fault.groups[1:] else "the other nodes"


def _say_cut(fault: FaultSpec) -> str:
    if fault.one_way:
        return f"{list_nodes(fault.groups[0])} cannot send to {_others(fault)}"
    if len(fault.groups) > 2:
        return f"the network is split into {' | '.join(map(', '.join, fault.groups))}"
    return f"{_are(fault)} cut off from {_others(fault)}"


def _say_delay(fault: FaultSpec) -> str:
    between = f"between {', '.join(fault.groups[0])} and {_others(fault)}"
    return f"messages {between} take {fault.delay_ms} ms longer"


def _say_lost_replies(fault: FaultSpec) -> str:
    carry = subject_and_verb(fault.nodes, "carries", "carry")
    return f"{carry} out clients' requests, but the replies are lost"


def _say_clock(fault: FaultSpec) -> str:
    whose = "clock of {} is" if len(fault.nodes) == 1 else "clocks of {} are"
    how = f"{abs(fault.offset_s):.10g} s {'behind' if fault.offset_s < 0 else 'ahead'}"
    return f"the {whose.format(list_nodes(fault.nodes))} {how if fault.offset_s else 'right'}"


def _cut(fault: FaultSpec, lab: _PlanContext) -> Iterable[FaultPlan]:
    yield Cut(ways=fault.ways(lab.nodes), kind=lab.kind, said=fault.sentence)


def _delay(fault: FaultSpec, lab: _PlanContext) -> Iterable[FaultPlan]:
    toxics: dict[Link, list[Toxic]] = {}
    for way in sorted(fault.ways(lab.nodes)):
        for link, stream in way.streams:
            toxics.setdefault(link, []).append(links.latency(stream, fault.delay_ms))
    yield Disturbed(kind="latency", toxics=toxics, said=fault.sentence)


def _lose_replies(fault: FaultSpec, lab: _PlanContext) -> Iterable[FaultPlan]:
    toxics = {Link(client, node): [LOST_REPLY] for client in lab.clients for node in fault.nodes}
    yield Disturbed(kind="reset", toxics=toxics, said=fault.sentence)


_ONE: Final = range(1, 2)

VERBS: Final = {
    "split": Verb("split n1,n2 n3,n4,n5", range(1, 1000), _say_cut, _cut),
    "cut": Verb("cut n1 n2 [--one-way]", range(2, 3), _say_cut, _cut, "one_way"),
    "delay": Verb("delay n1 [n2] --ms 200", range(1, 3), _say_delay, _delay, "delay_ms"),
    "kill": Verb(
        "kill n1",
        _ONE,
        lambda fault: f"{_are(fault)} killed",
        lambda fault, _: [Killed(nodes=fault.nodes)],
    ),
    "pause": Verb(
        "pause n1",
        _ONE,
        lambda fault: f"{_are(fault)} paused",
        lambda fault, _: [Paused(node=node) for node in fault.nodes],
    ),
    "lose-replies": Verb("lose-replies n1", _ONE, _say_lost_replies, _lose_replies),
    "clock": Verb(
        "clock n1 +30",
        _ONE,
        _say_clock,
        lambda fault, _: [ClockOff(node=node, offset_s=fault.offset_s) for node in fault.nodes],
        "offset_s",
    ),
}


def parse_groups(groups: Iterable[str], known: Collection[str]) -> list[list[str]]:
    """Parse groups of nodes, each a string such as "n1,n2", into lists of names.

    Raises:
        SettingError: a node is unknown, or named twice.
    """
    parsed = [list(_names_in(group)) for group in groups]
    names = [name for group in parsed for name in group]
    _require_distinct(names)
    _require_known(names, known)
    return parsed


def _names_in(group: object) -> Group:
    if not isinstance(group, str):
        raise SettingError(f'a group of nodes is one text, such as "n1,n2", not {group!r:.40}')
    return tuple(name.strip() for name in group.split(","))


def _require_distinct(names: Sequence[str]) -> None:
    seen = set()
    for name in names:
        if not name:
            raise SettingError("a name is empty; write a group of nodes without spaces, as n1,n2")
        if name in seen:
            raise SettingError(f"{name:.40} is named twice; name each node once")
        seen.add(name)


def _require_known(names: Sequence[str], known: Collection[str]) -> None:
    for name in names:
        if name not in known:
            raise SettingError(f"there is no node {name!r:.40}; the nodes are {','.join(known)}")


def _verb_named(verb: str) -> Verb:
    if verb not in VERBS:
        meant = suspected_name(verb[:40], VERBS)
        hint = f"did you mean {meant!r}?" if meant else f"the faults are {', '.join(VERBS)}"
        raise SettingError(f"there is no fault {verb!r:.40}; {hint}")
    return VERBS[verb]


def _misspelled(verb: str) -> SettingError:
    return SettingError(f"write this fault as `{VERBS[verb].example}`, and a group as n1,n2")
