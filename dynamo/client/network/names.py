"""Looks up host names in daemon threads.

The event loop's thread pool refuses work at interpreter exit, and can hang in a forked worker (see
`threads.py`).
"""

import asyncio
import socket
from contextlib import suppress

from aiohttp.abc import AbstractResolver, ResolveResult

from dynamo.client.network.threads import start_thread, unpatched_attribute

_Outcome = list[ResolveResult] | Exception

_NUMERIC = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV


class ThreadedDnsResolver(AbstractResolver):
    """Uses a thread for each lookup. aiohttp makes one lookup at a time for a host."""

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        loop = asyncio.get_running_loop()
        outcomes: asyncio.Queue[_Outcome] = asyncio.Queue()

        def look_up() -> None:
            outcome: _Outcome
            try:
                outcome = _addresses(host, port, family)
            except Exception as error:  # passed to the awaiting coroutine, which raises it
                outcome = error
            with suppress(RuntimeError):  # the loop was closed meanwhile
                loop.call_soon_threadsafe(outcomes.put_nowait, outcome)

        try:
            start_thread(look_up, "dynamo-names")
        except RuntimeError:  # Python 3.12 starts no thread in an `atexit` function
            look_up()
        outcome = await outcomes.get()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def close(self) -> None:
        pass


def _addresses(host: str, port: int, family: socket.AddressFamily) -> list[ResolveResult]:
    getaddrinfo = unpatched_attribute(socket, "getaddrinfo")
    getnameinfo = unpatched_attribute(socket, "getnameinfo")
    found = getaddrinfo(host, port, family, socket.SOCK_STREAM, flags=socket.AI_ADDRCONFIG)
    return [
        ResolveResult(
            hostname=host,
            host=getnameinfo(address, _NUMERIC)[0],  # keeps the zone of a link-local address
            port=port,
            family=its_family,
            proto=proto,
            flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
        )
        for its_family, _, proto, _, address in found
    ]
