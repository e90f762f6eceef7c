"""Bulk: some thousand small writes, done before anything is broken.

A store that loses one write in 500 is found out only if each of its nodes is asked for more. What
costs most is to look at every object in the end. So a few hundred keys take many writes each, none
of which knows of another: all must be there as siblings, and one look at a replica shows them.
"""

from collections.abc import Mapping
from random import Random

from chaos.access.clients import LabClient
from chaos.model.modes import Mode
from chaos.workloads.workload import Workload


class Bulk(Workload):
    """A step reads a key, and may put one value in place of all that it is shown."""

    is_sequential = True

    def __init__(
        self,
        mode: Mode,
        *,
        keys: int = 200,
        each: int = 15,
        replace_fraction: float = 0.5,
        name: str = "bulk",
    ) -> None:
        """Name the objects.

        Args:
            mode: of all requests.
            keys: how many.
            each: how often each is written before the first step; 1 where the last write wins, as
                that keeps one value of a key.
            replace_fraction: share of steps that write.
            name: see `Workload`.
        """
        super().__init__(name, mode, keys=keys)
        self._each = each
        self._replace_fraction = replace_fraction

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        everybody = list(clients.values())
        for turn in range(self._each):
            first = turn % len(self.keys)
            # Nodes are asked in turn: each writes as much as the others, and every key.
            keys = self.keys[first:] + self.keys[:first]
            writers = {key: everybody[n % len(everybody)] for n, key in enumerate(keys)}
            await self._preload(writers, returning=False)

    async def step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key, replaces = rng.choice(self.keys), rng.random() < self._replace_fraction
        reply = await self._get(client, key, rng, intended_s)
        if reply.is_ok and replaces:
            await self._put(client, key, rng, based_on=reply)
