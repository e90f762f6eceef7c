"""Registers: reads and writes of many keys, a request each.

A write is based on what its client was last shown of the key, by a read or by its own last write;
so reads and writes are independent requests, and the availability of each can be measured alone.
"""

from collections.abc import Mapping
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.sizes import draw_filler_bytes
from chaos.workloads.workload import Memory, Workload, in_turn


class Registers(Workload):
    """Reads and writes in a fixed mix, of keys drawn evenly."""

    def __init__(
        self,
        mode: ConsistencyMode,
        *,
        keys: int = 200,
        read_fraction: float = 0.5,
        name: str = "registers",
    ) -> None:
        """`read_fraction` of the steps are reads."""
        super().__init__(name, mode, keys=keys)
        self._read_fraction = read_fraction
        self._memory = Memory()

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        self._memory.begin(await self._preload(in_turn(self.keys, clients)))

    async def step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key = rng.choice(self.keys)
        reads = rng.random() < self._read_fraction
        if reads or self._memory.must_look(client, key):
            reply = await self._get(client, key, rng, intended_s)
        else:
            reply = await self._put(
                client,
                key,
                rng,
                based_on=self._memory.of(client, key),
                filler_bytes=draw_filler_bytes(rng),
                returning=True,
                intended_s=intended_s,
            )
        self._memory.note(client, key, reply)
