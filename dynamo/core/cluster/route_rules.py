"""Decides which successful replies complete a request, once for all routes of the same shape.

A `Tally` is too costly for every request. A request only records who has replied, as one bit for
each slot of the route, and looks that number up in a *rule*. The rule asks `Tally` and the majority
rule (`core/quorums/grace.py`) the first time, and then remembers the answer. Dead primaries,
stand-ins, moves and `node_confirms` therefore need no quorum logic of their own.

    slots A, B and D (standing in for C), W = 2
    A        0b001   BELOW_QUORUM
    A, D     0b101   LACKS_PRIMARIES
    A, B     0b011   COMPLETE

A rule assumes that the other nodes may still reply. After a failure, the request needs a `Tally`.
"""

import enum
from collections.abc import Callable, Hashable
from functools import lru_cache, partial
from typing import Final

from dynamo.core.cluster.preference_list import Route, Slot
from dynamo.core.quorums.grace import primaries_to_await
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.quorums.requirements import Sets
from dynamo.core.quorums.tally import QuorumVerdict

RULES_MAX: Final = 512
"""The most cached rules. Clients choose their quorums, so the number has no natural limit."""

ANSWERS_MAX: Final = 128
"""The most answers that one rule remembers. This covers all subsets of seven nodes."""

ALL_SLOTS: Final = -1
"""The bit mask in which every node of a route has replied."""


class Progress(enum.Enum):
    """How far a set of successful replies takes a request."""

    BELOW_QUORUM = "they do not meet the quorum"
    LACKS_PRIMARIES = "they meet the quorum, but not the majority rule"
    COMPLETE = "they meet both"


# Aliases, because each reply is tested and a global is faster than an enum member.
BELOW_QUORUM: Final = Progress.BELOW_QUORUM
LACKS_PRIMARIES: Final = Progress.LACKS_PRIMARIES
COMPLETE: Final = Progress.COMPLETE

QuorumRule = Callable[[int], Progress]
"""Evaluates a bit mask, in which bit i is set if the node in the route's slot i has succeeded."""


class QuorumRules:
    """A bounded cache of rules. Routes that differ only in their nodes' names share a rule."""

    def __init__(self) -> None:
        self._rules: dict[Hashable, QuorumRule] = {}
        self._shape_of = lru_cache(maxsize=4096)(_shape_of)

    def rule_for(self, route: Route, quorum: ReadQuorum | WriteQuorum) -> QuorumRule:
        """The rule for a request. A read may count a stand-in only through a `ReadTally`."""
        preference = route.preference
        shape = self._shape_of(route.slots, len(preference.primaries), preference.joint_sets)
        if preference.has_shared_machine or (quorum.node_confirms and preference.machines):
            shape = shape, _machine_shape_of(route)
        rule = self._rules.get((shape, quorum))
        if rule is None:
            if len(self._rules) >= RULES_MAX:
                self._rules.clear()
            rule = lru_cache(maxsize=ANSWERS_MAX)(partial(evaluate_replies, route, quorum))
            self._rules[shape, quorum] = rule
        return rule


def evaluate_replies(route: Route, quorum: ReadQuorum | WriteQuorum, mask: int) -> Progress:
    """What a rule returns, computed without a cache."""
    preference = route.preference
    tally = preference.new_tally(quorum, route.slots)
    for node, _ in slots_in(route, mask):
        tally.record_success(node)
    if tally.verdict is not QuorumVerdict.MET:
        return BELOW_QUORUM
    if primaries_to_await(quorum, preference.replica_sets, tally.succeeded, tally.awaited):
        return LACKS_PRIMARIES
    return COMPLETE


def slots_in(route: Route, mask: int) -> list[Slot]:
    """The slots of a route whose bits are set in `mask`."""
    return [slot for position, slot in enumerate(route.slots) if mask >> position & 1]


def _machine_shape_of(route: Route) -> Hashable:
    """Which of a route's nodes, and of the primaries that they replace, share a machine."""
    preference = route.preference
    machines = [preference.machines[node] for slot in route.slots for node in slot if node]
    return preference.machines_max, *map(machines.index, machines)


def _shape_of(slots: tuple[Slot, ...], primary_count: int, sets: Sets) -> Hashable:
    """The sizes of the replica sets, and for each slot its role and the sets in which it counts."""
    roles = [
        (stands_in_for is None, *[(stands_in_for or node) in nodes for nodes in sets])
        for node, stands_in_for in slots
    ]
    return primary_count, *map(len, sets), *roles
