"""Resolves peers' hostnames independently, so that a slow lookup does not delay the others.

A look-up cannot be cancelled, and takes ten seconds or more if the name server is silent. The event
loop's own look-ups share a few threads, which the repeated dials of one such name would fill. Here
each name has at most one look-up under way, in a thread of its own that does not delay the exit.
"""

import asyncio
import ipaddress
import logging
import socket
import threading
from contextlib import suppress

from dynamo.rpc.handshake import HANDSHAKE_S_MAX

log = logging.getLogger(__name__)

WAIT_S_MAX = HANDSHAKE_S_MAX / 2
"""How long a dial waits for a look-up. It needs the rest of its time for the handshake."""


class HostNameResolver:
    """A host name and the addresses that it last resolved to."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._addresses: list[str] = []
        self._failure = ""
        self._lookup: asyncio.Future[None] | None = None

    async def addresses(self) -> list[str]:
        """The current IP addresses; the last known ones if the name server is slow or down.

        Raises:
            OSError: the name does not resolve.
        """
        with suppress(ValueError):
            ipaddress.ip_address(self._host)
            return [self._host]
        if self._lookup is None or self._lookup.done():
            self._lookup = self._start_lookup()
        await asyncio.wait([self._lookup], timeout=WAIT_S_MAX)
        if not self._addresses:
            why = self._failure or "the name server has not responded yet"
            raise OSError(f"cannot resolve the host name: {why}")
        return self._addresses

    def _start_lookup(self) -> asyncio.Future[None]:
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[None] = loop.create_future()

        def end(outcome: list[str] | Exception) -> None:
            self._record_lookup(outcome)
            ended.set_result(None)

        def look_up() -> None:
            outcome: list[str] | Exception
            try:
                found = socket.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
                outcome = list(dict.fromkeys(str(place[0]) for *_, place in found))
            except (OSError, ValueError) as error:  # ValueError: a malformed name
                outcome = error
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(end, outcome)

        threading.Thread(target=look_up, name=f"look up {self._host}", daemon=True).start()
        return ended

    def _record_lookup(self, outcome: list[str] | Exception) -> None:
        if isinstance(outcome, list):
            self._addresses = outcome
            self._failure = ""
            return
        failure = getattr(outcome, "strerror", None) or str(outcome)
        if not self._failure:
            log.warning(
                "cannot resolve peer host name; check the name server, and the name in [node]"
                " seeds, peer_addresses or the peer's advertise_host",
                extra={"host": self._host, "reason": failure},
            )
        self._failure = failure
        if getattr(outcome, "errno", None) != socket.EAI_AGAIN:  # the failure is not temporary
            self._addresses = []
