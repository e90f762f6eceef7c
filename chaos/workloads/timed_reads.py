"""Reads at fixed delays after each acknowledged write, to measure staleness.

Each write is read once at each delay, by that delay's reader and through a random other node. The
reads at one delay are therefore independent samples of the chance that a read shows the write.
"""

import asyncio
from collections.abc import Mapping
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.registers import Registers


class TimedReads(Registers):
    """Writes each key in turn, and reads every write once at each of the readers' delays.

    Each key has one writer, which always uses the same primary, so the key's versions are totally
    ordered. Steps may overlap: a key is skipped until the reads of its last write have finished.
    """

    def __init__(self, mode: ConsistencyMode, *, readers: Mapping[str, float], keys: int) -> None:
        """`readers` maps each reading client to its delay after the acknowledgement."""
        super().__init__(mode, keys=keys, name="looks")
        self._lags_s = sorted(readers.items(), key=lambda reader: reader[1])
        self._readers: list[tuple[LabClient, float]] = []
        self._written_at: dict[str, str] = {}
        self._rested = list(self.keys)

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        self._readers = [(clients[name], lag_s) for name, lag_s in self._lags_s]
        writer = next(client for name, client in clients.items() if name not in dict(self._lags_s))
        await super().prepare({writer.name: writer})

    def set_placements(self, placements: Mapping[tuple[str, str], KeyPlacement]) -> None:
        """Choose the node that writes each key: its primaries, in turn."""
        self._written_at = {
            key: primaries[number % len(primaries)]
            for number, key in enumerate(self.keys)
            for primaries in [placements[self.bucket, key].primaries]
        }

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if not self._rested:
            client.history.skipped_steps += 1
            return
        key = self._rested.pop(0)
        if (await self._overwrite(client, key, self._written_at[key], intended_s)).is_ok:
            await self._look(client, key, rng, client.history.clock_s())
        self._rested.append(key)

    async def _look(self, writer: LabClient, key: str, rng: Random, acknowledged_s: float) -> None:
        others = [node for node in writer.nodes if node != self._written_at[key]]
        async with asyncio.TaskGroup() as group:
            for reader, lag_s in self._readers:
                due_s = acknowledged_s + lag_s
                await asyncio.sleep(due_s - writer.history.clock_s())
                target = self.target(key, rng.choice(others))
                lane = _lane(reader, writer)
                group.create_task(lane.get(target, intended_s=due_s, note=format_lag_note(lag_s)))


def format_lag_note(lag_s: float) -> str:
    """The note of a read with this delay after the acknowledgement."""
    return f"lag_ms={lag_s * 1000:g}"


def _lane(reader: LabClient, writer: LabClient) -> LabClient:
    """The reader's concurrent copy (`copy_for_lane`) with the same number as the writer's."""
    number = writer.name.removeprefix(f"{writer.base}.")
    return reader.copy_for_lane(int(number)) if number.isdecimal() else reader
