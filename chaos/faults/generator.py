"""Draws random faults for a seed, aimed at the requests seen in the fault-free run. No IO."""

import random
from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from chaos.faults.fault import FaultSpec, Group
from chaos.simulation.requests import SeenRequest
from chaos.testing.search.cases import FAULT_DURATIONS_S, Case, TimedFault

_EARLY_FAULT_FRACTION: Final = 0.2
_BRIEF_FAULT_FRACTION: Final = 0.15
"""The fraction of faults that last only for the next few requests; the others outlast timeouts and
failure detection. For `lose-replies` it is the fraction of long faults."""

_LONG_S: Final = (2.0, 2.0, 3.0, 5.0, 5.0, 8.0, 15.0)
_LONG_SPLIT_DURATIONS_S: Final = (5.0, 5.0, 8.0)
"""The durations to draw from for a long split. None is short, because both sides make progress only
after the nodes have noticed the split."""

_TOTAL_FAULT_S_MAX: Final = 8.0
"""Once the faults of a seed last this long in total, further faults are brief, because simulating
virtual time costs CPU."""

_CLOCK_OFFSETS_S: Final = (-300, -30, -5, 5, 30, 300)


class _TargetRequest(NamedTuple):
    """The request that a fault should hit: the `node` it was sent to, and its key's `primaries`.

    `nodes` is the whole cluster, and `asked` has the nodes that received any request.
    """

    rng: random.Random
    nodes: Sequence[str]
    asked: Sequence[str]
    node: str
    primaries: Sequence[str]

    def group(self, names: Collection[str]) -> Group:
        return tuple(node for node in self.nodes if node in names)

    def but(self, *names: str) -> list[str]:
        return [node for node in self.nodes if node not in names]

    def victims(self) -> Group:
        """Draw the nodes to break: the node that gets the request, or some primaries of its key."""
        if self.rng.random() < 0.5:
            return (self.node,)
        return self.group(self.rng.sample(self.primaries, self.rng.randint(1, len(self.primaries))))

    def split(self, side: Collection[str]) -> FaultSpec:
        sides = self.group(side), self.group(self.but(*side))
        return FaultSpec("split", tuple(sorted(sides, key=len)))


def _separate_clients(aim: _TargetRequest) -> FaultSpec:
    """A split into about equal halves, which separates two nodes that clients send to."""
    other = aim.rng.choice([node for node in aim.asked if node != aim.node] or aim.but(aim.node))
    rest = aim.but(aim.node, other)
    count = (len(rest) + aim.rng.randint(0, 1)) // 2
    sides = [[aim.node, *aim.rng.sample(rest, count)] for _ in range(4)]
    # Prefer a split with a primary of the key on each side, since a client may decline to update a
    # key when it reaches no primary.
    return aim.split(max(sides, key=lambda side: 0 < len({*side} & {*aim.primaries}) < 3))


def _cut_primaries_off(aim: _TargetRequest) -> FaultSpec:
    return aim.split([node for node in aim.primaries if node != aim.node] or aim.but(aim.node))


def _isolate(aim: _TargetRequest) -> FaultSpec:
    return aim.split([aim.rng.choice([aim.node, *aim.primaries])])


def _cut_one_way(aim: _TargetRequest) -> FaultSpec:
    groups = [(aim.node,), aim.group({*aim.primaries} - {aim.node} or aim.but(aim.node))]
    aim.rng.shuffle(groups)
    return FaultSpec("cut", tuple(groups), one_way=True)


def _delay(aim: _TargetRequest) -> FaultSpec:
    return FaultSpec("delay", (aim.victims()[:1],), delay_ms=aim.rng.choice((50, 200, 1000)))


def _clock(aim: _TargetRequest) -> FaultSpec:
    return FaultSpec("clock", (aim.victims()[:1],), offset_s=aim.rng.choice(_CLOCK_OFFSETS_S))


_KINDS: Final[Sequence[tuple[str, int, Callable[[_TargetRequest], FaultSpec]]]] = (
    ("split", 12, _separate_clients),
    ("split", 3, _cut_primaries_off),
    ("split", 1, _isolate),
    ("lose-replies", 8, lambda aim: FaultSpec("lose-replies", ((aim.node,),))),
    ("pause", 2, lambda aim: FaultSpec("pause", (aim.victims(),))),
    ("kill", 2, lambda aim: FaultSpec("kill", (aim.victims(),))),
    ("cut", 1, _cut_one_way),
    ("delay", 1, _delay),
    ("clock", 1, _clock),
)
"""For each kind of random fault: its verb, its relative probability, and its generator."""


def draw(
    seed: int, work: Sequence[SeenRequest], nodes: Sequence[str], verbs: Collection[str]
) -> Case:
    """Draw up to three faults of different kinds; fewer if there are few requests (`work`)."""
    rng = random.Random(f"faults/{seed}")
    asked = sorted({request.node for request in work})
    kinds = [kind for kind in _KINDS if kind[0] in verbs]
    faults: list[TimedFault] = []
    for _ in range(min(3, len(kinds), rng.randint(1, 2) + len(work) // 5)):
        [index] = rng.choices(range(len(kinds)), [weight for _, weight, _ in kinds])
        verb, _, aimed = kinds.pop(index)
        is_of_reply = verb == "lose-replies"
        writes = [at for at, request in enumerate(work) if request.is_write and is_of_reply]
        at = rng.choice(writes or range(len(work)))
        spec = aimed(_TargetRequest(rng, nodes, asked, work[at].node, work[at].primaries or nodes))
        is_spent = sum(fault.lasts_s for fault in faults) >= _TOTAL_FAULT_S_MAX
        if is_spent or rng.random() < (
            1 - _BRIEF_FAULT_FRACTION if is_of_reply else _BRIEF_FAULT_FRACTION
        ):
            last = work[min(at + rng.randint(0, 2), len(work) - 1)]
            needed_s = (last.ended_s or last.sent_s) - work[at].sent_s
            lasts_s = next(
                (one for one in FAULT_DURATIONS_S if one > needed_s), FAULT_DURATIONS_S[-1]
            )
        else:
            lasts_s = rng.choice(_LONG_SPLIT_DURATIONS_S if verb == "split" else _LONG_S)
        is_before = not is_of_reply and rng.random() < _EARLY_FAULT_FRACTION
        faults.append(TimedFault(spec, 0 if is_before else at + 1, lasts_s))
    return Case(seed, tuple(sorted(faults, key=lambda fault: fault.at)))
