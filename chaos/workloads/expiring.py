"""Each key has a lasting value, which a client replaces once by one that expires.

In the history an expiry is a delete that nobody sends. So the rules for deletes judge it: nothing
that it covers may be shown afterwards, or be held in the end.
"""

import asyncio
from collections.abc import Mapping
from itertools import cycle
from random import Random
from typing import Final

from chaos.access.clients import LabClient
from chaos.model.modes import Mode
from chaos.model.recording import Action, Outcome
from chaos.workloads.workload import Workload

TTL_S: Final = 2.0

SLACK_S: Final = 0.5
"""How much the nodes may disagree about the time; they measure it over a busy network."""

WRITTEN: Final = "with a TTL"
EARLY: Final = "before the expiry"
LATE: Final = "after the expiry"


class Expiring(Workload):
    """A step replaces the next key's value, and reads it before and after its expiry."""

    def __init__(self, mode: Mode, *, keys: int) -> None:
        super().__init__("expiring", mode, keys=keys)
        self._left = list(self.keys)

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        await self._preload(dict(zip(self.keys, cycle(clients.values()))), returning=False)

    async def step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if not self._left:
            return
        where = self.mode, self.name, self.bucket, self._left.pop()
        old = await client.get(*where, client.draw_node(rng), intended_s=intended_s)
        if not old.shown:
            return
        node = client.draw_node(rng)
        new = await client.put(
            *where, node, based_on=old, returning=True, ttl_s=TTL_S, note=WRITTEN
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
        await asyncio.sleep(TTL_S + SLACK_S)
        client.history.end(expiry, Outcome.OK, status=204)
        await client.get(*where, client.draw_node(rng), note=LATE)
