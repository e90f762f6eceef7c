"""Charges large responses to the memory budget until their clients have read them."""

from collections.abc import Awaitable, Callable
from functools import partial

from dynamo.api.api import Api
from dynamo.api.client_source import current_client
from dynamo.http.failures import WRITING
from dynamo.http.flow.compression import Compressor
from dynamo.http.reply import HttpReply, StreamedReply
from dynamo.http.request import HttpRequest

AnyReply = HttpReply | StreamedReply


class LargeResponses:
    """Prepares large responses for sending."""

    def __init__(
        self, api: Api, compressor: Compressor, handle: Callable[[HttpRequest], Awaitable[AnyReply]]
    ) -> None:
        """`handle` runs a read again, if its first response had to be discarded."""
        self._api = api
        self._compressor = compressor
        self._handle = handle

    async def prepare(self, request: HttpRequest, reply: AnyReply, takes_gzip: bool) -> AnyReply:
        """Reserve memory for a response, and compress it. The caller must not keep `reply`.

        Raises:
            Overloaded: no memory is available.
        """
        budget = self._api.large_answers
        size = _size_of(reply)
        is_discarded = not budget.reserve(size)
        if is_discarded:
            del reply  # free the body while waiting for memory
            if request.method in WRITING:
                raise budget.overload_error(definite=False)
            await budget.wait_to_reserve(size)
        try:
            if is_discarded:
                reply = await self._handle(request)
                if _size_of(reply) > size:
                    budget.grow_reservation(size, _size_of(reply))
                    size = _size_of(reply)
            if takes_gzip:
                reply = await self._compressor.compress_reply(reply)
        except BaseException:
            budget.release(size)
            raise
        budget.release(size - _size_of(reply))
        client = current_client()
        assert client is not None
        client.release_memory = partial(budget.release, _size_of(reply))
        return reply


def _size_of(reply: AnyReply) -> int:
    return len(reply.body) if type(reply) is HttpReply else 0
