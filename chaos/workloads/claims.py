"""Claims: clients take a name for themselves if nobody has it, and give names back.

A claim is a write that depends on an empty key. It is refused if somebody has the name, and a
refused claim must never be seen. The condition is no lock: claims that race may all be
acknowledged, and are siblings then.
"""

from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import Workload


class Claims(Workload):
    """A step claims a name, or reads who has it and releases it."""

    is_sequential = True

    def __init__(
        self,
        mode: ConsistencyMode,
        *,
        keys: int = 4,
        release_fraction: float = 0.3,
        name: str = "claims",
    ) -> None:
        """`release_fraction` of the steps delete a name's claims."""
        super().__init__(name, mode, keys=keys)
        self._release_fraction = release_fraction

    async def step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key, releases = rng.choice(self.keys), rng.random() < self._release_fraction
        if not releases:
            await self._claim(client, key, rng, intended_s)
            return
        reply = await self._get(client, key, rng, intended_s)
        if reply.shown:
            await self._delete(client, key, rng, based_on=reply)

    async def _claim(self, client: LabClient, key: str, rng: Random, intended_s: float) -> None:
        await client.put(
            self.mode,
            self.name,
            self.bucket,
            key,
            client.draw_node(rng),
            if_none_match=True,
            intended_s=intended_s,
        )
