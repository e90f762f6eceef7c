"""Turns a seed into the plan for a cluster whose machines run several nodes."""

import random
from dataclasses import dataclass

LAYOUTS = ((2, 2, 2), (2, 2, 2), (3, 2, 2), (4, 1, 1), (3, 2, 1), (2, 2, 1, 1), (2, 2), (3, 1))
FAULTS = ("kill", "power_off", "pause", "isolate", "slow_disk")
SCOPES = ("machine", "machine", "machine", "node", "node_of_each_machine", "machine_and_node")
MOVES = ("replace_node", "add_node", "remove_node", "add_machine", "remove_machine")


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """One fault, with requests from before it begins and a dump before it ends.

    Attributes:
        scope: which nodes the fault affects.
        move: a membership change that begins at about the same time as the fault.
        switch_after_s: when to change `quorum_unit`, from the start of the round.
    """

    fault: str = "isolate"
    scope: str = "machine"
    move: str | None = None
    switch_after_s: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class MachinePlan:
    """One simulation.

    Attributes:
        layout: the number of data nodes on each machine.
        gateway: the machine of an additional node that holds no data.
        quorum_unit: the setting with which the cluster is founded.
    """

    layout: tuple[int, ...] = (2, 2, 2)
    gateway: str | None = None
    n: int = 3
    quorum_unit: str = "machine"
    rounds: tuple[Round, ...] = (Round(),)


def draw(seed):
    """The plan for a seed. Every cluster counts machines at some point."""
    rng = random.Random(f"{seed}/machines")
    layout = rng.choice(LAYOUTS)
    quorum_unit = rng.choice(("machine", "machine", "node"))
    switches = (quorum_unit == "node" or rng.random() < 0.1, rng.random() < 0.2)
    return MachinePlan(
        layout=layout,
        gateway=rng.choice((None, None, None, "m1", "gateway")),
        n=min(rng.choice((2, 3, 3, 3, 3, 3, 4, 5)), sum(layout)),
        quorum_unit=quorum_unit,
        rounds=tuple(
            Round(
                fault=rng.choice((*FAULTS, "isolate")),
                scope=rng.choice(SCOPES),
                move=rng.choice(MOVES) if rng.random() < 0.4 else None,
                switch_after_s=rng.uniform(0, rng.choice((0.5, 5))) if has_switch else None,
            )
            for has_switch in switches
        ),
    )
