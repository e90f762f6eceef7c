"""A few thousand small writes before the first fault, to catch a store that loses one in 500.

The final read of every key is the most expensive part, so a few hundred keys each receive many
writes without a context. All of these writes must remain as siblings, and one read of a replica
checks them all.
"""

from collections.abc import Mapping
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import Workload, assign_writers


class PreloadedSiblings(Workload):
    """Preloads keys with many siblings. The load reads a key, and half the time resolves it."""

    is_sequential = True

    def __init__(self, mode: ConsistencyMode, *, keys: int = 200, each: int = 15) -> None:
        """Each key is written `each` times before the load; use 1 with last-write-wins."""
        super().__init__("bulk", mode, keys=keys)
        self._each = each

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        for turn in range(self._each):
            first = turn % len(self.keys)
            # Rotate the keys, so that every node writes every key, and all write equally often.
            keys = self.keys[first:] + self.keys[:first]
            await self._preload(assign_writers(keys, clients), returning=False)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key = rng.choice(self.keys)
        replaces = rng.random() < 0.5
        reply = await self._get(client, key, rng, intended_s)
        if reply.is_ok and replaces:
            await self._put(client, key, rng, based_on=reply)
