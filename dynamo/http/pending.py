"""A reply that waits for one key's read or write, so that the connection needs no task for it."""

from collections.abc import Callable, Generator
from typing import Any

from msgspec import Struct

from dynamo.api.keys import Work
from dynamo.http.reply import HttpReply


class PendingReply(Struct):
    """Unstarted work, and a function to render its result. Awaitable.

    If the work is a single key request, the connection starts it instead of awaiting the reply.
    """

    work: Work[Any]
    render: Callable[[Any], HttpReply]

    def __await__(self) -> Generator[Any, None, HttpReply]:
        return self.render((yield from self.work.__await__()))
