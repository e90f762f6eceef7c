"""A leaderless key-value store after Amazon's Dynamo (SOSP 2007).

Applications import from here: `from dynamo import SyncClient`. Names are imported on first use, so
that a node does not load the client, and `dynamo --version` no HTTP library.

PYTEST_DONT_REWRITE: without this word, pytest warns if the package was imported before it started.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dynamo.client.bulk.writes import Put
    from dynamo.client.client import Client
    from dynamo.client.codecs import JSON, TEXT, Codec
    from dynamo.client.datatypes.keys import Fetched
    from dynamo.client.datatypes.operations import Increment, Members
    from dynamo.client.errors import BulkError, ConditionFailed, Conflict, Denied, RateLimited
    from dynamo.client.sessions import Session
    from dynamo.client.sync_client import SyncClient
    from dynamo.client.usage_warnings import StandInWarning, UsageWarning
    from dynamo.client.values import Context, Found
    from dynamo.core.values import Value
    from dynamo.errors import DynamoError, OutOfSpace, QuorumError

__all__ = [
    "JSON",
    "TEXT",
    "BulkError",
    "Client",
    "Codec",
    "ConditionFailed",
    "Conflict",
    "Context",
    "Denied",
    "DynamoError",
    "Fetched",
    "Found",
    "Increment",
    "Members",
    "OutOfSpace",
    "Put",
    "QuorumError",
    "RateLimited",
    "Session",
    "StandInWarning",
    "SyncClient",
    "UsageWarning",
    "Value",
]

_DEFINED_IN = {
    "BulkError": "dynamo.client.errors",
    "Client": "dynamo.client.client",
    "Codec": "dynamo.client.codecs",
    "ConditionFailed": "dynamo.client.errors",
    "Conflict": "dynamo.client.errors",
    "Context": "dynamo.client.values",
    "Denied": "dynamo.client.errors",
    "DynamoError": "dynamo.errors",
    "Fetched": "dynamo.client.datatypes.keys",
    "Found": "dynamo.client.values",
    "Increment": "dynamo.client.datatypes.operations",
    "JSON": "dynamo.client.codecs",
    "Members": "dynamo.client.datatypes.operations",
    "OutOfSpace": "dynamo.errors",
    "Put": "dynamo.client.bulk.writes",
    "QuorumError": "dynamo.errors",
    "RateLimited": "dynamo.client.errors",
    "Session": "dynamo.client.sessions",
    "StandInWarning": "dynamo.client.usage_warnings",
    "SyncClient": "dynamo.client.sync_client",
    "TEXT": "dynamo.client.codecs",
    "UsageWarning": "dynamo.client.usage_warnings",
    "Value": "dynamo.core.values",
}


def __getattr__(name: str) -> object:
    if name not in _DEFINED_IN:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_DEFINED_IN[name]), name)
