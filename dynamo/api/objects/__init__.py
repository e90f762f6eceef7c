"""Reads, writes, touches and deletes of objects: quorums and TTLs, limits, conditions.

Arguments that all requests have:

    options      the parts of the quorum that the client chose; the bucket gives the others
    scope        the timeout, with any trace (`new_trace`) and session (`decode_session_token`)

A write takes an `attempt` if it is retryable. The caller checks that its bucket supports retries
(`retries.py`).
"""

from dynamo.api.objects.deletes import ObjectDeletes
from dynamo.api.objects.leases import ObjectLeases
from dynamo.api.objects.puts import ObjectPuts
from dynamo.api.objects.results import NO_VALUE_FOUND, REDUCED_DURABILITY, PutResult
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.writes.delete import DeleteResult

__all__ = [
    "NO_VALUE_FOUND",
    "REDUCED_DURABILITY",
    "DeleteResult",
    "ObjectService",
    "PutResult",
    "RequestScope",
    "Trace",
]


class ObjectService(ObjectPuts, ObjectDeletes, ObjectLeases):
    """Requests for objects. Nothing happens until their results are awaited.

    All raise `UnknownBucketType`, `QuorumTooLarge`, and what `Coordinator` raises.
    """
