"""Groups of keys that a script deletes or writes again, while clients read them.

The script changes all keys of a group (a `KeyGroup`) together, each with the context of a read.
"""

import asyncio
import enum
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.clusters.local.retries import retry_until
from chaos.clusters.proxies.toxiproxy.api import first_error_task_group
from chaos.errors import ClusterError
from chaos.workloads.clients.lab_client import LabClient, LabReply
from chaos.workloads.workload import Workload

FINAL_READ: Final = "look"
"""The note of the reads with which a script checks a key."""

_LANES: Final = 4

Change = Callable[[LabClient, str], Awaitable[LabReply | None]]
"""An operation on a key. It returns None if there was nothing to do."""


class KeyGroup(enum.StrEnum):
    """What the script does to a key. The enum's value is the label in tables."""

    GONE = "deleted"
    ANEW = "deleted, and written again at once"
    KEPT = "written, never deleted"


class ScriptedDeletes(Workload):
    """Clients only read random keys. The experiment's script does the writes and deletes."""

    def __init__(self, mode: ConsistencyMode, *, each: int = 10, name: str = "doomed") -> None:
        """There are `each` keys in each `KeyGroup`."""
        super().__init__(name, mode, keys=each * len(KeyGroup))
        fates = list(KeyGroup)
        self._fates = {key: fates[number % len(fates)] for number, key in enumerate(self.keys)}

    def keys_in(self, *fates: KeyGroup) -> tuple[str, ...]:
        """The keys that belong to one of these groups."""
        return tuple(key for key, fate in self._fates.items() if fate in fates)

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        writer = next(iter(clients.values()))
        await self._preload(dict.fromkeys(self.keys, writer))

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        await self._get(client, rng.choice(self.keys), rng, intended_s)

    async def delete(self, client: LabClient, keys: Collection[str], rng: Random) -> None:
        """Read each key, and delete the values that the read returned.

        Raises:
            ClusterError: a key cannot be deleted.
        """

        async def of(lane: LabClient, key: str) -> LabReply | None:
            seen = await self._get(lane, key, rng)
            if not seen.is_ok:
                return seen
            return await self._delete(lane, key, rng, based_on=seen) if seen.shown else None

        await self._each(client, keys, of)

    async def write(self, client: LabClient, keys: Collection[str], rng: Random) -> None:
        """Read each key, and overwrite any values that the read returned.

        Raises:
            ClusterError: a key cannot be written.
        """

        async def of(lane: LabClient, key: str) -> LabReply:
            seen = await self._get(lane, key, rng)
            return await self._put(lane, key, rng, based_on=seen) if seen.is_ok else seen

        await self._each(client, keys, of)

    async def read_everywhere(self, client: LabClient, keys: Collection[str]) -> None:
        """Read these keys at every node that the client may ask."""

        async def at(lane: LabClient, node: str) -> None:
            for key in keys:
                await lane.get(self.target(key, node), note=FINAL_READ)

        lanes = enumerate(client.nodes, start=1)
        await asyncio.gather(*(at(client.copy_for_lane(number), node) for number, node in lanes))

    async def _each(self, client: LabClient, keys: Collection[str], change: Change) -> None:
        """Apply `change` to each key, several keys at a time, and retry where it fails."""

        async def some(lane: LabClient, its_keys: Collection[str]) -> None:
            for key in its_keys:
                reply = await retry_until(
                    partial(change, lane, key), lambda reply: reply is None or reply.is_ok
                )
                if reply is not None and not reply.is_ok:
                    raise ClusterError(
                        f"failed to update key {key} in bucket {self.bucket} ({reply.error})"
                    )

        dealt = [list(keys)[number::_LANES] for number in range(_LANES)]
        async with first_error_task_group() as group:
            for number, its_keys in enumerate(dealt, start=1):
                group.create_task(some(client.copy_for_lane(number), its_keys))
