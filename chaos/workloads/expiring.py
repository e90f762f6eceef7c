"""Workloads whose keys expire. Each key is used by one step."""

import asyncio
import math
from collections.abc import Mapping
from random import Random
from typing import Final

from chaos.checkers.recordings.expiry import (
    EARLY,
    LATE,
    LONG,
    LONG_ADDS,
    RIVAL_TTLS,
    SHORT,
    SLACK_S,
    TOUCHED_S,
    TTL_S,
    WRITTEN,
)
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, Outcome
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import PRELOAD, Workload, in_turn

_LONG_S: Final = 3600.0
_QUERY_INTERVAL_S: Final = 1.0


class _KeyAfterKey(Workload):
    """No step begins after `lasts_s`, so that all short TTLs end before the load does."""

    def __init__(self, name: str, mode: ConsistencyMode, keys: int, lasts_s: float) -> None:
        super().__init__(name, mode, keys=keys)
        self._left = list(self.keys)
        self._lasts_s, self._until_s = lasts_s, math.inf

    def _next(self, intended_s: float) -> tuple[ConsistencyMode, str, str, str] | None:
        self._until_s = min(self._until_s, intended_s + self._lasts_s)
        if not self._left or intended_s > self._until_s:
            return None
        return self.mode, self.name, self.bucket, self._left.pop()


class RivalTtls(_KeyAfterKey):
    """A step gives the next counter a long TTL, and then a short one through another node.

    The two are concurrent if a fault keeps the first from the second, whose sum shows that.
    """

    def __init__(self, mode: ConsistencyMode, *, keys: int, lasts_s: float = math.inf) -> None:
        super().__init__(RIVAL_TTLS, mode, keys, lasts_s)

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        for key, client in in_turn(self.keys, clients).items():
            await client.add(self.mode, self.name, self.bucket, key, client.nodes[0], note=PRELOAD)

    async def step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if (where := self._next(intended_s)) is None:
            return
        one, other = rng.sample(client.nodes, 2)
        await client.add(*where, one, intended_s=intended_s, by=LONG_ADDS, ttl_s=_LONG_S, note=LONG)
        await client.add(*where, other, ttl_s=TTL_S, note=SHORT)


class Expiring(_KeyAfterKey):
    """A step replaces the next key's lasting value, and reads it before and after its expiry.

    Every second step prolongs the value by a touch, and reads it after its first expiry too. Some
    query the index of the bucket in the end, before the expired value can be collected.

    In the history an expiry is a delete that nobody sends. So the rules for deletes judge it:
    nothing that it covers may be shown or listed afterwards, or be held in the end.
    """

    is_indexed = True

    def __init__(self, mode: ConsistencyMode, *, keys: int, lasts_s: float = math.inf) -> None:
        super().__init__("expiring", mode, keys, lasts_s)
        self._queried_s = -math.inf

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        await self._preload(in_turn(self.keys, clients), returning=False)

    async def step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if (where := self._next(intended_s)) is None:
            return
        old = await client.get(*where, client.draw_node(rng), intended_s=intended_s)
        if not old.shown:
            return
        node = client.draw_node(rng)
        new = await client.put(
            *where, node, based_on=old, returning=True, ttl_s=TTL_S, indexed=True, note=WRITTEN
        )
        if new.outcome is Outcome.FAIL:
            return
        expiry = client.history.invoke(
            client.lane(-new.index),
            Action.DELETE,
            self.mode,
            workload=self.name,
            bucket=self.bucket,
            key=where[-1],
            node=node,
            intended_s=None,
            written=f"{where[-1]} expired",
            based_on=(new if new.is_ok else old).index,
            note="expiry",
        )
        if not new.is_ok:  # the value may be stored, and then expires too
            client.history.end(expiry, Outcome.INFO)
            return
        await client.get(*where, client.draw_node(rng), note=EARLY)
        outcome = Outcome.FAIL
        if rng.random() < 0.5:
            outcome = (await client.touch(*where, client.draw_node(rng), ttl_s=TOUCHED_S)).outcome
        if outcome is Outcome.INFO:
            client.history.end(expiry, Outcome.INFO)
            return
        await asyncio.sleep(TTL_S + SLACK_S)
        if outcome is Outcome.OK:
            await client.get(*where, client.draw_node(rng), note=EARLY)
            await asyncio.sleep(TOUCHED_S - TTL_S)
        client.history.end(expiry, Outcome.OK, status=204)
        await client.get(*where, client.draw_node(rng), note=LATE)
        if (now_s := client.history.clock_s()) > self._queried_s + _QUERY_INTERVAL_S:
            self._queried_s = now_s
            await client.list_keys(self.mode, self.bucket, client.draw_node(rng), query=True)
