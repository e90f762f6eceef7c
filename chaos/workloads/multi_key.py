"""Lists, queries and bulk requests, of keys that are written, deleted and written again."""

import asyncio
from collections.abc import Mapping
from itertools import count, islice
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.deletes import Deletes
from chaos.workloads.workload import assign_writers

LISTED: Final = ConsistencyMode(r=2, w=2, sloppy=False)
"""The mode with the same R as key listings, which take it from `modes.BUCKET_TYPES`."""

_LIST_FRACTION: Final = 0.2
_BATCH_KEYS: Final = 5


class KeyLists(Deletes):
    """Like `Deletes`, but one time in five a client lists the keys, directly or by an index."""

    is_indexed = True

    def __init__(self, mode: ConsistencyMode, *, keys: int, name: str = "lists") -> None:
        super().__init__(mode, keys=keys, name=name)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if rng.random() < _LIST_FRACTION:
            node = client.draw_node(rng)
            await client.list_keys(self.target("", node), query=rng.random() < 0.5)
        else:
            await super().run_step(client, rng, intended_s)


class LongKeyLists(KeyLists):
    """All keys exist from the start and hash to the first partition, so a listing needs pages."""

    def __init__(self, mode: ConsistencyMode, *, keys: int, partitions: int) -> None:
        super().__init__(mode, keys=0, name="long-lists")
        names = (f"k{number}" for number in count())
        first = (k for k in names if self.hash_of(k) < 2**64 // partitions)
        self.keys = tuple(islice(first, keys))

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        await self._preload(assign_writers(self.keys, clients), returning=False)


class BulkReadsAndWrites(Deletes):
    """Like `Deletes`, but in three bulk requests: read several keys, write some, delete some."""

    def __init__(self, mode: ConsistencyMode, *, keys: int, name: str = "batches") -> None:
        super().__init__(mode, keys=keys, name=name)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        async with asyncio.TaskGroup() as group:
            client = client.copy_for_bulk_requests(self.target("", client.draw_node(rng)), group)
            for key in rng.sample(self.keys, _BATCH_KEYS):
                group.create_task(self._change(client, key, rng, intended_s))
