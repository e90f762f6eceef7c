"""A fault as a value, which can be parsed, printed and described. `kinds.py` lists its kinds.

fault = Fault.parse("split n1,n2").resolve_nodes(["n1", "n2", "n3", "n4", "n5"])
str(fault)        # split n1,n2 n3,n4,n5
fault.sentence    # n1 and n2 are cut off from n3, n4 and n5
fault.python_call        # split("n1,n2", "n3,n4,n5")
"""

import json
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Self

from chaos.errors import SettingError
from chaos.faults import links
from chaos.faults.kinds import KINDS, OPTIONS, REPETITION_OPTIONS, FaultKind, FaultScope
from chaos.faults.links import CutKind, Direction, Link, Stream, Toxic, TrafficKind
from dynamo.core.reports.wording import list_nodes, subject_and_verb
from dynamo.core.support.typos import probably_meant_name

Group = tuple[str, ...]

_FLAGS: Final = {option.flag: name for name, option in OPTIONS.items()}


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault, without its start and end. Invalid fields raise `SettingError`.

    A link fault with a single group affects the links between that group and all other nodes.

    Attributes:
        kind: a key of `KINDS`.
        groups: the groups of nodes that it applies to. An experiment may name its clients too.
        one_way: only what the first group sends is affected.
        only: restricts the fault to `requests` or to `replies`.
        how: what a cut does with the bytes (`CutKind`); by default it drops them.
        percent: the percentage of packets that are lost.
        offset_s: how far the nodes' clocks are ahead.
        every_s: if not None, the fault repeats with this period until it is ended.
        lasts_s: the duration of each occurrence of a repeating fault.
    """

    kind: str
    groups: tuple[Group, ...]
    one_way: bool = False
    only: str = ""
    how: str = ""
    delay_ms: int = 0
    jitter_ms: int = 0
    kb_per_s: int = 0
    size_bytes: int = 0
    percent: float = 0.0
    offset_s: float = 0.0
    every_s: float | None = None
    lasts_s: float | None = None

    def __post_init__(self) -> None:
        row = find_kind(self.kind)
        given = {name for name in OPTIONS if getattr(self, name)}.difference(REPETITION_OPTIONS)
        groups_max = 2 if self.one_way else row.groups[-1]
        if not row.groups[0] <= len(self.groups) <= groups_max or given - row.options.keys():
            raise _usage_error(self.kind)
        _require_distinct(self.nodes)
        for name, value in {**self.options, **self._repetition}.items():
            if not OPTIONS[name].allows(value):
                raise SettingError(OPTIONS[name].rule)
        if self._repetition:
            self._require_valid_repetition()
        if self.jitter_ms > self.delay_ms:
            raise SettingError(
                f"jitter ({self.jitter_ms} ms) must not exceed the delay ({self.delay_ms} ms)"
            )
        if self.only == TrafficKind.REPLIES and self.how == CutKind.REFUSE:
            raise SettingError("replies cannot be refused on their own; drop or stall them instead")

    def _require_valid_repetition(self) -> None:
        if not KINDS[self.kind].can_repeat:
            raise SettingError(
                f"{self.kind} cannot repeat, because the node must be rebuilt afterwards; inject it"
                " once, or repeat kill instead"
            )
        if self.every_s is None or self.lasts_s is None:
            raise SettingError(
                "a repeating fault requires both a period and a duration, such as `--every-s 4"
                " --lasts-s 1` in a command, or `every_s=4, lasts_s=1` in Python"
            )
        if self.every_s <= self.lasts_s:
            raise SettingError(
                f"the period ({self.every_s:g} s) must be longer than the fault"
                f" ({self.lasts_s:g} s), or the fault would never end; increase every_s or reduce"
                " lasts_s"
            )

    @classmethod
    def of(cls, kind: str, *groups: str | Sequence[str], **options: Any) -> Self:  # noqa: ANN401
        """Create a fault with the defaults of its kind. A group of nodes is "n1,n2", or a list."""
        if not options.keys() <= OPTIONS.keys():
            raise _usage_error(kind)
        return cls(kind, tuple(map(_names_in, groups)), **{**find_kind(kind).options, **options})

    @classmethod
    def on_stream(cls, kind: str, link: Link, stream: Stream, **options: Any) -> Self:  # noqa: ANN401
        """Create a fault that affects either the requests or the replies on one link."""
        ends, only = (link, "requests") if stream is Stream.UPSTREAM else (link[::-1], "replies")
        return cls.of(kind, *ends, one_way=True, only=only, **options)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse text such as "cut n1 n2 --one-way", as `str` writes it. Raises `SettingError`."""
        kind, *words = re.sub(r"(--[\w-]+)=", r"\1 ", re.sub(r"\s*,\s*", ",", text)).split() or [""]
        row = find_kind(kind)
        groups = list[str]()
        options = dict[str, Any]()
        try:
            if _FLAGS[""] in row.options:  # this value follows the nodes
                options[_FLAGS[""]] = float(words.pop(1))
            while words:
                if not (word := words.pop(0)).startswith("-"):
                    groups.append(word)
                    continue
                name = _FLAGS[word]
                if name in options or name not in (*row.options, *REPETITION_OPTIONS):
                    raise _usage_error(kind)
                value_type = OPTIONS[name].value_type
                options[name] = value_type is bool or value_type(words.pop(0))
        except (LookupError, ValueError):
            raise _usage_error(kind) from None
        return cls.of(kind, *groups, **options)

    def __str__(self) -> str:
        words = [self.kind, *map(",".join, self.groups)]
        for name, value in self._written_options.items():
            flag = OPTIONS[name].flag
            if not flag:
                words.append(f"{value:+.10g}")
            elif isinstance(value, float):
                words.append(f"{flag} {value:.10g}")
            else:
                words.append(flag if value is True else f"{flag} {value}")
        return " ".join(words)

    @property
    def python_call(self) -> str:
        """The Python source of the fixture call that injects this fault, such as `kill("n1")`."""
        arguments = [json.dumps(",".join(group)) for group in self.groups]
        for name, value in self._written_options.items():
            text = f"{value:.10g}" if isinstance(value, float) else str(value)
            arguments.append(f"{name}={json.dumps(text) if isinstance(value, str) else text}")
        return f"{self.kind.replace('-', '_')}({', '.join(arguments)})"

    @property
    def sentence(self) -> str:
        """The fault in English, such as "n1 is killed", without a full stop."""
        text = KINDS[self.kind].sentence.format(**self.options, **_phrases(self))
        if self.how:
            text += f" (links {links.PAST[CutKind(self.how)]})"
        return f"{text} for {self.lasts_s:g} s every {self.every_s:g} s" if self.every_s else text

    @property
    def occurrence(self) -> Self:
        """The fault without its repetition."""
        return replace(self, every_s=None, lasts_s=None)

    @property
    def scope(self) -> FaultScope:
        """What the fault breaks: links, processes, disks or clocks."""
        return KINDS[self.kind].scope

    @property
    def is_link_fault(self) -> bool:
        """Whether the fault affects links rather than nodes."""
        return self.scope in (FaultScope.CUT, FaultScope.TRAFFIC)

    @property
    def has_no_effect(self) -> bool:
        """Whether it is a delay or a clock offset of 0, which only overrides an earlier one."""
        defaults = KINDS[self.kind].options
        needs_amount = defaults.get("delay_ms") or "offset_s" in defaults
        return bool(needs_amount) and not (self.delay_ms or self.offset_s)

    @property
    def nodes(self) -> Group:
        """All nodes in the fault's groups."""
        return tuple(node for group in self.groups for node in group)

    @property
    def options(self) -> Mapping[str, Any]:
        """The values of the options that its kind takes."""
        return {name: getattr(self, name) for name in KINDS[self.kind].options}

    @property
    def _written_options(self) -> Mapping[str, Any]:
        defaults = KINDS[self.kind].options
        written = {
            name: value
            for name, value in self.options.items()
            if value or defaults[name] or not OPTIONS[name].flag
        }
        return written | self._repetition

    @property
    def _repetition(self) -> dict[str, float]:
        values = {name: getattr(self, name) for name in REPETITION_OPTIONS}
        return {name: value for name, value in values.items() if value is not None}

    @property
    def cut_kind(self) -> CutKind:
        """Whether this cut drops bytes, stalls them, or refuses connections."""
        return CutKind(self.how or CutKind.DROP)

    def make_toxic(self, stream: Stream) -> Toxic | None:
        """The Toxiproxy toxic for this fault on one stream; None for a cut or a node fault."""
        toxic = KINDS[self.kind].toxic
        return toxic and toxic(stream, **self.options)

    def split_by_node(self) -> list[Self]:
        """Split a fault on several nodes into one fault per node."""
        return [replace(self, groups=((node,),)) for node in self.nodes]

    def resolve_nodes(self, nodes: Collection[str], clients: Collection[str] = ()) -> Self:
        """Validate the fault for a cluster of `nodes`, and return it.

        If a split leaves some nodes unnamed, they form an additional side in the result.

        Raises:
            SettingError: the fault names an unknown node, or would have no effect.
        """
        _require_known([name for name in self.nodes if name not in clients], nodes)
        rest = tuple(node for node in nodes if node not in self.nodes)
        if self.kind == "ring":
            links.majorities_ring_directions(self.nodes)
        elif self.kind == "split" and (rest or len(self.groups) > 1):
            return replace(self, groups=(*self.groups, rest)) if rest else self
        elif self.kind == "split":
            raise SettingError(
                "split requires at least two groups of nodes, for example: n1,n2 n3,n4,n5"
            )
        elif self.is_link_fault and self.kind != "lose-replies" and not (rest or self.groups[1:]):
            raise SettingError(
                f"there are no other nodes for {','.join(self.nodes)} to connect to; add a node"
                " first"
            )
        return self

    def directions(
        self, nodes: Collection[str], clients: Collection[str] = ()
    ) -> frozenset[Direction]:
        """The (sender, receiver) directions that a link fault affects; empty for a node fault."""
        sides = self.resolve_nodes(nodes, clients).groups
        if not self.is_link_fault:
            return frozenset()
        if self.kind == "ring":
            return links.majorities_ring_directions(self.nodes)
        if self.kind == "lose-replies":
            return links.narrow_to_traffic(TrafficKind.REPLIES, links.one_way(self.nodes, clients))
        if len(sides) == 1:
            sides = (*sides, tuple(node for node in nodes if node not in self.nodes))
        found = links.one_way(*sides) if self.one_way else links.split(sides)
        at_nodes = (
            direction
            for direction in found
            if direction.source in nodes or direction.target in nodes
        )
        return links.narrow_to_traffic(TrafficKind(self.only or TrafficKind.ALL), at_nodes)


def _phrases(fault: Fault) -> dict[str, str]:
    """The values for the placeholders in the `sentence` templates of `KINDS`."""
    first, *others = fault.groups
    second = list_nodes(others[0]) if others else "the other nodes"
    sides = " | ".join(map(", ".join, fault.groups))
    are = subject_and_verb(first, "is", "are")
    messages = fault.only or "messages"
    plural, verb = ("s", "are") if len(first) > 1 else ("", "is")
    if fault.one_way:
        messages += f" from {list_nodes(first)} to {second}"
    else:
        messages += (
            f" between {sides}" if others[1:] else f" between {', '.join(first)} and {second}"
        )
    if fault.only:
        separation = f"{messages} are lost"
    elif fault.one_way:
        separation = f"{list_nodes(first)} cannot send to {second}"
    else:
        separation = f"the network is split into {sides}" if others[1:] else ""
    offset = f"{abs(fault.offset_s):.10g} s {'behind' if fault.offset_s < 0 else 'ahead'}"
    return {
        "nodes": list_nodes(first),
        "nodes_are": are,
        "nodes_carry": subject_and_verb(first, "carries", "carry"),
        "disks_are": f"the disk{plural} of {list_nodes(first)} {verb}",
        "their_disks_are": "their disks are" if plural else "its disk is",
        "clocks_are": f"the clock{plural} of {list_nodes(first)} {verb}",
        "messages": messages,
        "separation": separation or f"{are} cut off from {second}",
        "delay": f"{fault.delay_ms}±{fault.jitter_ms}" if fault.jitter_ms else str(fault.delay_ms),
        "offset": offset if fault.offset_s else "right",
    }


def find_kind(name: str) -> FaultKind:
    """The entry of `KINDS` with this name. Raises `SettingError` if there is none."""
    if name not in KINDS:
        meant = probably_meant_name(name[:40], KINDS)
        hint = f"did you mean {meant!r}?" if meant else f"valid faults are {', '.join(KINDS)}"
        raise SettingError(f"unknown fault {name!r:.40}; {hint}")
    return KINDS[name]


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
    if isinstance(group, str):
        return tuple(name.strip() for name in group.split(","))
    if isinstance(group, list | tuple) and group and all(isinstance(name, str) for name in group):
        return tuple(group)
    raise SettingError(
        f'a group of nodes must be a single string such as "n1,n2", got {group!r:.40}'
    )


def _require_distinct(names: Sequence[str]) -> None:
    seen = set()
    for name in names:
        if not name:
            raise SettingError(
                "empty node name; separate nodes with commas and no spaces, as in n1,n2"
            )
        if name in seen:
            raise SettingError(f"node {name:.40} is listed more than once")
        seen.add(name)


def _require_known(names: Sequence[str], known: Collection[str]) -> None:
    for name in names:
        if name not in known:
            raise SettingError(f"unknown node {name!r:.40}; valid nodes are {','.join(known)}")


def _usage_error(kind: str) -> SettingError:
    return SettingError(
        f"invalid fault syntax; expected `{find_kind(kind).example}`, with groups written as n1,n2"
    )
