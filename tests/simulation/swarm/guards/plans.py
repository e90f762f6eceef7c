"""What a seed draws for a world of guards: one cause that sets a guard off, on many nodes."""

import random
from collections.abc import Sequence
from dataclasses import dataclass

TRIGGERS = (
    *("stall", "crawl", "distance", "hang", "hang"),
    *("short", "short", "full", "hints"),
    *("wipe", "certificate", "clock", "restart"),
)
"""Methods of `Triggers`. One that is named twice is twice as likely."""

VARIANTS = {"distance": "redial", "restart": "move", "full": "placement"}
"""Further methods, each of which takes the place of a trigger in half of its worlds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """One world.

    Attributes:
        nodes: how many store data.
        gateways: how many further nodes store none.
        trigger: what sets a guard off.
        victims: the storing nodes on which it does.
        is_in_turn: it does so on one of them after the other, and not on all at once.
        killed: the nodes that are down meanwhile.
        cut_off: the nodes that reach only each other meanwhile.
    """

    nodes: int
    gateways: int = 0
    trigger: str
    victims: Sequence[str]
    is_in_turn: bool = False
    killed: Sequence[str] = ()
    cut_off: Sequence[str] = ()


def draw(seed):
    """What a seed stands for."""
    rng = random.Random(f"{seed}/guards")
    nodes, gateways = rng.choice((3, 3, 4, 5, 5, 5, 6)), rng.choice((0, 0, 0, 1, 3))
    names = [f"n{number + 1}" for number in range(nodes + gateways)]
    trigger, storing = rng.choice(TRIGGERS), names[:nodes]
    if random.Random(f"{seed}/variant").random() < 0.5:
        trigger = VARIANTS.get(trigger, trigger)
    outage = rng.choice(("", "kill") if trigger == "wipe" else ("", "", "kill", "split", "split"))
    absent = rng.sample(storing, min(rng.choice((1, 2, 2)), (nodes - 1) // 2))
    killed = absent if outage == "kill" else []
    running = [name for name in storing if name not in killed]
    # Writes are promised only while two nodes can store them.
    most = max(len(running) - 2, 1) if trigger in ("hang", "full", "placement") else len(running)
    return Plan(
        nodes=nodes,
        gateways=gateways,
        trigger=trigger,
        victims=rng.sample(running, rng.choice((len(running), most, most, rng.randint(1, most)))),
        is_in_turn=trigger in ("stall", "wipe") or rng.random() < 0.2,
        killed=killed,
        cut_off=absent + names[nodes:] * rng.randint(0, 1) if outage == "split" else (),
    )
