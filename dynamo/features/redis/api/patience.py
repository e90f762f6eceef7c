"""Keeps a slow transaction from committing after its Redis client has given up.

A Redis command has no deadline, and a client that times out may send it again. A transaction runs
for as long as its requests succeed, so the node watches the connection instead. That is not enough
if the client leaves between the commit and the reply. So a transaction that could be in that state
after 5 s, the default timeout of redis-py, waits to see whether its client stays.
"""

import asyncio
from typing import Final

from dynamo.api.client_source import ClientSource
from dynamo.api.fairness.waits import has_input_ended
from dynamo.errors import Overloaded

OVERTIME_S_MAX: Final = 60.0
"""How long a transaction that is making progress may continue after the usual timeout."""

HALF_CLOSE_S_MAX: Final = 0.5
"""A client that closes its side sooner than this after a command may still read the reply."""

REPLY_S_MAX: Final = 4.8
DEPARTURE_S_MAX: Final = 5.5
"""A transaction either replies by `REPLY_S_MAX`, or commits only after `DEPARTURE_S_MAX`."""


class ClientPatience:
    """The `require_wanted` and `confirm` of one transaction, which begins now."""

    def __init__(self, client: ClientSource | None, timeout_s: float) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self._clock_s = asyncio.get_running_loop().time
        self._began_s = self._clock_s()

    def require_client(self) -> None:
        """Raise an error if the client has waited for the reply, and has then left."""
        if (client := self._client) is None:
            return
        open_s = min(client.input_ended_s, self._clock_s()) - self._began_s
        if open_s > HALF_CLOSE_S_MAX and has_input_ended(client):
            raise Overloaded(
                "the client closed its connection while the transaction was running;"
                " send it again, and keep the connection open until the reply arrives"
            )

    async def confirm(self, remaining_s: float) -> float:
        """Wait until a commit cannot outlast the client, and return the deadline for the reply."""
        if self._client is not None and self._client.check_write is not None:
            self._client.check_write()  # the node may have been frozen
        elapsed_s = self._clock_s() - self._began_s
        if elapsed_s + remaining_s < REPLY_S_MAX:
            return min(self._began_s + REPLY_S_MAX, self._clock_s() + self._timeout_s)
        await asyncio.sleep(DEPARTURE_S_MAX - elapsed_s)
        return self._clock_s() + self._timeout_s + 2 * elapsed_s
