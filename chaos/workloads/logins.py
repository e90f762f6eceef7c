"""Sessions through the Redis protocol: each key is set once, and perhaps deleted once."""

from collections import deque
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import CONDITION_FAILED, Action, Outcome
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.redis_clients import replied
from chaos.workloads.workload import Workload

_ACTIONS: Final = {"GET": Action.GET, "SET": Action.PUT, "DEL": Action.DELETE}

_OPEN_MIN: Final = 20
"""So many sessions stay open, so the one that is ended is old enough to be in every region."""


class Logins(Workload):
    """A step begins a session, or ends the oldest, through the node that the Sentinels name."""

    def __init__(self, mode: ConsistencyMode, *, keys: int, logout_fraction: float = 0.0) -> None:
        super().__init__("logins", mode, keys=keys)
        self.bucket = "15"
        self._logout_fraction = logout_fraction
        self._unused = deque(self.keys)
        self._open = deque[str]()

    async def step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        asked = (client, self.mode, self.name, self.bucket, intended_s)
        if rng.random() < self._logout_fraction and len(self._open) > _OPEN_MIN:
            await command(*asked, "DEL", self._open.popleft())
        elif self._unused and await command(*asked, "SET", key := self._unused.popleft(), key):
            self._open.append(key)


async def command(
    client: LabClient,
    mode: ConsistencyMode,
    workload: str,
    bucket: str,
    intended_s: float | None,
    *words: str,
) -> bool:
    """Send and record a GET, SET or DEL. Returns whether it succeeded."""
    node, action = await client.redis.master(), _ACTIONS[words[0]]
    is_write = action is not Action.GET
    asked = client.history.invoke(
        client,
        action,
        mode,
        workload=workload,
        bucket=bucket,
        key=words[1],
        node=node,
        intended_s=intended_s,
        written=words[-1] if is_write else None,
    )
    if (reply := await replied(client, asked, *words)) is None:
        return False
    if action is Action.DELETE and reply == ("0",):
        client.history.end(asked, Outcome.FAIL, status=CONDITION_FAILED, error="it is not there")
        return False
    client.history.end(asked, Outcome.OK, shown=None if is_write else reply)
    return True
