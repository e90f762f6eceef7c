"""A call that fails frees its request at once, without a garbage collection."""

import asyncio
import gc
import weakref
from contextlib import suppress

import pytest

from dynamo.errors import CommitFailed, DynamoError, PeerLost
from dynamo.node.calls import await_commit, call

pytestmark = pytest.mark.core


class Page:
    """Stands for a large request."""


def lose(node, _request, _timeout_s, on_reply):
    asyncio.get_running_loop().call_soon(on_reply, node, PeerLost("no answer"))


def fail(on_commit):
    asyncio.get_running_loop().call_soon(on_commit, CommitFailed("no disk"))


@pytest.mark.parametrize(
    "failing", [lambda page: call(lose, "n2", page, 1), lambda _: await_commit(fail)]
)
async def test_call_error_does_not_keep_caller_alive(failing):
    async def send(page):
        await failing(page)

    page = Page()
    kept, sending = weakref.ref(page), send(page)
    del page
    gc.disable()
    try:
        with suppress(DynamoError):
            await sending
        await asyncio.sleep(0)
        assert kept() is None
    finally:
        gc.enable()
