"""Read-modify-write updates that never overlap on a key, so that no update is lost to a race."""

from collections.abc import Collection, Mapping
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Placement
from chaos.workloads.clients.lab_client import LabClient, Reply
from chaos.workloads.workload import Workload, assign_writers

SELECTED_KEYS_MAX: Final = 16
CANDIDATE_KEYS: Final = 3 * SELECTED_KEYS_MAX
"""A workload selects its keys from this many, if their placement matters."""


def keys_with_minority_on(
    nodes: Collection[str], workload: Workload, placements: Mapping[tuple[str, str], Placement]
) -> tuple[str, ...]:
    """The keys that have the largest possible minority of their primaries on these nodes."""
    primaries = min((workload.mode.n - 1) // 2, len(nodes))
    return tuple(
        key
        for key in workload.keys
        if len(set(nodes).intersection(placements[workload.bucket, key].primaries)) == primaries
    )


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


class PreloadedUpdates(SerialUpdates):
    """Serial updates of existing keys, which write even if their read failed.

    Otherwise, a client that cannot reach a quorum would never try a write. With `minority`, it uses
    up to `keys` keys that have the largest possible minority of their primaries on those nodes.
    """

    def __init__(self, mode: ConsistencyMode, *, keys: int, minority: Collection[str] = ()) -> None:
        super().__init__(mode, keys=CANDIDATE_KEYS if minority else keys)
        self._keys_max = keys
        self._minority = frozenset(minority)
        self._last_replies: dict[str, Reply] = {}

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        self._last_replies = await self._preload(assign_writers(self.keys, clients))

    def set_placements(self, placements: Mapping[tuple[str, str], Placement]) -> None:
        self.keys = keys_with_minority_on(self._minority, self, placements)[: self._keys_max]

    async def _update(self, client: LabClient, key: str, rng: Random, intended_s: float) -> None:
        reply = await self._get(client, key, rng, intended_s)
        if reply.is_ok:
            self._last_replies[key] = reply
        await self._put(client, key, rng, based_on=self._last_replies[key])
