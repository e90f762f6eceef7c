"""A reply that waits for one key's read or write, so that the connection needs no task for it."""

from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeVar

from msgspec import Struct

from dynamo.api.keys import KeyRequest, Work
from dynamo.http.reply import HttpReply

_T = TypeVar("_T")


class PendingReply(Struct):
    """An unstarted read or write of one key, and a function to render its result. Awaitable."""

    key_request: KeyRequest[Any]
    render: Callable[[Any], HttpReply]

    def __await__(self) -> Generator[Any, None, HttpReply]:
        return self.render((yield from self.key_request.__await__()))


def render_when_done(work: Work[_T], render: Callable[[_T], HttpReply]) -> Awaitable[HttpReply]:
    """An awaitable that runs `work`, and turns its result into a reply with `render`."""
    return (
        PendingReply(work, render)
        if isinstance(work, KeyRequest)
        else _render_in_task(work, render)
    )


async def _render_in_task(work: Awaitable[_T], render: Callable[[_T], HttpReply]) -> HttpReply:
    return render(await work)
