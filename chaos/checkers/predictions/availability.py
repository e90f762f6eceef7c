"""Predicts exactly which requests can succeed under a fault, from each key's preference list.

The prediction holds once every node's failure detector has noticed the fault. Before that, it
is an upper bound, which hedging usually reaches. It assumes that the store behaves as follows:

* The node that receives a read coordinates it (Dynamo 6.4), and queries the primaries that it can
  reach. A sloppy read replaces each unreachable primary with the next reachable stand-in. R
  successful replies are enough. "Not found" is a successful reply, but from a stand-in it counts
  only once no primary's reply is pending.
* A primary coordinates a write. Any other node forwards the write to the primaries that it reaches,
  one after the other, until one of them reaches a quorum. A primary never forwards a write. A node
  that reaches no primary coordinates the write itself, which can succeed only with a sloppy quorum.
* W counts the distinct nodes that the coordinator reaches, including itself, and at most N nodes
  are asked. Two nodes therefore cannot meet W=3, even with a sloppy quorum.
* PR and PW count only the primaries among the nodes that reply.
* A deletion with a context is a write.

`reaches(a, b)` is true only if both a request from `a` to `b` and its reply arrive.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, NamedTuple

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, KeyPlacement, Operation, Trial
from chaos.checkers.support.objects import Place
from chaos.faults.links import CutKind, Direction, unanswered_pairs

Reaches = Callable[[str, str], bool]
"""Takes a coordinator and a node, and tells whether both a request and its reply get through.

A node that cannot reach itself is not serving at all.
"""

READ: Final = "read"
WRITE: Final = "write"


class RequestTarget(NamedTuple):
    """A request's bucket and key, and the node that was asked."""

    place: Place
    node: str


def predicted_answered_percent(
    asked: Mapping[RequestTarget, float],
    placements: Iterable[KeyPlacement],
    mode: ConsistencyMode,
    action: str,
    reaches: Reaches,
) -> float | None:
    """The percentage of requests that can succeed; None if there are none.

    `asked` counts each request (`count_requests_by_target`); those without a placement are left
    out. `action` is `READ` or `WRITE`.
    """
    primaries = {(placement.bucket, placement.key): placement for placement in placements}
    known = {request: count for request, count in asked.items() if request.place in primaries}
    total = sum(known.values())
    if not total:
        return None
    answered = sum(
        count
        for request, count in known.items()
        if can_be_answered(primaries[request.place], mode, action, request.node, reaches)
    )
    return 100 * answered / total


def can_be_answered(
    placement: KeyPlacement, mode: ConsistencyMode, action: str, node: str, reaches: Reaches
) -> bool:
    """Whether a request to `node` for a key with this placement can succeed."""
    if not reaches(node, node):
        return False

    def has_quorum(coordinator: str, nodes: int, primaries: int) -> bool:
        asked = _slots(placement, mode, coordinator, reaches)
        return (
            len(asked) >= max(nodes, 1) and len(set(asked) & set(placement.primaries)) >= primaries
        )

    if action == READ:
        return has_quorum(node, mode.r, mode.pr)
    coordinators = [node]
    if node not in placement.primaries:
        coordinators = [primary for primary in placement.primaries if reaches(node, primary)] or [
            node
        ]
    return any(has_quorum(coordinator, mode.w, mode.pw) for coordinator in coordinators)


def _slots(
    placement: KeyPlacement, mode: ConsistencyMode, coordinator: str, reaches: Reaches
) -> list[str]:
    """The nodes that a coordinator asks: reachable primaries, and stand-ins if it is sloppy."""
    primaries = [node for node in placement.primaries if reaches(coordinator, node)]
    if not mode.sloppy:
        return primaries
    stand_ins = [node for node in placement.stand_ins if reaches(coordinator, node)]
    return primaries + stand_ins[: len(placement.primaries) - len(primaries)]


# ---- reachability


def reachability_with_cuts(cut: Collection[tuple[str, str]]) -> Reaches:
    """A `Reaches` in which all nodes reach each other, except these (coordinator, node) pairs."""
    broken = frozenset(cut)
    return lambda coordinator, node: (coordinator, node) not in broken


def reachability_without_nodes(nodes: Collection[str]) -> Reaches:
    """A `Reaches` in which these nodes are dead, and all others reach each other."""
    return lambda coordinator, node: coordinator not in nodes and node not in nodes


def reachability_in_trial(trial: Trial) -> Reaches:
    """The `Reaches` of a trial whose faults were all active at the same time."""
    down = set[str]()
    cut = set[tuple[str, str]]()
    for fault in trial.head.faults:
        if fault.kind in ("kill", "pause"):
            down |= set(fault.targets)
        elif fault.kind == "cut":
            kind = CutKind(trial.head.cut or CutKind.DROP)
            cut |= unanswered_pairs(map(Direction.parse, fault.targets), kind)
    connected = reachability_with_cuts(cut)
    alive = reachability_without_nodes(down)
    return lambda coordinator, node: connected(coordinator, node) and alive(coordinator, node)


# ---- requests


def count_requests_by_target(
    operations: Iterable[Operation], action: str
) -> Counter[RequestTarget]:
    """Count the reads or writes (`action`) by key and asked node, to weight the prediction."""
    return Counter(
        RequestTarget(operation.bucket_and_key, operation.node)
        for operation in operations
        if (operation.action is Action.GET) == (action == READ)
    )
