"""Measures or deletes all keys that start with a prefix, such as those of one tenant.

Both read a range, so their memory use does not depend on the number of keys. A delete sends the
context with which its key was read. It therefore succeeds without removing a concurrent write, and
only another read shows whether the key is gone.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any, Final

from dynamo.client.errors import BulkError, ClientError, ConditionFailed
from dynamo.client.paths import name_bytes
from dynamo.client.values import Context, Found
from dynamo.errors import DynamoError

BATCH_KEYS: Final = 250
"""Few enough for a busy cluster to delete within one timeout, even in a consistent bucket."""

_SUMMARY_TYPE: Final = "application/riak_summary"  # a large collection without its members

_Entries = AsyncIterator[tuple[str, Found[Any]]]


@dataclass(frozen=True, slots=True)
class PrefixSize:
    """The result of `BucketClient.measure_prefix`.

    Attributes:
        keys: The number of keys.
        size_bytes: The size of their names and values as a read returns them, including all
            siblings. A data type counts as its JSON. This is not disk usage: it excludes replicas,
            metadata and compression.
        unmeasured: How many of the keys are large collections whose members `size_bytes` omits.
    """

    keys: int = 0
    size_bytes: int = 0
    unmeasured: int = 0


@dataclass(frozen=True, slots=True)
class PrefixDeletion:
    """The result or progress of `BucketClient.delete_prefix`.

    Attributes:
        deleted: The number of keys that were deleted.
        changed: The number of keys that still exist because they were written concurrently.
        failed: The number of keys whose delete failed, or has an unknown outcome.
    """

    deleted: int = 0
    changed: int = 0
    failed: int = 0


class IncompleteDeletion(ClientError):
    """`delete_prefix` could not read or delete some keys. It is safe to call it again.

    Attributes:
        progress: What the call has done.
    """

    definite = False

    def __init__(self, progress: PrefixDeletion, cause: DynamoError) -> None:
        super().__init__(f"some keys were not deleted: {cause}")
        self.progress = progress


async def measure_entries(
    entries: _Entries, on_progress: Callable[[PrefixSize], None] | None
) -> PrefixSize:
    """Implements `BucketClient.measure_prefix`."""
    keys = size_bytes = unmeasured = 0
    async for key, found in entries:
        bodies = [value.body for value in found.siblings if value.content_type != _SUMMARY_TYPE]
        keys += 1
        size_bytes += len(name_bytes(key)) + sum(map(len, bodies))
        if len(bodies) < len(found.siblings):
            unmeasured += 1
        if on_progress:
            on_progress(PrefixSize(keys, size_bytes, unmeasured))
    return PrefixSize(keys, size_bytes, unmeasured)


async def delete_entries(
    entries: _Entries,
    delete_many: Callable[[Iterable[tuple[str, Context | None]]], Awaitable[list[bool]]],
    get_each: Callable[[Iterable[str]], AsyncIterator[tuple[str, Found[Any] | DynamoError]]],
    on_progress: Callable[[PrefixDeletion], None] | None,
    on_remaining: Callable[[str, DynamoError | None], None] | None,
) -> PrefixDeletion:
    """Implements `BucketClient.delete_prefix`."""
    done = PrefixDeletion()
    failure = None
    try:
        async for batch in _batches(entries):
            try:
                results: list[Any] = await delete_many(batch.items())
            except BulkError as error:
                results = error.results
            exists = {
                key: read.exists async for key, read in get_each(batch) if isinstance(read, Found)
            }
            for key, result in zip(batch, results, strict=True):
                is_rejected = isinstance(result, ConditionFailed)  # in a consistent bucket
                if isinstance(result, DynamoError) and not is_rejected:
                    failure = failure or result
                    done = replace(done, failed=done.failed + 1)
                    if on_remaining:
                        on_remaining(key, result)
                elif exists.get(key, is_rejected):
                    done = replace(done, changed=done.changed + 1)
                    if on_remaining:
                        on_remaining(key, None)
                elif result is True:
                    done = replace(done, deleted=done.deleted + 1)
            if on_progress:
                on_progress(done)
    except DynamoError as error:
        if done == PrefixDeletion():
            raise
        failure = error
    if failure:
        raise IncompleteDeletion(done, failure) from failure
    return done


async def _batches(entries: _Entries) -> AsyncIterator[dict[str, Context | None]]:
    batch: dict[str, Context | None] = {}
    async for key, found in entries:
        batch[key] = found.context
        if len(batch) == BATCH_KEYS:
            yield batch
            batch = {}
    if batch:
        yield batch
