"""A leaderless key-value store based on Amazon's Dynamo (SOSP 2007).

Applications import everything from here: `from dynamo import SyncClient`. Names are imported on
first use, so that a node does not load the client, and `dynamo --version` loads no HTTP library.

PYTEST_DONT_REWRITE: without this word, pytest warns if the package was imported before it started.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dynamo.client.answers import Json, JsonObject
    from dynamo.client.bucket_requests import OnReceipt
    from dynamo.client.buckets import BucketClient
    from dynamo.client.bulk.prefixes import IncompleteDeletion, PrefixDeletion, PrefixSize
    from dynamo.client.bulk.writes import Put
    from dynamo.client.client import Client
    from dynamo.client.codecs import JSON, TEXT, Codec
    from dynamo.client.conditions import Expected
    from dynamo.client.datatypes.keys import CounterKey, Fetched, HllKey, MapKey, SetKey
    from dynamo.client.datatypes.operations import Changes, Increment, Members
    from dynamo.client.errors import (
        BadAnswer,
        BucketTypeConflict,
        BulkError,
        ClientError,
        ConditionFailed,
        Conflict,
        Denied,
        Lost,
        NoAnswer,
        RateLimited,
        Refused,
        Unavailable,
        Undecodable,
        Unreachable,
        Unsupported,
    )
    from dynamo.client.indexes import Indexes, Page, Term
    from dynamo.client.options import (
        ConditionOptions,
        DeleteOptions,
        GetOptions,
        KeyOptions,
        LoadOptions,
        PutOptions,
        ReadOptions,
        StoreOptions,
        UpdateOptions,
        WriteOptions,
    )
    from dynamo.client.paths import Name, Quorum
    from dynamo.client.regions import RegionAdmin
    from dynamo.client.revisions import DELETE, Write
    from dynamo.client.sessions import Session
    from dynamo.client.sync_client import (
        SyncBucketClient,
        SyncClient,
        SyncCounterKey,
        SyncHllKey,
        SyncMapKey,
        SyncRegions,
        SyncSetKey,
        SyncUsers,
    )
    from dynamo.client.usage_warnings import PartialResultWarning, StandInWarning, UsageWarning
    from dynamo.client.users import Users
    from dynamo.client.values import Context, Found, Resolver
    from dynamo.client.watches.status import WatchStatus
    from dynamo.core.receipts import Receipt
    from dynamo.core.regions.region_config import Card, Deletes, State
    from dynamo.core.reports.regions import Regions
    from dynamo.core.users.changes import UserChanged, UserInfo
    from dynamo.core.values import Conflicts, Link, Value
    from dynamo.credentials import File
    from dynamo.errors import (
        BadRequest,
        ConfigError,
        DeadlineExceeded,
        DynamoError,
        OutOfSpace,
        QuorumError,
        RequestError,
    )

__all__ = [
    "DELETE",
    "JSON",
    "TEXT",
    "BadAnswer",
    "BadRequest",
    "BucketClient",
    "BucketTypeConflict",
    "BulkError",
    "Card",
    "Changes",
    "Client",
    "ClientError",
    "Codec",
    "ConditionFailed",
    "ConditionOptions",
    "ConfigError",
    "Conflict",
    "Conflicts",
    "Context",
    "CounterKey",
    "DeadlineExceeded",
    "DeleteOptions",
    "Deletes",
    "Denied",
    "DynamoError",
    "Expected",
    "Fetched",
    "File",
    "Found",
    "GetOptions",
    "HllKey",
    "IncompleteDeletion",
    "Increment",
    "Indexes",
    "Json",
    "JsonObject",
    "KeyOptions",
    "Link",
    "LoadOptions",
    "Lost",
    "MapKey",
    "Members",
    "Name",
    "NoAnswer",
    "OnReceipt",
    "OutOfSpace",
    "Page",
    "PartialResultWarning",
    "PrefixDeletion",
    "PrefixSize",
    "Put",
    "PutOptions",
    "Quorum",
    "QuorumError",
    "RateLimited",
    "ReadOptions",
    "Receipt",
    "Refused",
    "RegionAdmin",
    "Regions",
    "RequestError",
    "Resolver",
    "Session",
    "SetKey",
    "StandInWarning",
    "State",
    "StoreOptions",
    "SyncBucketClient",
    "SyncClient",
    "SyncCounterKey",
    "SyncHllKey",
    "SyncMapKey",
    "SyncRegions",
    "SyncSetKey",
    "SyncUsers",
    "Term",
    "Unavailable",
    "Undecodable",
    "Unreachable",
    "Unsupported",
    "UpdateOptions",
    "UsageWarning",
    "UserChanged",
    "UserInfo",
    "Users",
    "Value",
    "WatchStatus",
    "Write",
    "WriteOptions",
]

_EXPORTS = {
    "dynamo.client.answers": ("Json", "JsonObject"),
    "dynamo.client.bucket_requests": ("OnReceipt",),
    "dynamo.client.buckets": ("BucketClient",),
    "dynamo.client.bulk.prefixes": ("IncompleteDeletion", "PrefixDeletion", "PrefixSize"),
    "dynamo.client.bulk.writes": ("Put",),
    "dynamo.client.client": ("Client",),
    "dynamo.client.codecs": ("JSON", "TEXT", "Codec"),
    "dynamo.client.conditions": ("Expected",),
    "dynamo.client.datatypes.keys": ("CounterKey", "Fetched", "HllKey", "MapKey", "SetKey"),
    "dynamo.client.datatypes.operations": ("Changes", "Increment", "Members"),
    "dynamo.client.errors": (
        "BadAnswer",
        "BucketTypeConflict",
        "BulkError",
        "ClientError",
        "ConditionFailed",
        "Conflict",
        "Denied",
        "Lost",
        "NoAnswer",
        "RateLimited",
        "Refused",
        "Unavailable",
        "Undecodable",
        "Unreachable",
        "Unsupported",
    ),
    "dynamo.client.indexes": ("Indexes", "Page", "Term"),
    "dynamo.client.options": (
        "ConditionOptions",
        "DeleteOptions",
        "GetOptions",
        "KeyOptions",
        "LoadOptions",
        "PutOptions",
        "ReadOptions",
        "StoreOptions",
        "UpdateOptions",
        "WriteOptions",
    ),
    "dynamo.client.paths": ("Name", "Quorum"),
    "dynamo.client.regions": ("RegionAdmin",),
    "dynamo.client.sessions": ("Session",),
    "dynamo.client.sync_client": (
        "SyncBucketClient",
        "SyncClient",
        "SyncCounterKey",
        "SyncHllKey",
        "SyncMapKey",
        "SyncRegions",
        "SyncSetKey",
        "SyncUsers",
    ),
    "dynamo.client.revisions": ("DELETE", "Write"),
    "dynamo.client.usage_warnings": ("PartialResultWarning", "StandInWarning", "UsageWarning"),
    "dynamo.client.users": ("Users",),
    "dynamo.client.values": ("Context", "Found", "Resolver"),
    "dynamo.client.watches.status": ("WatchStatus",),
    "dynamo.core.receipts": ("Receipt",),
    "dynamo.core.regions.region_config": ("Card", "Deletes", "State"),
    "dynamo.core.reports.regions": ("Regions",),
    "dynamo.core.users.changes": ("UserChanged", "UserInfo"),
    "dynamo.core.values": ("Conflicts", "Link", "Value"),
    "dynamo.credentials": ("File",),
    "dynamo.errors": (
        "BadRequest",
        "ConfigError",
        "DeadlineExceeded",
        "DynamoError",
        "OutOfSpace",
        "QuorumError",
        "RequestError",
    ),
}

if not TYPE_CHECKING:  # a type checker that saw `__getattr__` would accept any misspelled import

    def __getattr__(name: str) -> object:
        for module, names in _EXPORTS.items():
            if name in names:
                return getattr(import_module(module), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
