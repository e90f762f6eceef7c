"""Workloads whose keys expire. Each key goes through its sequence of requests only once."""

import asyncio
import math
from collections.abc import Mapping
from random import Random
from typing import Final

from chaos.checkers.recordings import expiry as ttls
from chaos.checkers.recordings.expiry import EARLY, LATE, SLACK_S, TOUCHED_S, TTL_S, WRITTEN
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, RequestOutcome
from chaos.workloads.clients.lab_client import LabClient, LabRequestTarget
from chaos.workloads.workload import PRELOAD, Workload, assign_writers

_LONG_S: Final = 3600.0
_QUERY_INTERVAL_S: Final = 1.0


class _KeyAfterKey(Workload):
    """A workload that uses each key once. It stops after `lasts_s`, so TTLs end during the load."""

    def __init__(self, name: str, mode: ConsistencyMode, keys: int, lasts_s: float) -> None:
        super().__init__(name, mode, keys=keys)
        self._left = list(self.keys)
        self._lasts_s = lasts_s
        self._until_s = math.inf

    def _next(self, intended_s: float) -> str | None:
        self._until_s = min(self._until_s, intended_s + self._lasts_s)
        if not self._left or intended_s > self._until_s:
            return None
        return self._left.pop()


class ConcurrentTtls(_KeyAfterKey):
    """Clients give each counter a long TTL, and then a short one through another node.

    The two are concurrent if a fault hides the first update from the second node. The sum that the
    second update returns shows whether it did.
    """

    def __init__(self, mode: ConsistencyMode, *, keys: int, lasts_s: float = math.inf) -> None:
        super().__init__(ttls.RIVAL_TTLS, mode, keys, lasts_s)

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        for key, client in assign_writers(self.keys, clients).items():
            await client.add(self.target(key, client.nodes[0]), note=PRELOAD)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if (key := self._next(intended_s)) is None:
            return
        first, second = (self.target(key, node) for node in rng.sample(client.nodes, 2))
        await client.add(
            first, intended_s=intended_s, by=ttls.LONG_ADDS, ttl_s=_LONG_S, note=ttls.LONG
        )
        await client.add(second, ttl_s=TTL_S, note=ttls.SHORT)


class ExpiringValues(_KeyAfterKey):
    """Clients give each key a value with a TTL, and read it before and after its expiry.

    Half of the values get a longer TTL by a touch, and are also read after their original expiry.
    Some are followed by an index query, before the expired value can be collected.

    An expiry is recorded as a delete, although no request is sent, so that the delete rules check
    it: no value that it covers may be read or listed afterwards, or be held in the end.
    """

    is_indexed = True

    def __init__(self, mode: ConsistencyMode, *, keys: int, lasts_s: float = math.inf) -> None:
        super().__init__("expiring", mode, keys, lasts_s)
        self._queried_s = -math.inf

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        await self._preload(assign_writers(self.keys, clients), returning=False)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if (key := self._next(intended_s)) is None:
            return

        def anywhere() -> LabRequestTarget:
            return self.target(key, client.draw_node(rng))

        old = await client.get(anywhere(), intended_s=intended_s)
        if not old.shown:
            return
        target = anywhere()
        new = await client.put(
            target, based_on=old, returning=True, ttl_s=TTL_S, indexed=True, note=WRITTEN
        )
        if new.outcome is RequestOutcome.FAIL:
            return
        lane = client.copy_for_lane(-new.index)
        name = f"{key} expired"
        basis = new if new.is_ok else old
        expiry = client.history.invoke(
            lane, Action.DELETE, target, written=name, based_on=basis.index, note="expiry"
        )
        if not new.is_ok:  # the value may be stored, and then expires too
            client.history.end(expiry, RequestOutcome.INFO)
            return
        await client.get(anywhere(), note=EARLY)
        outcome = RequestOutcome.FAIL
        if rng.random() < 0.5:
            outcome = (await client.touch(anywhere(), ttl_s=TOUCHED_S)).outcome
        if outcome is RequestOutcome.INFO:
            client.history.end(expiry, RequestOutcome.INFO)
            return
        await asyncio.sleep(TTL_S + SLACK_S)
        if outcome is RequestOutcome.OK:
            await client.get(anywhere(), note=EARLY)
            await asyncio.sleep(TOUCHED_S - TTL_S)
        client.history.end(expiry, RequestOutcome.OK, status=204)
        await client.get(anywhere(), note=LATE)
        if (now_s := client.history.clock_s()) > self._queried_s + _QUERY_INTERVAL_S:
            self._queried_s = now_s
            await client.list_keys(anywhere(), query=True)
