"""Clients claim names that are free, and release them again.

A claim is a write with If-None-Match. It is rejected if the name is taken, and a rejected claim
must never be observed. A sloppy mode asks for sloppy conditions, so racing claims may all be
acknowledged, and then become siblings.
"""

from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import Workload

_RELEASE_FRACTION: Final = 0.3


class NameClaims(Workload):
    """Clients claim a name with a conditional write, or read who has it and release it."""

    is_sequential = True

    def __init__(self, mode: ConsistencyMode, *, keys: int = 4) -> None:
        super().__init__("claims", mode, keys=keys)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key = rng.choice(self.keys)
        releases = rng.random() < _RELEASE_FRACTION
        if not releases:
            target = self.target(key, client.draw_node(rng))
            await client.put(target, if_none_match=True, intended_s=intended_s)
            return
        reply = await self._get(client, key, rng, intended_s)
        if reply.shown:
            await self._delete(client, key, rng, based_on=reply)
