"""Builds the operation that a conditional put or delete sends to its key's coordinator."""

from msgspec.structs import replace

from dynamo.api.contexts import context_for_key
from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.datatypes.operations import ReplaceObject
from dynamo.core.encoding.codec import is_tombstone
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import ReadQuorum, majority
from dynamo.core.retries.attempts import Attempt
from dynamo.core.values import Keep, Value
from dynamo.core.versioning.conditions import ALWAYS, Condition, condition_in_consistent_bucket
from dynamo.core.versioning.siblings import Context
from dynamo.errors import ConditionFailed


def condition_for_key(key: Key, condition: Condition) -> Condition:
    """A client's condition, with its `if_not_modified` context checked against `key`.

    Raises:
        BadRequest: the context was read from another key.
    """
    if condition.if_not_modified is None:
        return condition
    return replace(condition, if_not_modified=dict(context_for_key(key, condition.if_not_modified)))


def options_for_condition(
    options: RequestOptions, properties: Properties, *, is_delete: bool = False
) -> RequestOptions:
    """Raise a conditional write's quorums to strict majorities, so that a race has one winner.

    The request can opt out, but its bucket cannot.

    Raises:
        QuorumTooLarge: an option asks for more than N replicas.
    """
    if properties.allows_several_winners(options) or properties.consistent:
        return options
    if is_delete:
        read, write = properties.delete_quorums(options)
    else:
        read, write = properties.read_quorum(options), properties.write_quorum(options)
    count = majority(properties.n_val)
    return replace(
        options, n_val=None, r=max(read.r, count), w=max(write.w, count), sloppy_quorum=False
    )


def make_replace_operation(
    value: bytes,
    context: Context | None,
    condition: Condition | None,
    properties: Properties,
    read: ReadQuorum,
    *,
    returns_state: bool = False,
    keep: Keep | None = None,
) -> ReplaceObject:
    """The operation that stores an encoded value or tombstone, if a condition holds.

    Raises:
        ConditionFailed: a delete in a consistent bucket has a context that names no version.
    """
    seen = None if context is None else dict(context)
    condition = condition or ALWAYS
    deletes = is_tombstone(value)
    if properties.consistent:
        if deletes and seen == {}:
            raise ConditionFailed(is_consistent=True, is_stale=True)
        condition = condition_in_consistent_bucket(condition, seen, deletes=deletes)
        seen = None
    return ReplaceObject(
        value,
        condition,
        properties.consistent,
        returns_state,
        properties.conflicts,
        seen,
        read.notfound_ok,
        read.basic_quorum,
        keep=keep,
    )


def with_attempt(
    operation: ReplaceObject, attempt: Attempt | None, value: Value, options: RequestOptions
) -> ReplaceObject:
    """Make a write of `value` in a consistent bucket retryable, if it has an attempt."""
    if attempt is None or not operation.is_ordered:
        return operation
    attempt = attempt.with_fingerprint(value, operation.condition, options.ttl_s, options.keep)
    return replace(operation, attempt=attempt)
