"""Turns a seed into the plan for a simulation of a bucket with the default conflict policy."""

import random
from dataclasses import dataclass

CALM_FAULTS = (
    "none",
    "slow_links",
    "stalls",
    "kill",
    "power_off",
    "pause",
    "isolate",
    "region_cut",
)
"""During these, every node but the faulty one can reach most primaries of each key."""

FAULTS = (*CALM_FAULTS, "split", "flapping_split", "one_way", "pause_two", "kill_two")
EVENTS = ("join", "move", "upgrade")

OVERWRITING_MIXES = (
    "overwrite",
    "overwrite read",
    "overwrite overwrite delete read",
    "overwrite expiring_overwrite read",
    "delete",
)
MIXES = (
    *OVERWRITING_MIXES,
    "update",
    "update stale_update",
    "update update remove stale_remove",
    "update update overwrite",
    "update update delete",
    "overwrite overwrite remove",
    "overwrite update expiring_update",
    "update update expiring_overwrite touch",
    "create",
    "swap swap create delete_if_match",
    "swap overwrite update",
    "update replace_any update_any",
)
"""The steps that the clients of one key draw from. They are methods of `Client`."""

QUORUMS = ("", "", "r=1&w=1&dw=1", "w=1&dw=1", "r=1", "w=all")
ROUTES = ("plain", "versions", "bulk")


@dataclass(frozen=True, slots=True)
class Round:
    """A method of `Faults`, and an operator's action that runs at the same time."""

    fault: str = "none"
    event: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CausalPlan:
    """One simulation. Each client draws one of the `quorums`, and each request one of the `routes`.

    Attributes:
        keys: how many are in use in each round.
        skew_ms: each node's clock is ahead by up to this much.
        has_regions: the bucket is shared between two clusters.
        session_share: the fraction of clients that send session tokens.
        retry_share: the fraction of clients that send idempotency keys, and lose some responses.
        long_type_share: the fraction of values whose content type has over 255 bytes.
    """

    nodes: int = 5
    n_val: int = 3
    rounds: tuple[Round, ...] = (Round(),)
    keys: int = 60
    mixes: tuple[str, ...] = MIXES
    quorums: tuple[str, ...] = QUORUMS
    routes: tuple[str, ...] = ROUTES
    skew_ms: int = 1500
    has_regions: bool = False
    session_share: float = 0.2
    retry_share: float = 0.2
    long_type_share: float = 0.2

    @property
    def starts_at_previous_level(self):
        return any(planned.event == "upgrade" for planned in self.rounds)


def draw(seed):
    """The plan for a seed."""
    rng = random.Random(f"{seed}/causal")
    has_regions = rng.random() < 0.25
    nodes = 3 if has_regions else rng.choice((3, 4, 5, 5, 6))
    faults = ["split", *(fault for fault in FAULTS if fault != "region_cut")]
    if has_regions:
        faults += ["region_cut"] * 6
    events = [rng.choice((None, None, "upgrade")), rng.choice((None, None, "join", "move"))]
    if rng.random() < 0.25:
        events.reverse()
    return CausalPlan(
        nodes=nodes,
        n_val=rng.choice([n_val for n_val in (3, 3, 3, 4, 5) if n_val <= nodes]),
        rounds=tuple(Round(rng.choice(faults), event) for event in events),
        mixes=(rng.choice(OVERWRITING_MIXES), *rng.sample(MIXES, 5)),
        quorums=tuple(rng.sample(QUORUMS, 2)),
        routes=tuple(rng.choices(ROUTES, k=3)),
        skew_ms=rng.choice((0, 50, 1500, 1500, 60_000)),
        has_regions=has_regions,
        session_share=rng.choice((0, 0, 0.5)),
        retry_share=rng.choice((0, 0, 0.5)),
        long_type_share=rng.choice((0, 0, 0.5)),
    )
