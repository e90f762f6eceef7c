"""Read-modify-write updates that never overlap on a key, so that no update is lost to a race."""

from collections.abc import Collection, Mapping, Sequence
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement
from chaos.workloads.clients.lab_client import LabClient, LabReply
from chaos.workloads.placements import (
    StratifiedSampler,
    count_primaries_on,
    select_in_proportion,
)
from chaos.workloads.sizes import CANDIDATE_KEYS
from chaos.workloads.workload import Workload, assign_writers


class SerialUpdates(Workload):
    """Each step reads an idle key and overwrites it. A step is skipped if every key is busy."""

    def __init__(self, mode: ConsistencyMode, *, keys: int, name: str = "updates") -> None:
        super().__init__(name, mode, keys=keys)
        self._busy_keys: set[str] = set()

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        idle_keys = [key for key in self.keys if key not in self._busy_keys]
        if not idle_keys:
            client.history.skipped_steps += 1
            return
        self._busy_keys.add(key := self._draw_key(client, rng, idle_keys))
        try:
            await self._update(client, key, rng, intended_s)
        finally:
            self._busy_keys.remove(key)

    def _draw_key(self, client: LabClient, rng: Random, idle_keys: Sequence[str]) -> str:
        return rng.choice(idle_keys)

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
        self._last_replies: dict[str, LabReply] = {}

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        self._last_replies = await self._preload(assign_writers(self.keys, clients))

    def set_placements(self, placements: Mapping[tuple[str, str], KeyPlacement]) -> None:
        wanted = min((self.mode.n - 1) // 2, len(self._minority))
        counts = count_primaries_on(self._minority, self, placements)
        self.keys = tuple(key for key in self.keys if counts[key] == wanted)[: self._keys_max]

    async def _update(self, client: LabClient, key: str, rng: Random, intended_s: float) -> None:
        reply = await self._get(client, key, rng, intended_s)
        if reply.is_ok:
            self._last_replies[key] = reply
        await self._put(client, key, rng, based_on=self._last_replies[key])


class ProportionalUpdates(PreloadedUpdates):
    """Updates of ordinary keys: each number of primaries on `minority` has its true share."""

    _sampler: StratifiedSampler[str]

    def set_placements(self, placements: Mapping[tuple[str, str], KeyPlacement]) -> None:
        counts = count_primaries_on(self._minority, self, placements)
        selected = select_in_proportion(counts, self._keys_max)
        self.keys = tuple(selected)
        self._sampler = StratifiedSampler(selected)

    def _draw_key(self, client: LabClient, rng: Random, idle_keys: Sequence[str]) -> str:
        return self._sampler.draw(rng, client.side, idle_keys)
