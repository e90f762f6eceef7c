"""Writes without a context. Each is concurrent with all others, and must be kept as a sibling.

The store limits the number of siblings, so the clients on each side of a network partition resolve
them periodically: one client reads a key, and writes it with that context.
"""

from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.sizes import draw_filler_bytes
from chaos.workloads.workload import Workload

UNSETTLED_MAX: Final = 8
"""Each side of a network partition resolves a key's siblings after this many writes without a
context, so three sides create fewer than 30 siblings.
"""


class BlindWrites(Workload):
    """Writes a few keys without a context, so that each write becomes a sibling."""

    def __init__(self, mode: ConsistencyMode, *, keys: int = 4, name: str = "blind") -> None:
        super().__init__(name, mode, keys=keys)
        self._unsettled: dict[tuple[str, str], int] = {}

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key = rng.choice(self.keys)
        whose = (client.side, key)
        # Count a write when it is sent, because one that fails may be stored anyway.
        unsettled = self._unsettled.get(whose, 0)
        if unsettled < UNSETTLED_MAX:
            self._unsettled[whose] = unsettled + 1
            size = draw_filler_bytes(rng)
            await self._put(
                client, key, rng, based_on=None, filler_bytes=size, intended_s=intended_s
            )
            return
        reply = await self._get(client, key, rng, intended_s)
        if not reply.is_ok:
            return
        settled = await self._put(client, key, rng, based_on=reply)
        if settled.is_ok:
            self._unsettled[whose] = 0
