"""Simultaneous additions to one set through one node, like two browser tabs that share a cart.

This is the hardest case for version vectors: one coordinator must keep two of its own writes as
siblings, even if a network partition separates it from all primaries of the key. Random traffic
rarely produces it.
"""

import asyncio
from collections.abc import Collection, Mapping
from itertools import count
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.elements import decode_elements, encode_elements
from chaos.workloads.workload import Workload

_CANDIDATE_KEYS: Final = 16


class RacingAdds(Workload):
    """A client reads a set, and writes it back twice at once, with different additions."""

    is_sequential = True

    def __init__(self, mode: ConsistencyMode, *, away_from: Collection[str]) -> None:
        """The set is stored under the key that has the fewest primaries among `away_from`."""
        super().__init__("racing-adds", mode, keys=_CANDIDATE_KEYS)
        self._away_from = frozenset(away_from)
        self._elements = count(1)
        self._key = self.keys[0]

    def set_placements(self, placements: Mapping[tuple[str, str], KeyPlacement]) -> None:
        def count_nearby_primaries(key: str) -> int:
            return len(self._away_from.intersection(placements[self.bucket, key].primaries))

        self._key = min(self.keys, key=count_nearby_primaries)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        target = self.target(self._key, client.draw_node(rng))
        read = await client.get(target, intended_s=intended_s)
        if read.shown is None:
            return
        async with asyncio.TaskGroup() as group:
            for tab in (client.copy_for_lane(1), client.copy_for_lane(2)):
                elements = decode_elements(read.shown) | {str(next(self._elements))}
                group.create_task(tab.put(target, based_on=read, payload=encode_elements(elements)))
