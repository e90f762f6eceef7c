"""Decides what a delete writes: nothing, a tombstone, or an update of a data type."""

from enum import Enum, auto

from msgspec import Struct

from dynamo.core.objects.conflicts import has_non_tombstone_value
from dynamo.core.objects.leases import leased_at_ms
from dynamo.core.versioning.siblings import Siblings


class DeleteAction(Enum):
    """What a delete does. `UPDATE_OR_TOMBSTONE` stores a tombstone if its update has no effect."""

    NOTHING = auto()
    TOMBSTONE = auto()
    UPDATE = auto()
    UPDATE_OR_TOMBSTONE = auto()
    REJECT_RETRY = auto()


class DeleteFindings(Struct, kw_only=True):
    """What a delete knows about its key, from the client's context or from a read.

    Attributes:
        has_target: the client sent a context, or the read found a value. An expired value counts,
            because it may be alive by another node's clock, or through a TTL extension in flight.
            So does a lease (`leases.py`).
        may_exist: the read cannot rule out a value on other nodes, and a tombstone would supersede
            that value by its timestamp.
        holds_datatype: the read found a data type.
        has_seen_dots: the delete knows which updates of a data type it would remove.
    """

    has_target: bool = False
    may_exist: bool = False
    holds_datatype: bool = False
    has_seen_dots: bool = False


class DeletePolicy(Struct, frozen=True, kw_only=True):
    """The rules of the key's bucket.

    Attributes:
        deletes_win: regions share the bucket, and a delete also cancels concurrent updates.
        is_typed: the bucket has the property `datatype`.
        is_redis: the bucket is a Redis database.
        is_ordered: updates are linearizable, so a delete needs an ordering stamp.
        records_exact_resets: a delete must record the counter values that it has seen.
    """

    deletes_win: bool = False
    is_typed: bool = False
    is_redis: bool = False
    is_ordered: bool = False
    records_exact_resets: bool = False


def has_delete_target(state: Siblings) -> bool:
    """Whether a state has anything that a delete must replace: a value, even expired, or a lease.

    Raises:
        CodecError: a stored value is malformed.
    """
    return has_non_tombstone_value(state) or leased_at_ms(state) is not None


def choose_delete(found: DeleteFindings, policy: DeletePolicy, *, is_retry: bool) -> DeleteAction:
    """Choose the action. An update is needed if the delete records more than a tombstone can."""
    is_datatype = policy.is_typed or found.holds_datatype
    # A retry must cancel its earlier attempts, but updates store no alias to cancel them by.
    if is_retry and (policy.deletes_win or is_datatype):
        return DeleteAction.REJECT_RETRY
    if policy.deletes_win:
        return DeleteAction.UPDATE
    if not (found.has_target or found.may_exist or is_retry):
        return DeleteAction.NOTHING
    resets_counters = policy.records_exact_resets and (is_datatype or policy.is_redis)
    if found.has_seen_dots and (policy.is_ordered or resets_counters):
        return DeleteAction.UPDATE_OR_TOMBSTONE
    return DeleteAction.TOMBSTONE
