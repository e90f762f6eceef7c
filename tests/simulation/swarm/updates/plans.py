"""Turns a seed into the plan for a simulation in which updates share keys with other writes."""

import random
from dataclasses import dataclass

from tests.simulation.swarm.causal.plans import Round

MILD_FAULTS = (
    "none",
    "latency",
    "slow_links",
    "slow_disk",
    "stalls",
    "broken_link",
    "kill",
    "power_off",
    "pause",
    "isolate",
)
"""During these, every node but the faulty one can reach most primaries of each key."""

FAULTS = (
    *MILD_FAULTS,
    "split",
    "flapping_split",
    "shifting_minority",
    "one_way",
    "pause_two",
    "kill_two",
    "isolate_and_kill",
    "lost_responses",
)
EVENTS = ("join", "move", "raise_n_val", "upgrade")

MIXES = (
    "update",
    "update update abandoned_update read",
    "update update put",
    "update update delete",
    "update update put delete read",
    "update update delete_if_match",
    "update touch",
    "update update touch put",
    "update update update touch touch expiring_put",
    "update update abandoned_put",
    "update update abandoned_delete",
    "put delete abandoned_put abandoned_delete",
    "merging_update merging_update read",
    "merging_update touch",
    "merging_update merging_update put delete",
    "merging_update merging_update abandoned_put abandoned_delete",
    "merging_update merging_update touch expiring_put",
    "merging_update update",
    "merging_update update put delete touch read",
)
"""The steps that the users of one key draw from. They are methods of `User`."""

SEQUENCES = (
    "update, update, update",
    "update, put, merging_update",
    "update, delete, merging_update",
    "update, touch, update",
    "delete_if_match, update",
    "put, update, update",
    "delete, update",
    "touch, update, update",
    "abandoned_put, update",
    "abandoned_delete, put, update",
)
"""The fault interrupts the first step, and another user takes the others in order."""

CONSISTENT_MIXES = ("update touch", "update merging_update abandoned_update touch delete")
"""The mixes for the keys of a consistent bucket, where a plain put can only create a key."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdatePlan:
    """One simulation.

    Attributes:
        keys: how many are in use in each round.
        onset_share: the fraction of the keys whose first request is in flight when a fault begins.
        skew_ms: the clocks of a minority of the nodes are wrong by up to this much.
        starts_at_level_13: the cluster stays at that feature level until an "upgrade" event.
        collects_tombstones: the keys are checked once more after their tombstones are collected.
    """

    nodes: int = 3
    rounds: tuple[Round, ...] = (Round(),)
    keys: int = 60
    mixes: tuple[str, ...] = MIXES
    sequences: tuple[str, ...] = ()
    consistent_mixes: tuple[str, ...] = ()
    onset_share: float = 0.3
    skew_ms: int = 0
    starts_at_level_13: bool = False
    collects_tombstones: bool = False


def draw(seed):
    """The plan for a seed."""
    rng = random.Random(f"{seed}/updates")
    nodes = rng.choice((3, 5))
    faults = ("split", "broken_link", "latency", *FAULTS)
    starts_at_level_13 = rng.random() < 0.2
    reshapings = ("join", "move", "raise_n_val") if nodes == 5 else ("join",)
    events = [None, rng.choice(reshapings) if rng.random() < 0.35 else None]
    rng.shuffle(events)
    if starts_at_level_13:
        events[rng.randrange(2)] = "upgrade"
    return UpdatePlan(
        nodes=nodes,
        rounds=tuple(Round(rng.choice(faults), event) for event in events),
        mixes=tuple(rng.sample(MIXES, 6)),
        sequences=tuple(rng.sample(SEQUENCES, rng.choice((0, 2, 5)))),
        consistent_mixes=tuple(rng.sample(CONSISTENT_MIXES, rng.randint(0, 1))),
        onset_share=rng.choice((0.2, 0.5, 0.8)),
        skew_ms=rng.choice((0, 0, 50, 1500, 60_000)),
        starts_at_level_13=starts_at_level_13,
        collects_tombstones=rng.random() < 0.25,
    )
