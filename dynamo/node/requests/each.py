"""Runs a request for each of many keys, some side by side."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

from dynamo.errors import DynamoError

_Item = TypeVar("_Item")
_Result = TypeVar("_Result")

AT_ONCE_MAX: Final = 64


async def each(
    items: Sequence[_Item],
    request: Callable[[_Item], Awaitable[_Result]],
    at_once: int = AT_ONCE_MAX,
) -> list[_Result | DynamoError]:
    """The result or the error of the request for each item, in their order."""
    results: dict[int, _Result | DynamoError] = {}
    waiting = enumerate(items)  # each worker takes the next one

    async def work() -> None:
        for at, item in waiting:
            try:
                results[at] = await request(item)
            except DynamoError as error:
                results[at] = error.with_traceback(None)  # whose frames hold the value

    async with asyncio.TaskGroup() as group:
        for _ in range(min(len(items), at_once) - 1):
            group.create_task(work())
        await work()
    return [results[at] for at in range(len(items))]
