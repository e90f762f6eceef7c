"""Read-modify-write updates that never overlap on a key, so that no update is lost to a race."""

from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import Workload


class SerialUpdates(Workload):
    """Each step reads an idle key and overwrites it. A step is skipped if every key is busy."""

    def __init__(self, mode: ConsistencyMode, *, keys: int, name: str = "updates") -> None:
        super().__init__(name, mode, keys=keys)
        self._busy_keys: set[str] = set()

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        idle_keys = [key for key in self.keys if key not in self._busy_keys]
        if not idle_keys:
            return
        self._busy_keys.add(key := rng.choice(idle_keys))
        try:
            await self._update(client, key, rng, intended_s)
        finally:
            self._busy_keys.remove(key)

    async def _update(self, client: LabClient, key: str, rng: Random, intended_s: float) -> None:
        reply = await self._get(client, key, rng, intended_s)
        if reply.shown is not None:
            await self._put(client, key, rng, based_on=reply)
