"""Generates random faults for searches, `exec`, soak tests and the simulation tests. No IO.

A *shape* is a function that generates one pattern of fault. Some shapes target the nodes that a
request needs, and the others target arbitrary nodes. The cut shapes come from Jepsen. A kind of
fault that has no shape here is applied to a single node.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from random import Random
from typing import Final, NamedTuple

from chaos.faults.fault import Fault, Group
from chaos.faults.kinds import KINDS

DEFAULT_KINDS: Final = ("split", "cut", "delay", "kill", "pause", "lose-replies", "clock")
"""The kinds of fault that a fault search and `dynamo chaos exec` use by default."""

_CLOCK_OFFSETS_S: Final = (-300, -30, -5, 5, 30, 300)


class FaultTarget(NamedTuple):
    """The inputs for generating a fault: the cluster's `nodes`, and the request to disrupt.

    Attributes:
        node: the node that gets the request.
        primaries: the primaries of the request's key.
        asked: all nodes to which clients send requests.
    """

    rng: Random
    nodes: Sequence[str]
    node: str = ""
    primaries: Sequence[str] = ()
    asked: Sequence[str] = ()

    @classmethod
    def draw_at_random(cls, rng: Random, nodes: Sequence[str]) -> "FaultTarget":
        """A target for when no request is known: one node, chosen uniformly at random."""
        node = rng.choice(nodes)
        return cls(rng, nodes, node, [node], nodes)

    def in_cluster_order(self, names: Collection[str]) -> Group:
        """These nodes, in the cluster's order."""
        return tuple(node for node in self.nodes if node in names)

    def nodes_except(self, *names: str) -> list[str]:
        """All nodes except the given ones."""
        return [node for node in self.nodes if node not in names]

    def draw_nodes_to_break(self) -> Group:
        """Choose the nodes to break: the request's node, or some of its key's primaries."""
        if self.rng.random() < 0.5:
            return (self.node,)
        return self.in_cluster_order(
            self.rng.sample(self.primaries, self.rng.randint(1, len(self.primaries)))
        )

    def make_split(self, side: Collection[str]) -> Fault:
        """The split between these nodes and the others, with the smaller side first."""
        sides = self.in_cluster_order(side), self.in_cluster_order(self.nodes_except(*side))
        return Fault("split", tuple(sorted(sides, key=len)))


Shape = Callable[[FaultTarget], Fault]


# -- shapes that aim at a request ----------------------------------------------------------------


def _separate_clients(aim: FaultTarget) -> Fault:
    """Split the cluster roughly in half, separating two nodes that clients send requests to."""
    asked = [node for node in aim.asked if node != aim.node]
    rest = aim.nodes_except(aim.node, aim.rng.choice(asked or aim.nodes_except(aim.node)))
    count = (len(rest) + aim.rng.randint(0, 1)) // 2
    sides = [[aim.node, *aim.rng.sample(rest, count)] for _ in range(4)]
    # Prefer a split with a primary of the key on each side, since a client may decline to update a
    # key when it reaches no primary.
    return aim.make_split(max(sides, key=lambda side: 0 < len(set(side) & set(aim.primaries)) < 3))


def _other_primaries(aim: FaultTarget) -> Group:
    return aim.in_cluster_order(set(aim.primaries) - {aim.node} or aim.nodes_except(aim.node))


def _cut_one_way(aim: FaultTarget) -> Fault:
    groups = [(aim.node,), _other_primaries(aim)]
    aim.rng.shuffle(groups)
    return Fault.of("cut", *groups, one_way=True)


def _for_one_node(kind: str, **choices: Sequence[object]) -> Shape:
    def draw(aim: FaultTarget) -> Fault:
        victim = aim.draw_nodes_to_break()[0]
        return Fault.of(
            kind, victim, **{name: aim.rng.choice(values) for name, values in choices.items()}
        )

    return draw


# -- shapes of cuts between any nodes ------------------------------------------------------------


def _cut_pair(aim: FaultTarget) -> Fault:
    """Generate a cut between two nodes, in one direction or both."""
    return Fault.of("cut", *aim.rng.sample(aim.nodes, 2), one_way=aim.rng.random() < 0.5)


def _isolate(aim: FaultTarget) -> Fault:
    """Generate a cut of one node's inbound traffic, outbound traffic, or both."""
    node = aim.rng.choice(aim.nodes)
    lost = aim.rng.choice(["in", "out", "both"])
    sides = [aim.nodes_except(node), [node]] if lost == "in" else [[node], aim.nodes_except(node)]
    return Fault.of("cut", *sides, one_way=lost != "both")


def _split_anywhere(aim: FaultTarget) -> Fault:
    """Generate a cut between two random sides of the cluster, in one direction or both."""
    side = aim.rng.sample(aim.nodes, aim.rng.randrange(1, len(aim.nodes)))
    return Fault.of("cut", side, aim.nodes_except(*side), one_way=aim.rng.random() < 0.3)


def _bridge(aim: FaultTarget) -> Fault:
    """Generate a cut between two sides, with one node left out that still reaches both."""
    _, *others = aim.rng.sample(aim.nodes, len(aim.nodes))
    return Fault.of("cut", others[::2], aim.in_cluster_order(others[1::2]))


def _ring(aim: FaultTarget) -> Fault:
    return Fault.of("ring", aim.rng.sample(aim.nodes, len(aim.nodes)))


def _dispute(aim: FaultTarget) -> Fault:
    """One node is cut off from two others only, so the nodes disagree about who is down."""
    node, *others = aim.rng.sample(aim.nodes, 3)
    return Fault.of("cut", node, others)


CUT_SHAPES: Final[Mapping[str, Shape]] = {
    "cut": _cut_pair,
    "isolate": _isolate,
    "split": _split_anywhere,
    "bridge": _bridge,
    "ring": _ring,
    "dispute": _dispute,
}


class WeightedShape(NamedTuple):
    """A fault generator (`draw`), with its kind of fault and its relative probability."""

    kind: str
    weight: int
    draw: Shape


_AIMED_SHAPES: Final = (
    WeightedShape("split", 12, _separate_clients),
    WeightedShape("split", 3, lambda aim: aim.make_split(_other_primaries(aim))),
    WeightedShape(
        "split", 1, lambda aim: aim.make_split([aim.rng.choice([aim.node, *aim.primaries])])
    ),
    WeightedShape("lose-replies", 8, lambda aim: Fault.of("lose-replies", aim.node)),
    WeightedShape("pause", 2, lambda aim: Fault.of("pause", aim.draw_nodes_to_break())),
    WeightedShape("kill", 2, lambda aim: Fault.of("kill", aim.draw_nodes_to_break())),
    WeightedShape("cut", 1, _cut_one_way),
    WeightedShape("delay", 1, _for_one_node("delay", delay_ms=(50, 200, 1000))),
    WeightedShape("clock", 1, _for_one_node("clock", offset_s=_CLOCK_OFFSETS_S)),
    WeightedShape("ring", 2, _ring),
)


def select_fault_shapes(kinds: Collection[str]) -> list[WeightedShape]:
    """Return the weighted shapes that generate faults of these kinds."""
    has_shape = {shape.kind for shape in _AIMED_SHAPES}
    plain = [WeightedShape(kind, 2, _for_one_node(kind)) for kind in KINDS if kind not in has_shape]
    return [shape for shape in (*_AIMED_SHAPES, *plain) if shape.kind in kinds]


def choose_shape(rng: Random, shapes: Sequence[WeightedShape]) -> WeightedShape:
    """Choose a shape at random, according to the weights."""
    return rng.choices(shapes, [shape.weight for shape in shapes])[0]
