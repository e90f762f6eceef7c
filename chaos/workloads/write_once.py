"""Keys that are written once, so that no later write hides a loss or replaces a timestamp."""

import asyncio
from collections.abc import Iterable, Mapping
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import Workload, assign_writers


class WriteOnce(Workload):
    """Clients write each key once, `burst` keys at a time. When all are written, they read them.

    Attributes:
        acknowledged: the keys whose write was acknowledged, in the order of the acknowledgements.
    """

    def __init__(
        self,
        mode: ConsistencyMode,
        *,
        keys: int,
        preloaded: int = 0,
        burst: int = 1,
        filler_bytes: int = 0,
        name: str = "once",
    ) -> None:
        """`preloaded` keys are written before the load, and `burst` in each step, in bulk."""
        super().__init__(name, mode, keys=keys)
        self.acknowledged: list[str] = []
        self._preloaded = self.keys[:preloaded]
        self._left = dict.fromkeys(self.keys[preloaded:])
        self._burst = burst
        self._filler_bytes = filler_bytes

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        self.acknowledged += await self._preload(assign_writers(self._preloaded, clients))

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if self._left:
            node = client.draw_node(rng)
            async with asyncio.TaskGroup() as group:
                if self._burst > 1:
                    client = client.copy_for_bulk_requests(self.target("", node), group)
                await self.write(client, node, self._left, self._burst, intended_s)
        else:
            await self._get(client, rng.choice(self.keys), rng, intended_s)

    async def write(
        self,
        client: LabClient,
        node: str,
        keys: Iterable[str],
        writes_max: int,
        intended_s: float | None = None,
    ) -> None:
        """Write up to `writes_max` of these keys through a node, skipping those already used."""

        async def put(key: str) -> None:
            target = self.target(key, node)
            reply = await client.put(target, filler_bytes=self._filler_bytes, intended_s=intended_s)
            if reply.is_ok:
                self.acknowledged.append(key)

        chosen = [key for key in keys if key in self._left][:writes_max]
        for key in chosen:
            del self._left[key]
        await asyncio.gather(*map(put, chosen))
