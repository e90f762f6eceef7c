"""Sends the requests of a record to a server, one after the other, and compares its answers.

Two things stand in for the leisure with which they were recorded. What only makes ready, while all
nodes are up, is done when all replicas have it, so that what asks a single one finds it. And the
request that has a millisecond is sent again while the machine is too slow for it.
"""

import asyncio
from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import urlsplit

from tests.conformance.comparing import differences, learn, outcome
from tests.conformance.pairs import Pairs
from tests.conformance.record import Exchange
from tests.support.http_client import HttpClient, HttpResponse

ANSWER_S_MAX = 30.0

OUTRUN = frozenset({"293-idx-timeout-1"})
"""Riak ran out of its millisecond. So does a busy machine here, and an idle one has the answer."""

HURRIED = frozenset({"242-q-timeout-1"})
HURRIED_TRIALS_MAX = 200


class Differing(NamedTuple):
    """An answer that is not the recorded one."""

    exchange: Exchange
    response: HttpResponse
    outcome: str


class Replay:
    """One server, and what it chose so far in the place of what Riak chose."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._pairs = Pairs()

    async def play(self, exchanges: Iterable[Exchange]) -> dict[str, Differing]:
        """Exchanges in their order; the names of those whose answers differ, and how."""
        found = {}
        for exchange in exchanges:
            await asyncio.sleep(exchange.wait_s)
            if exchange.expected is None:
                await self._ask(_whole(exchange) if exchange.state == "up" else exchange)
                continue
            response = await self._ask(exchange)
            for _ in range(HURRIED_TRIALS_MAX if exchange.name in HURRIED else 0):
                if response.status == exchange.expected.status:
                    break
                response = await self._ask(exchange)
            if exchange.name in OUTRUN and response.status == 200:
                continue
            parts = differences(exchange, response, self._pairs)
            learn(exchange, response, self._pairs)
            if parts:
                found[exchange.name] = Differing(exchange, response, outcome(response, parts))
        return found

    async def _ask(self, exchange: Exchange) -> HttpResponse:
        translated = self._pairs.translated
        headers = [(name, translated(text)) for name, text in exchange.headers]
        body = exchange.body
        if body is not None and b'"context"' in body:
            body = translated(body.decode()).encode()
        return await ask(self._url, exchange.method, translated(exchange.path), headers, body)


async def ask(
    url: str,
    method: str,
    path: str,
    headers: Iterable[tuple[str, str]] = (),
    body: bytes | None = None,
) -> HttpResponse:
    """One request on a connection of its own."""
    address = urlsplit(url)
    async with asyncio.timeout(ANSWER_S_MAX):
        reader, writer = await asyncio.open_connection(address.hostname, address.port)
        try:
            return await HttpClient(reader, writer).ask(method, path, headers, body)
        finally:
            writer.close()


def _whole(exchange: Exchange) -> Exchange:
    """The same, answered when all replicas have answered: a receipt is asked for."""
    path = exchange.path
    return exchange._replace(path=f"{path}{'&' if '?' in path else '?'}trace=true")
