"""Set additions: read the set, add a unique element to the union of its siblings, and write it.

This is the protocol from Kyle Kingsbury's "Call me maybe: Riak" (2013). An acknowledged element
that is missing at the end is a lost update, whatever the cause. A lock around each addition rules
out races between clients, so any element that is still lost was not lost to a race.
"""

import asyncio
from contextlib import nullcontext
from itertools import count
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.elements import decode_elements, encode_elements
from chaos.workloads.workload import Workload


class SetAdd(Workload):
    """Clients add a new number to a set by a read and a write, without retries."""

    is_sequential = True

    def __init__(
        self,
        mode: ConsistencyMode,
        *,
        keys: int = 1,
        lock: asyncio.Lock | None = None,
        name: str = "set-add",
    ) -> None:
        """A client holds `lock` from its read to its write. No network fault affects the lock."""
        super().__init__(name, mode, keys=keys)
        self._lock = lock
        self._elements = count(1)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key = rng.choice(self.keys)
        element = str(next(self._elements))
        async with self._lock or nullcontext():
            await self._add(client, key, element, rng, intended_s)

    async def _add(
        self, client: LabClient, key: str, element: str, rng: Random, intended_s: float
    ) -> None:
        reply = await self._get(client, key, rng, intended_s)
        if reply.shown is not None:
            items = decode_elements(reply.shown) | {element}
            await self._put(client, key, rng, based_on=reply, payload=encode_elements(items))
