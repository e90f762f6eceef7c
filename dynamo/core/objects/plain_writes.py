"""Keeps a put from destroying a data type, or from making it unusable by adding a sibling.

A bucket of data types and a Redis database refuse every put. A Riak 1.4 counter shares its bucket
with plain objects, so the put's coordinator checks its own copy of the key. That copy can be
outdated, so the context of a counter is marked, and a put that looks like a counter's rendered form
also reads the key first. Any other put is at worst a sibling of the counter, and replaces nothing.
"""

from collections.abc import Callable
from typing import Final

from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.datatypes.as_objects import content_type_of
from dynamo.core.datatypes.content import Kind
from dynamo.core.encoding.codec import CounterContext, has_expiry_or_datatype
from dynamo.core.objects.views import ObjectView, object_view_of
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.versioning.siblings import Context, Siblings
from dynamo.errors import BadRequest, only_stand_ins

RENDERED_COUNTER: Final = content_type_of(Kind.COUNTER)


def require_plain_writes_allowed(
    bucket_type: bytes, properties: Properties, options: RequestOptions
) -> None:
    """Raise `BadRequest` if the keys of a bucket are data types."""
    if bucket_type == REDIS_TYPE:
        if not options.as_object:
            raise BadRequest(
                "this bucket is a Redis database, and Redis clients cannot read a plain object:"
                " write the key with a Redis client, or add as_object=true to store one anyway"
            )
    elif properties.datatype:
        raise BadRequest(
            f"the keys of this bucket have the data type {properties.datatype}, which a plain"
            " object would destroy: update the key through /datatypes, or use another bucket type"
        )


def require_no_counter_covered(context: Context | None) -> None:
    """Raise `BadRequest` if a put's context comes from the read of a counter."""
    if isinstance(context, CounterContext):
        raise BadRequest(
            "the context was read from a counter, which a plain object would destroy: update it"
            " through /counters, or delete the key, read it again and send the new context"
        )


def require_no_datatype_held(state: Siblings, cluster_ms: Callable[[], int]) -> None:
    """Raise `BadRequest` if a coordinator's copy of a key holds a data type."""
    if any(has_expiry_or_datatype(value) for _, live in state.entries.values() for value in live):
        require_no_datatype(object_view_of(state, Conflicts.SIBLINGS, cluster_ms))


def require_no_datatype(view: ObjectView) -> None:
    """Check a key that is about to be written, in a bucket that may hold counters.

    Raises:
        BadRequest: the key holds a data type.
        QuorumError: only stand-ins responded, and they do not have the key.
    """
    if view.content is not None:
        raise BadRequest(
            f"the key holds a data type ({view.content.kind}), which a plain object would destroy:"
            " update it through /counters, or delete the key first"
        )
    if view.is_from_stand_ins and not view.exists:
        raise only_stand_ins()
