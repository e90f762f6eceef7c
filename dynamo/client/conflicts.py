"""Finds the keys that have siblings, by reading every key of a listing.

Nodes keep no index of conflicts, and could not: two replicas may each hold one of the siblings, so
that only a quorum read reveals the conflict.
"""

from collections.abc import AsyncIterator, Callable, Mapping

from dynamo.client.answers import parse_json_object
from dynamo.client.bucket_requests import SharedClientState
from dynamo.client.codecs import T
from dynamo.client.errors import Denied
from dynamo.client.requests import ClientRequest
from dynamo.client.usage_warnings import (
    KEEP_SIBLINGS,
    PartialResultWarning,
    warn_at_caller,
    why_no_siblings,
)
from dynamo.client.values import Found
from dynamo.core.reports.wording import list_nodes
from dynamo.errors import DynamoError, QuorumError


def why_no_conflicts(properties: Mapping[str, object]) -> str | None:
    """Explain why reads in a bucket never return siblings, or return None if they can."""
    if properties.get("consistent"):
        return "it has consistent=true, so a write that would conflict is rejected"
    if setting := why_no_siblings(properties):
        return (
            f"it has {setting}, so a read returns only one of several concurrent writes."
            f" {KEEP_SIBLINGS}"
        )
    # A `datatype` does not rule out siblings, because the bucket also accepts ordinary values.
    return None


async def select_conflicts(
    reads: AsyncIterator[tuple[str, Found[T] | DynamoError]],
    on_progress: Callable[[int], None] | None,
) -> AsyncIterator[tuple[str, Found[T] | DynamoError]]:
    """Yield the reads that found siblings, and an error for each key that may have some."""
    read_count = 0
    async for key, result in reads:
        read_count += 1
        if on_progress is not None:
            on_progress(read_count)
        if isinstance(result, DynamoError) or len(result.siblings) > 1:
            yield key, result
        elif not result.reached_primary:
            yield key, _only_stand_ins()


def _only_stand_ins() -> QuorumError:
    error = QuorumError("PR", needed=1, got=0, definite=True)
    error.reason = "only stand-ins responded, so the key's primaries may have other siblings"
    error.add_note(error.reason)
    return error


async def warn_if_writes_may_be_missed(shared: SharedClientState) -> bool:
    """Warn if a node is unreachable or holds hints, and return whether a warning was issued."""
    if reason := await _why_writes_may_be_missed(shared):
        warn_at_caller(f"some conflicts may be missing: {reason}", PartialResultWarning)
    return reason is not None


async def _why_writes_may_be_missed(shared: SharedClientState) -> str | None:
    request = ClientRequest(method="GET", path="/admin/each/hints")
    try:
        reports = parse_json_object(await shared.exchange(request))
    except Denied:
        return None  # an application's user need not have permission to monitor the cluster
    except DynamoError as error:
        return f"could not check for pending hints ({error})"
    holders = []
    silent = []
    for node, report in reports.items():
        if not isinstance(report, dict):
            silent.append(node)
        elif report.get("hints"):
            holders.append(node)
    if silent:
        return f"{list_nodes(silent)} did not respond; try again when all nodes are reachable"
    if holders:
        return (
            f"hints are pending on {list_nodes(holders)}, and a listing can omit their keys; try"
            " again when `dynamo hints` shows none"
        )
    return None
