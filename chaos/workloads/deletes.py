"""Keys that are written, deleted and rewritten, always with the context of a preceding read.

Deleted values must not be resurrected, and a delete must not remove a value that was written after
it.
"""

from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import Workload

_DELETE_FRACTION: Final = 0.6
"""The fraction of steps that delete the value that they have read. The other steps replace it."""


class Deletes(Workload):
    """Clients read a key, then delete or replace its value, or write one if there is none."""

    is_sequential = True

    def __init__(self, mode: ConsistencyMode, *, keys: int = 6, name: str = "deletes") -> None:
        super().__init__(name, mode, keys=keys)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        await self._change(client, rng.choice(self.keys), rng, intended_s)

    async def _change(self, client: LabClient, key: str, rng: Random, intended_s: float) -> None:
        deletes = rng.random() < _DELETE_FRACTION
        reply = await self._get(client, key, rng, intended_s)
        if reply.shown and deletes:
            await self._delete(client, key, rng, based_on=reply)
        elif reply.is_ok:
            await self._put(client, key, rng, based_on=reply)
