"""Finds the writes that other writes have superseded without having seen them.

`objects/overwrites.py` states the rules. Two facts that they need must outlive the value that
established them, so they are entries in the key's clock, which every later write inherits:

    term entry      the highest Paxos term of a conditional write, one for each cluster
    cut-off entry   the dot of an overwrite that has missed its majority, one for each actor

Neither entry has values.
"""

from typing import Final

from dynamo.core.encoding.codec import (
    CONTEXT_COUNTER_MAX,
    NO_PROVENANCE,
    Provenance,
    decode_value,
    provenance_of,
    with_policy,
    with_provenance,
)
from dynamo.core.ids import ACTOR_BYTES, Actor, Dot
from dynamo.core.values import Conflicts, Value, is_reclaimed
from dynamo.core.versioning.siblings import Context, Encoded, Siblings
from dynamo.core.versioning.stamps import cluster_of, term_rank

OVERWRITE_WINDOW_MS: Final = 2000
"""An overwrite supersedes only the conditional writes that began at most this long after it."""

TERM_PREFIX: Final = b"\xca\x9dtm"
_REGION_PREFIX: Final = b"\xca\x9b"
_CUT_OFF_PREFIX: Final = b"\xca\x9e"


def term_entry(stamp: bytes, clock: Context) -> Dot:
    """The term entry for a conditional write with this stamp, whose key has this clock.

    The clock is higher only if the cluster was restored from a backup, which resets its terms.
    """
    actor = Actor(TERM_PREFIX + cluster_of(stamp))
    return Dot(actor, max(min(term_rank(stamp), CONTEXT_COUNTER_MAX), clock.get(actor, 0)))


def cut_off_entry(overwrite: Dot) -> Dot:
    """The clock entry which records that the overwrite with this dot has missed its majority."""
    return Dot(Actor(_CUT_OFF_PREFIX + overwrite.actor[len(_CUT_OFF_PREFIX) :]), overwrite.counter)


def with_region(value: bytes, region_id: str) -> bytes:
    """An encoded overwrite that competes only within a region (rule 3)."""
    region = Actor((_REGION_PREFIX + bytes.fromhex(region_id))[:ACTOR_BYTES])
    return with_provenance(with_policy(value, Conflicts.SIBLINGS), Provenance(term=Dot(region, 1)))


def region_of_overwrite(value: Encoded) -> Actor | None:
    """The region within which a value competes by time (rule 3). It takes the place of a term."""
    term = provenance_of(value).term
    return term.actor if term is not None and term.actor.startswith(_REGION_PREFIX) else None


def is_of_earlier_term(value: Encoded, clock: Context) -> bool:
    """Whether a value is a conditional write, and `clock` includes one of a later term."""
    term = provenance_of(value).term
    return term is not None and clock.get(term.actor, 0) > term.counter


def supersedes_until_ms(dot: Dot, value: Value, clock: Context) -> int:
    """The time up to which a sibling supersedes conditional writes; -1 if it supersedes none."""
    actor, counter = cut_off_entry(dot)
    is_overwrite = value.policy is Conflicts.LATEST and not (value.is_touch or is_reclaimed(value))
    if not is_overwrite or clock.get(actor) == counter:
        return -1
    return value.modified_at_ms + OVERWRITE_WINDOW_MS


def yields_to(value: Encoded, until_ms: int) -> bool:
    """Whether a value is a conditional write that began by the result of `supersedes_until_ms`."""
    return provenance_of(value).yields_to_overwrites and (
        decode_value(value).modified_at_ms <= until_ms
    )


def without_superseded(
    state: Siblings, siblings: list[tuple[Dot, Encoded]]
) -> list[tuple[Dot, Encoded]]:
    """Filter siblings of `state`, unless that would leave no value or tombstone.

    Raises:
        CodecError: a stored value is malformed.
    """
    if len(siblings) < 2 or all(provenance_of(value) is NO_PROVENANCE for _, value in siblings):
        return siblings
    clock = state.version_vector()
    values = {dot: decode_value(value) for dot, value in siblings}
    until_ms = max(supersedes_until_ms(dot, value, clock) for dot, value in values.items())
    regions = {dot: region_of_overwrite(value) for dot, value in siblings}
    oldest_first = sorted(values, key=lambda dot: (values[dot].modified_at_ms, dot))
    winners = {regions[dot]: dot for dot in oldest_first}
    left = [
        (dot, value)
        for dot, value in siblings
        if not (is_of_earlier_term(value, clock) or yields_to(value, until_ms))
        and (regions[dot] is None or winners[regions[dot]] == dot)
    ]
    return siblings if all(values[dot].is_touch for dot, _ in left) else left
