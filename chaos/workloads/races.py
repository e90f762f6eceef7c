"""Races between one write to a key and readers that poll the key while the write is in flight.

Each race uses its own key, which has been written once before. The writer always uses the same
node, one of the key's primaries, and the readers use the other primaries. The history shows which
readers see the new value, and whether any reader still sees the old value after that.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from itertools import cycle
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement
from chaos.errors import SettingError
from chaos.workloads.clients.lab_client import LabClient, LabReply
from chaos.workloads.workload import Workload

READS_AFTER: Final = 2
"""Reads that each reader makes after the write has returned."""

READS_MAX: Final = 20
"""The maximum reads per reader in a race, in case the write hangs."""


class ReadWriteRaces(Workload):
    """Races one write against several readers, for one key at a time."""

    is_sequential = True

    def __init__(
        self, mode: ConsistencyMode, *, readers: Sequence[str], written_at: str, keys: int
    ) -> None:
        """`readers` name clients. Writes go to the node `written_at`, a primary of their keys."""
        super().__init__("races", mode, keys=keys)
        self._written_at = written_at
        self._reader_names = tuple(readers)
        self._readers: tuple[LabClient, ...] = ()
        self._read_at: list[tuple[str, list[str]]] = []
        self._preloaded: Mapping[str, LabReply] = {}

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        self._readers = tuple(clients[name] for name in self._reader_names)
        writer = next(client for name, client in clients.items() if name not in self._reader_names)
        self._preloaded = await self._preload(dict.fromkeys(self.keys, writer))

    def set_placements(self, placements: Mapping[tuple[str, str], KeyPlacement]) -> None:
        """Choose the keys to race for, from the primaries of all keys.

        Raises:
            SettingError: no key has the primaries that a race needs.
        """
        primaries = {key: placements[self.bucket, key].primaries for key in self.keys}
        self._read_at = [
            (key, [node for node in nodes if node != self._written_at])
            for key, nodes in primaries.items()
            if self._written_at in nodes and len(nodes) > 1
        ]
        if not self._read_at:
            raise SettingError(
                f"{self.name}: no key can be written through one primary and read through another"
            )

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if not self._read_at:
            return
        key, nodes = self._read_at.pop()
        written = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            for reader in self._readers:
                turns = cycle(rng.sample(nodes, len(nodes)))
                group.create_task(self._read_until(written, reader, key, turns))
            target = self.target(key, self._written_at)
            await client.put(target, based_on=self._preloaded[key], intended_s=intended_s)
            written.set()

    async def _read_until(
        self, written: asyncio.Event, reader: LabClient, key: str, nodes: Iterator[str]
    ) -> None:
        """Read repeatedly, cycling through the nodes, until shortly after the write returns."""
        after = 0
        for _ in range(READS_MAX):
            if written.is_set():
                after += 1
            await reader.get(self.target(key, next(nodes)))
            if after == READS_AFTER:
                return
