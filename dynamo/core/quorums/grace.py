"""The majority rule, which keeps a brief stall from acting like a network partition.

A sloppy request that could lose data must include a majority of its key's primaries, unless the
missing ones are down, have failed, or have been unresponsive for the *grace period*. Any two
majorities overlap, so during a shorter stall each read still finds the writes that preceded it.

    primaries A B C, stand-in D, W = 2; B and C have been silent for 0.2 s
    A and D have stored a write: its quorum is met, but it waits for B or C

The rule never requires more primaries than the request's own R or W. While a partition moves, it
applies to both replica sets. `node/requests/primary_wait.py` supplies the evidence.
"""

from collections.abc import Set

from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum, majority
from dynamo.core.quorums.requirements import Sets, scaled_quorum
from dynamo.core.quorums.timing import RESERVED_DELAYS


def primaries_needed(quorum: ReadQuorum | WriteQuorum, replicas: int) -> int:
    """How many primaries of a replica set of this size the rule requires."""
    acks = quorum.awaited_acks if isinstance(quorum, WriteQuorum) else quorum.required_acks
    return min(majority(replicas), scaled_quorum(acks, replicas, quorum.n))


def primaries_to_await(
    quorum: ReadQuorum | WriteQuorum, sets: Sets, included: Set[NodeId], pending: Set[NodeId]
) -> set[NodeId]:
    """The primaries that a request must keep waiting for; empty if it may finish.

    Args:
        quorum: the request's quorum.
        sets: the key's replica sets.
        included: the nodes that have answered the read, or that serve the write to readers.
        pending: the nodes that may still reply, and are within their grace period.
    """
    awaited = set[NodeId]()
    for primaries in sets:
        if len(primaries & included) < primaries_needed(quorum, len(primaries)):
            awaited |= (primaries & pending) - included
    return awaited


def longest_wait_s(grace_s: float, timeout_s: float, hedge_delay_s: float) -> float:
    """How long a request may wait for primaries in total, so that waiting never makes it fail."""
    return min(grace_s, timeout_s - RESERVED_DELAYS * hedge_delay_s)


def latest_grace_start_s(now_s: float, grace_s: float, timeout_s: float) -> float:
    """The latest time from which a key of a multi-key request may count its grace period.

    Keys run in waves, and each wave could wait again for primaries that are slow but responding.
    All waits therefore end halfway to the deadline, which leaves time for the remaining keys.
    """
    return now_s + timeout_s / 2 - grace_s
