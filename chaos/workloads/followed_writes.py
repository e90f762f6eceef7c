"""Keys that the clients on one side write once, and that the other clients keep reading.

No key is overwritten, so a read stays stale until the store itself has repaired its key.
"""

from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import Workload


class FollowedWrites(Workload):
    """The writing side's clients write each key once. All other steps read an acknowledged key."""

    def __init__(
        self, mode: ConsistencyMode, *, keys: int, writing_side: str, filler_bytes: int = 0
    ) -> None:
        super().__init__("followed", mode, keys=keys)
        self._writing_side = writing_side
        self._filler_bytes = filler_bytes
        self._unwritten = list(reversed(self.keys))
        self._acknowledged: list[str] = []

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if client.side == self._writing_side and self._unwritten:
            key = self._unwritten.pop()
            reply = await self._put(
                client,
                key,
                rng,
                based_on=None,
                filler_bytes=self._filler_bytes,
                intended_s=intended_s,
            )
            if reply.is_ok:
                self._acknowledged.append(key)
        elif self._acknowledged:
            await self._get(client, rng.choice(self._acknowledged), rng, intended_s)
