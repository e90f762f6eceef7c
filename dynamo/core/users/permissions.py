"""What a user may be granted, and on what. The names are Riak's where it has one."""

import enum
from collections.abc import Iterable
from typing import Final

import msgspec

from dynamo.errors import BadRequest


class Permission(enum.StrEnum):
    """The permission to make one kind of request."""

    GET = "riak_kv.get"
    PUT = "riak_kv.put"
    DELETE = "riak_kv.delete"
    LIST_KEYS = "riak_kv.list_keys"
    INDEX = "riak_kv.index"
    GET_PREFLIST = "riak_kv.get_preflist"
    GET_BUCKET = "riak_core.get_bucket"
    SET_BUCKET = "riak_core.set_bucket"
    LIST_BUCKETS = "riak_kv.list_buckets"
    GET_BUCKET_TYPE = "riak_core.get_bucket_type"
    SET_BUCKET_TYPE = "riak_core.set_bucket_type"
    SCRIPT = "dynamo.script"
    PUBLISH = "dynamo.publish"
    SUBSCRIBE = "dynamo.subscribe"
    OBSERVE = "dynamo.observe"
    OPERATE = "dynamo.operate"
    ADMIN = "dynamo.admin"


OF_TYPES: Final = frozenset(
    {Permission.LIST_BUCKETS, Permission.GET_BUCKET_TYPE, Permission.SET_BUCKET_TYPE}
)
"""Permissions on a whole bucket type, which cannot be granted on one bucket."""

OF_CLUSTER: Final = frozenset({Permission.OBSERVE, Permission.OPERATE, Permission.ADMIN})
"""Cluster-wide permissions, which cannot be limited to a bucket type or bucket."""

OF_CHANNELS: Final = (Permission.PUBLISH, Permission.SUBSCRIBE)
"""Permissions that are granted on pub/sub channels instead of buckets (`channels.py`)."""

Scope = tuple[bytes, bytes]
"""A bucket type and a bucket. An empty name stands for all."""

ANY: Final[Scope] = (b"", b"")


class Grant(msgspec.Struct, frozen=True, order=True, forbid_unknown_fields=True):
    """A permission that applies globally, to a bucket type, or to one bucket.

    Attributes:
        permission: The permission, such as `riak_kv.get`.
        bucket_type: The bucket type's name, or empty for all types.
        bucket: The bucket's name, or empty for all buckets of the type.
    """

    permission: Permission
    bucket_type: str = ""
    bucket: str = ""

    @property
    def scope(self) -> Scope:
        """The (bucket type, bucket) that the grant applies to."""
        return self.bucket_type.encode(), self.bucket.encode()


def grants_of(permissions: Iterable[str], bucket_type: str = "", bucket: str = "") -> list[Grant]:
    """A grant for each name of a permission.

    Raises:
        BadRequest: a name is unknown.
    """
    names = [permissions] if isinstance(permissions, str) else list(permissions)
    for name in names:
        if name not in list(Permission):
            raise BadRequest(
                f"unknown permission {name!r:.80}; valid permissions are {', '.join(Permission)}"
            )
    return [Grant(Permission(name), bucket_type, bucket) for name in names]


def describe_scope(scope: Scope) -> str:
    """A scope as Riak names it: `any`, `default`, or `default/carts`."""
    return "/".join(name.decode("utf-8", "backslashreplace") for name in scope if name) or "any"
