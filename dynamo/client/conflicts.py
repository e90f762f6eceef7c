"""Finds the keys that have siblings, by reading every key of a listing.

Nodes keep no index of conflicts, and could not: two replicas may each hold one of the siblings, so
that only a quorum read reveals the conflict.
"""

from collections.abc import AsyncIterator, Callable, Mapping

from dynamo.client.codecs import T
from dynamo.client.usage_warnings import KEEP_SIBLINGS, why_no_siblings
from dynamo.client.values import Found
from dynamo.errors import DynamoError


def why_no_conflicts(properties: Mapping[str, object]) -> str | None:
    """Explain why reads in a bucket never return siblings, or return None if they can."""
    if properties.get("consistent"):
        return "it has consistent=true, so a write that would conflict is rejected"
    if setting := why_no_siblings(properties):
        return (
            f"it has {setting}, so a read returns only one of several concurrent writes."
            f" {KEEP_SIBLINGS}"
        )
    # A `datatype` does not rule out siblings, because the bucket may hold older plain values.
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
