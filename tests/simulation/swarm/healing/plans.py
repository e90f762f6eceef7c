"""Turns a seed into the plan for a simulation whose faults leave a backlog of hints."""

import random
from dataclasses import dataclass

from dynamo.core.sizes import USUAL_TIMEOUT_BYTES_MAX

FAULTS = ("partition", "kill", "power_off", "pause", "inbound", "outbound", "one_node_cut_off")
RESTARTS = ("restart_holder", "restart_target")
MOVES = ("join", "leave", "remove")
OBSTRUCTIONS = ("freeze_holder", "slow_holder", "isolate_target")
EVENTS = (*RESTARTS, *OBSTRUCTIONS, "stall_holders", *MOVES)
RELEASES = ("current", "mixed", "upgraded")


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """A fault with writes, followed by a check while their hints are pending.

    Attributes:
        duration_s: the minimum length of the fault.
        hits_all_primaries: whether the fault affects all the primaries of one partition, instead
            of random nodes.
        event: what happens during handoff, before the check. `stall_holders` happens during it.
        moved_nodes: how many nodes join, leave or are removed, if enough would remain.
        finishes_move: whether the check waits until the event's partitions have moved.
    """

    fault: str = "partition"
    duration_s: float = 3.0
    hits_all_primaries: bool = False
    event: str | None = None
    moved_nodes: int = 1
    finishes_move: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class HealingPlan:
    """One simulation.

    Attributes:
        machines: how many machines the nodes share, with quorums that count machines; 0 gives each
            node its own.
        rounds: each later fault begins while the hints of the earlier ones are being delivered.
        releases: `mixed` keeps some nodes on the previous release. `upgraded` raises the feature
            level while the first round's hints are pending.
        value_bytes: the size of the values in the `LargeValues` workload.
        has_tiny_filter: whether the announced keys saturate their filter.
        ends_with_full_disks: whether listings are finally checked while disks refuse their hints.
    """

    nodes: int = 5
    machines: int = 0
    n: int = 3
    rounds: tuple[Round, ...] = (Round(),)
    releases: str = "current"
    value_bytes: int = 20_000
    has_cold_caches: bool = False
    has_tiny_filter: bool = False
    ends_with_full_disks: bool = False
    hints_before_reads: bool = True


def draw(seed):
    """The plan for a seed."""
    rng = random.Random(f"{seed}/healing")
    machines = rng.choice((0, 0, 0, 3))
    nodes = 6 if machines else rng.choice((4, 5, 5, 5, 6))
    rounds = [_draw_round(rng, EVENTS)]
    if rng.random() < 0.4:
        # A removed node must not hold hints, because its disk is lost.
        rounds.append(_draw_round(rng, RESTARTS))
    return HealingPlan(
        nodes=nodes,
        machines=machines,
        n=rng.choice((2, 3, 3, 3, 3, 3, nodes - 2)),
        rounds=tuple(rounds),
        releases=rng.choices(RELEASES, weights=(8, 1, 1))[0],
        value_bytes=rng.choice((20_000, 20_000, 300_000, USUAL_TIMEOUT_BYTES_MAX + 1)),
        has_cold_caches=rng.random() < 0.2,
        has_tiny_filter=rng.random() < 0.2,
        ends_with_full_disks=rng.random() < 0.5,
    )


def _draw_round(rng, events):
    event = rng.choice((None, None, *events))
    return Round(
        fault="kill" if event == "remove" else rng.choice(("partition", *FAULTS)),
        duration_s=rng.uniform(1.5, 6),
        hits_all_primaries=rng.random() < 0.5,
        event=event,
        moved_nodes=rng.choice((1, 2, 2)),
        finishes_move=rng.random() < 0.6,
    )
