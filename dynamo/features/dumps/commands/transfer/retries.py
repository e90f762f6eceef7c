"""Retries those keys of a bulk request that failed temporarily, and certainly without effect."""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, TypeVar

from dynamo.client.errors import BulkError, RateLimited, Unsupported
from dynamo.errors import BadRequest, DynamoError

PAUSE_S: Final = 0.5

_Item = TypeVar("_Item")
_Done = TypeVar("_Done")


def retry_failed_items(
    request: Callable[[Sequence[_Item]], Iterable[tuple[_Item, _Done | DynamoError]]],
    items: Sequence[_Item],
    retry_s: float,
) -> Iterator[tuple[_Item, _Done | DynamoError]]:
    """Run `request`, retry the items that fail temporarily, and yield each final result.

    Retries stop when no item has succeeded for `retry_s`.

    Rate-limited items are retried without any time limit.
    """
    until_s = time.monotonic() + retry_s
    while items:
        again = []
        is_late = time.monotonic() >= until_s
        for item, result in request(items):
            if isinstance(result, RateLimited) or (_is_retryable(result) and not is_late):
                again.append(item)
            else:
                yield item, result
        if again:
            time.sleep(PAUSE_S)
        if len(again) < len(items):
            until_s = time.monotonic() + retry_s
        items = again


def with_item_results(
    write: Callable[[Sequence[_Item]], object],
) -> Callable[[Sequence[_Item]], Iterable[tuple[_Item, Any]]]:
    """Adapt `put_many` or `delete_many` to return (item, result) pairs for `retry_failed_items`."""

    def request(items: Sequence[_Item]) -> Iterable[tuple[_Item, Any]]:
        try:
            write(items)
        except BulkError as error:
            return zip(items, error.results, strict=True)
        return [(item, None) for item in items]

    return request


def _is_retryable(result: object) -> bool:
    is_definite = isinstance(result, DynamoError) and result.definite
    return is_definite and not isinstance(result, BadRequest | Unsupported)
