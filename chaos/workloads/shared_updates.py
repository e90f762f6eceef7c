"""Read-modify-write updates with a fixed number of independent writers for each key."""

import asyncio
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import Workload

THINK_S: Final = 0.02
"""The time that a writer spends between its read and its write."""


class SharedUpdates(Workload):
    """In each step, an idle writer updates its key. A step is skipped if every writer is busy."""

    def __init__(self, mode: ConsistencyMode, *, keys: int, writers: int, name: str) -> None:
        super().__init__(name, mode, keys=keys)
        self._idle_writers = [index for index in range(keys) for _ in range(writers)]

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if not self._idle_writers:
            client.history.skipped_steps += 1
            return
        index = self._idle_writers.pop(rng.randrange(len(self._idle_writers)))
        try:
            reply = await self._get(client, self.keys[index], rng, intended_s)
            if reply.shown is not None:
                await asyncio.sleep(THINK_S)
                await self._put(client, self.keys[index], rng, based_on=reply)
        finally:
            self._idle_writers.append(index)
