"""Leases, which keep a cache from storing a value that was invalidated while it was being loaded.

A client takes a lease on an absent key before it reads the source, and stores the result only if
the key's context is still that of the lease. Any write changes that context. A delete of an absent
key normally stores nothing, but it does replace a lease (Nishtala et al., "Scaling Memcache at
Facebook", NSDI 2013, section 3.2.1).

A lease is a tombstone that reads do not show. It replaces nothing and beats nothing, so it changes
the result of no read. All clients that load a key at the same time share its lease.
"""

from typing import Final

from dynamo.core.encoding.codec import (
    Provenance,
    decode_value,
    is_tombstone,
    with_provenance,
    with_write_and_expiry_times,
    write_and_expiry_times,
)
from dynamo.core.values import EXPIRED_TYPE, Conflicts, Value
from dynamo.core.versioning.siblings import Encoded, Siblings

LEASE_MS: Final = 600_000
"""An unused lease is not collected for this long. After that, its load may not be stored."""

_LEASE_ENCODING: Final = "lease"


def make_lease(now_ms: int) -> Value:
    """A new lease. Its type is that of expired values, which no rule takes for a delete."""
    return Value(
        body=b"",
        content_type=EXPIRED_TYPE,
        content_encoding=_LEASE_ENCODING,
        modified_at_ms=now_ms,
        deleted=True,
        policy=Conflicts.SIBLINGS,
    )


def is_lease(value: Value) -> bool:
    """Whether a value is a lease."""
    return value.deleted and value.content_encoding == _LEASE_ENCODING


def is_encoded_lease(value: Encoded) -> bool:
    """Whether a valid encoded value is a lease."""
    return is_tombstone(value) and is_lease(decode_value(value))


def leased_at_ms(state: Siblings) -> int | None:
    """When the key's newest lease was taken; None if it has none."""
    leases = [value for _, value in state.dots() if is_encoded_lease(value)]
    return max((write_and_expiry_times(value)[0] for value in leases), default=None)


def without_values(state: Siblings, lease: bytes) -> Siblings:
    """A state with the same context, but a lease in place of each value, which may be large."""
    entries = state.entries.items()
    return Siblings({actor: (counter, (lease,) * len(live)) for actor, (counter, live) in entries})


def as_loaded_value(value: bytes, conflicts: Conflicts, leased_ms: int) -> bytes:
    """Make a value that redeems a lease lose to a delete or overwrite which is still in flight.

    With `allow_mult`, both stay. A client must then treat the tombstone as an invalidation.
    """
    if conflicts is Conflicts.CAUSAL:
        return with_provenance(value, Provenance(yields_to_overwrites=True))
    if conflicts is Conflicts.SIBLINGS:
        return value
    return with_write_and_expiry_times(value, leased_ms, write_and_expiry_times(value)[1])
