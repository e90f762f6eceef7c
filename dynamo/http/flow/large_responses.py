"""Charges large responses to the memory budget until their clients have read them.

A read of a large value has reserved its response in advance. If any other response does not fit, it
is discarded and built again later, because a request must not hold the memory that it waits for.
"""

from collections.abc import Awaitable, Callable

from dynamo.api.api import Api
from dynamo.api.client_source import require_current_client
from dynamo.api.fairness.waits import wait_of
from dynamo.http.failures import WRITING
from dynamo.http.flow.compression import Compressor
from dynamo.http.reply import HttpReply, StreamedReply
from dynamo.http.request import HttpRequest

WAIT_S_MAX = 7.0
"""How long a discarded response may wait for memory: enough to disconnect a silent reader."""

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
        buffers = self._api.memory.buffers
        client = require_current_client()
        reservation = client.reserve_in(buffers)
        size = _size_of(reply)
        if not reservation.try_output(size):
            del reply
            reservation.resize_output(0)
            if request.method in WRITING:
                raise buffers.overload_error(definite=False)
            async with wait_of(client).for_memory(reservation):
                await reservation.wait_for_output(reservation.group, size, WAIT_S_MAX)
            reply = await self._handle(request)
            if not reservation.try_output(_size_of(reply)):
                raise buffers.overload_error()
        if takes_gzip:
            reply = await self._compressor.compress_reply(reply)
        reservation.resize_output(_size_of(reply))
        return reply


def _size_of(reply: AnyReply) -> int:
    return len(reply.body) if type(reply) is HttpReply else 0
