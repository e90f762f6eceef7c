"""Keeps a data type's rendered form from being stored over the data type.

A read under `/keys/` shows a set as a JSON array, with a context that covers the set. Writing that
array back would replace the set with a plain object, which looks the same there but has no members.
A plain object can have the same content type, so a write that looks like this reads the key first.
"""

from typing import Final

from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.datatypes.as_objects import STRING_TYPE, SUMMARY_TYPE, content_type_of
from dynamo.core.datatypes.content import Kind
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Key
from dynamo.core.objects.views import ObjectView
from dynamo.core.values import Value
from dynamo.errors import BadRequest, only_stand_ins

RENDERED_TYPES: Final = frozenset({SUMMARY_TYPE, *map(content_type_of, Kind)}) - {STRING_TYPE}
"""The content types that identify a rendered data type by themselves."""


def may_be_redis_string(key: Key, value: Value) -> bool:
    """Whether a value that was read from this key may be a rendered Redis string."""
    return key.bucket_type == REDIS_TYPE and value.content_type == STRING_TYPE


def require_no_datatype(key: Key, view: ObjectView) -> None:
    """Check a read of a key that is about to be replaced by what looks like a rendered data type.

    Raises:
        BadRequest: the key holds a data type.
        QuorumError: only stand-ins responded, and they do not have the key.
    """
    if view.content is not None:
        remedy = "a Redis client" if key.bucket_type == REDIS_TYPE else "/datatypes"
        if view.content.kind is Kind.COUNTER and key.bucket_type == DEFAULT_BUCKET_TYPE:
            remedy = "/counters"
        raise BadRequest(
            f"the key holds a data type ({view.content.kind}), which this write would replace with"
            f" a plain object: update it through {remedy}, or delete the key first"
        )
    if view.is_from_stand_ins and not view.exists:
        raise only_stand_ins()
