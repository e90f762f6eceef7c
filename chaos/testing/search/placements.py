"""Lists the faults that a systematic search tries at the requests of a run. No IO.

The faults depend on the request: its node, its key's primaries, and whether it is a write.
Equivalent faults are omitted. To a client, for example, a read whose reply is lost is
indistinguishable from a read that never arrived.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import chain, combinations
from typing import Final, NamedTuple

from chaos.faults.fault import Fault
from chaos.faults.generator import DEFAULT_KINDS
from chaos.simulation.requests import SeenRequest
from chaos.testing.runs.cases import CallerFault, PlacedFault, RunResult

SEARCHED_KINDS: Final = (*DEFAULT_KINDS, CallerFault.LOSE_REQUEST.kind, CallerFault.PAUSE.kind)
"""The kinds of fault that a search tries by default."""

Placement = tuple[PlacedFault, ...]
"""What the search counts as a single fault. It may have two parts: for example, a network partition
is combined with a pause of the caller, so that the nodes have time to notice it.
"""

_NOTICE_S: Final = 4.5
_LONG_S: Final = 5.0
"""The usual duration of a fault. Every fault must end, or a retrying application would hang."""

_PAUSE_S: Final = 15.0
_PAUSE_S_MAX: Final = 70.0
"""A caller's pause lasts at least `_PAUSE_S`, and outlasts each of the run's locks with a TTL below
this. A much longer pause would make the nodes close the caller's idle connections."""

_STALL_S: Final = 6.0
_REAL_READ_STALL_S: Final = 3.0
"""How long a paused node keeps a request waiting. Behind real ports that takes real time."""

_DELAY_MS: Final = 1000
_CLOCK_OFFSET_S: Final = 30

_VARIABLE_PARTS: Final = re.compile(r"[\w-]*\d[\w-]*|[\w-]{16,}|[\w-]*\.\.\.[\w-]*")


class _Choice(NamedTuple):
    """A fault and its duration, not yet placed at a request. With 0 s it ends with its request."""

    fault: Fault | CallerFault
    lasts_s: float = 0.0


@dataclass(frozen=True, slots=True)
class _Target:
    """The properties of a request that decide which faults are tried at it.

    Attributes:
        next_node: the next different node that receives a request for the key; "" if there is none.
        other_primaries: the primaries of each other key of a transaction.
    """

    nodes: tuple[str, ...]
    node: str
    primaries: tuple[str, ...]
    next_node: str
    is_write: bool
    pause_s: float
    stall_s: float
    other_primaries: tuple[tuple[str, ...], ...] = ()

    @property
    def coordinator(self) -> str:
        """A primary that is likely to coordinate the request."""
        return self.node if self.node in self.primaries else self.primaries[0]

    def split_off(self, side: Collection[str]) -> Fault:
        """The network partition between these nodes and the rest."""
        group = tuple(node for node in self.nodes if node in side)
        return Fault("split", (group,)).resolve_nodes(self.nodes)

    def list_two_node_splits(self, node: str, opposite: str) -> list[Fault]:
        """Splits that cut off `node` with one partner (not `opposite`), and at most one primary.

        Sloppy quorums work on such a side, and strict ones do not.
        """
        by_count: dict[int, Fault] = {}
        for partner in self.nodes:
            if partner not in (node, opposite):
                count = len({node, partner} & set(self.primaries))
                by_count.setdefault(count, self.split_off([node, partner]))
        return [by_count[count] for count in (1, 0) if count in by_count]

    def list_splits_between_keys(self) -> list[Fault]:
        """Splits that leave `node` with a majority for one key of a transaction, but not another.

        The transaction can then begin, but cannot finish.
        """
        splits: dict[bool, Fault] = {}
        others = [node for node in self.nodes if node != self.node]
        for partners in chain(combinations(others, 1), combinations(others, 2)):
            side = {self.node, *partners}
            has_majority = [
                2 * len(side.intersection(primaries)) > len(primaries)
                for primaries in (self.primaries, *self.other_primaries)
            ]
            if any(has_majority) and not all(has_majority):
                splits.setdefault(has_majority[0], self.split_off(side))
        return list(splits.values())


def request_signature(request: SeenRequest) -> tuple[str, ...]:
    """The request's node, command, and key with its numbers and ids masked.

    Requests that one line of code sends usually have the same signature.
    """
    return request.node, request.text.partition(" ")[0], _VARIABLE_PARTS.sub("*", request.key)


class FaultPlanner:
    """Lists which faults of these kinds to try at which requests, in a cluster of these nodes."""

    def __init__(self, nodes: Sequence[str], kinds: Collection[str]) -> None:
        self._nodes = tuple(nodes)
        self._kinds = frozenset(kinds)

    def list_single_faults(self, run: RunResult) -> list[Placement]:
        """List each fault at each request of a run, and the faults that begin before the first.

        The first of several similar requests (`request_signature`) is tried before the others, and
        the most promising faults come first. A search that runs out of budget has then tried the
        widest variety.
        """
        ranked: list[tuple[tuple[int, int, int], Placement]] = []
        seen = set[object]()
        for at, (request, target) in enumerate(zip(run.work, self._aim(run), strict=True), 1):
            is_repeated = (shape := request_signature(request)) in seen
            seen.add(shape)
            for rank, choices in enumerate(_choose_faults(target, self._kinds)):
                # Pipelined requests that are sent together share their faults.
                if (key := (choices, request.connection, request.sent_s)) not in seen:
                    ranked.append(((is_repeated, rank, at), _place(choices, at)))
                seen.add(key)
            if request.node not in seen:
                seen.add(request.node)
                early = _choose_early_faults(target)
                for rank, fault in enumerate(fault for fault in early if fault.kind in self._kinds):
                    ranked.append(((False, rank + 2, 0), (PlacedFault(fault, 0, _LONG_S),)))
        return list(
            dict.fromkeys(placement for _, placement in sorted(ranked, key=lambda entry: entry[0]))
        )

    def list_second_faults(self, run: RunResult) -> Iterator[tuple[int, list[Placement]]]:
        """For each request after the run's last fault has begun: its number, and its faults."""
        last = max(placed.at_request for placed in run.case.faults)
        for at, target in enumerate(self._aim(run), 1):
            if at > last:
                yield at, [_place(choices, at) for choices in _choose_faults(target, self._kinds)]

    def list_interleavings(self, runs: Sequence[RunResult]) -> list[Placement]:
        """List the pairs of pauses that switch between two callers twice.

        In each run that pauses one caller, a second caller is paused at a request that it sends
        during that pause, until after the first caller has resumed. A race usually opens between a
        read and the write that depends on it, so pauses before writes come first. As with single
        faults, similar requests are tried last.
        """
        ranked: list[tuple[tuple[bool, int], Placement]] = []
        seen = set[object]()
        for run in runs:
            if [placed.fault for placed in run.case.faults] != [CallerFault.PAUSE]:
                continue
            [first] = run.case.faults
            held = run.work[first.at_request - 1]
            resumed_s = next(span.until_s for span in run.spans if span.placed == first)
            for at, request in enumerate(run.work[first.at_request :], first.at_request + 1):
                if request.sent_s < resumed_s and request.connection != held.connection:
                    shapes = request_signature(held), request_signature(request)
                    rank = shapes in seen, [held.is_write, request.is_write].count(False)
                    seen.add(shapes)
                    second = PlacedFault(CallerFault.PAUSE, at, first.lasts_s + _LONG_S)
                    ranked.append((rank, (first, second)))
        return [placement for _, placement in sorted(ranked, key=lambda entry: entry[0])]

    def _aim(self, run: RunResult) -> list[_Target]:
        targets: list[_Target] = []
        later_nodes: dict[str, list[str]] = {}
        lease_s = max(
            (request.lease_s for request in run.requests if request.lease_s < _PAUSE_S_MAX),
            default=0,
        )
        for request in reversed(run.work):
            others = [node for node in later_nodes.get(request.key, ()) if node != request.node]
            later_nodes[request.key] = [request.node, *others]
            target = _Target(
                nodes=self._nodes,
                node=request.node,
                primaries=request.primaries or self._nodes[:3],
                next_node=next(iter(others), ""),
                is_write=request.is_write,
                pause_s=max(_PAUSE_S, round(lease_s + 1)),
                stall_s=_STALL_S
                if run.is_deterministic or request.is_write
                else _REAL_READ_STALL_S,
                other_primaries=tuple(request.other_keys.values()),
            )
            targets.append(target)
        return targets[::-1]


def _place(choices: Sequence[_Choice], at: int) -> Placement:
    return tuple(PlacedFault(fault, at, lasts_s) for fault, lasts_s in choices)


@lru_cache(256)
def _choose_faults(target: _Target, kinds: frozenset[str]) -> list[tuple[_Choice, ...]]:
    """The faults to try at one request, starting with those most likely to expose a bug."""
    node = target.node
    writes = target.is_write
    lost = _Choice(CallerFault.LOSE_REQUEST)
    killed = _Choice(CallerFault.KILL)
    others = [primary for primary in target.primaries if primary != node]
    splits = target.list_two_node_splits(node, target.next_node)
    if writes and target.next_node:  # the write succeeds, and the next reader's side lacks it
        opposite = target.list_two_node_splits(target.next_node, node)
        splits += opposite[:1] or [target.split_off([target.next_node])]
    notice = [_Choice(CallerFault.PAUSE, _NOTICE_S)] if CallerFault.PAUSE in kinds else []
    lagging = target.next_node if target.next_node in others else others[-1]
    choices: list[tuple[_Choice, ...]] = []
    if writes or CallerFault.LOSE_REQUEST not in kinds:
        choices.append((_Choice(Fault.of("lose-replies", node)),))
    choices += [(lost,), (killed,)]
    if writes:
        choices.append((killed, lost))
    choices += [
        (_Choice(CallerFault.PAUSE, target.pause_s),),
        *((_Choice(split, _NOTICE_S + _LONG_S), *notice) for split in splits),
        (_Choice(Fault.of("kill", node), _LONG_S),),
    ]
    if writes or "split" not in kinds:
        # The other primaries carry out the request, but their acknowledgements are lost.
        choices.append((_Choice(Fault.of("cut", others, node, one_way=True)),))
    choices += [
        (_Choice(target.split_off([node])),),
        *((_Choice(split, _LONG_S),) for split in target.list_splits_between_keys()),
        (_Choice(Fault.of("delay", lagging if writes else node, delay_ms=_DELAY_MS), 1.0),),
        (_Choice(_skew_clock(target, is_ahead=not writes), _LONG_S),),
        (_Choice(Fault.of("pause", node), target.stall_s),),
        *((_Choice(_aim_other_kind(kind, target), _LONG_S),) for kind in _other_kinds(kinds)),
    ]
    return [choice for choice in choices if choice[0].fault.kind in kinds]


def _choose_early_faults(target: _Target) -> list[Fault]:
    """The faults to begin before `under_faults` sends anything, so the nodes have noticed them.

    They aim at `target`, which is the first request to one of the nodes.
    """
    others = [primary for primary in target.primaries if primary != target.node]
    return [
        *target.list_two_node_splits(target.node, target.next_node),
        target.split_off([target.node]),
        Fault.of("kill", target.node),
        Fault.of("cut", target.node, others, one_way=True),
        _skew_clock(target, is_ahead=True),
        _skew_clock(target, is_ahead=False),
    ]


def _skew_clock(target: _Target, *, is_ahead: bool) -> Fault:
    offset_s = _CLOCK_OFFSET_S if is_ahead else -_CLOCK_OFFSET_S
    return Fault.of("clock", target.coordinator, offset_s=offset_s)


def _other_kinds(kinds: frozenset[str]) -> list[str]:
    return sorted(kinds - {*DEFAULT_KINDS, *CallerFault})


def _aim_other_kind(kind: str, target: _Target) -> Fault:
    """Aim `ring` and full or slow disks at all nodes, and any other fault at the coordinator.

    A single full or slow disk is invisible to clients, and wiping several disks loses data.
    """
    is_everywhere = kind in ("ring", "fill-disk", "slow-disk")
    return Fault.of(kind, target.nodes if is_everywhere else target.coordinator)
