"""Sessions through the Redis protocol: each key is set once, and perhaps deleted once."""

from collections import deque
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import CONDITION_FAILED, Action, RequestOutcome
from chaos.workloads.clients.lab_client import LabClient, LabRequestTarget
from chaos.workloads.redis_clients import send_command
from chaos.workloads.workload import Workload

_OPEN_MIN: Final = 20
"""The fewest open sessions before a logout, so that the oldest has reached every region by then."""


class Logins(Workload):
    """Clients create a web session or delete the oldest, at the master that Sentinels name."""

    def __init__(self, mode: ConsistencyMode, *, keys: int, logout_fraction: float = 0.0) -> None:
        super().__init__("logins", mode, keys=keys)
        self.bucket = "15"
        self._logout_fraction = logout_fraction
        self._unused = deque(self.keys)
        self._open = deque[str]()

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if rng.random() < self._logout_fraction and len(self._open) > _OPEN_MIN:
            await send_to_master(
                client, Action.DELETE, self.target(self._open.popleft(), ""), intended_s
            )
        elif self._unused:
            key = self._unused.popleft()
            if await send_to_master(client, Action.PUT, self.target(key, ""), intended_s):
                self._open.append(key)


async def send_to_master(
    client: LabClient, action: Action, target: LabRequestTarget, intended_s: float | None = None
) -> bool:
    """Send and record a GET, SET or DEL, through the master. Returns whether it succeeded."""
    key = target.key
    target = target._replace(node=await client.redis.master())
    words = {Action.GET: ("GET", key), Action.PUT: ("SET", key, key), Action.DELETE: ("DEL", key)}
    written = None if action is Action.GET else key
    asked = client.history.invoke(client, action, target, intended_s, written=written)
    if (reply := await send_command(client, asked, *words[action])) is None:
        return False
    if action is Action.DELETE and reply == ("0",):
        client.history.end(
            asked, RequestOutcome.FAIL, status=CONDITION_FAILED, error="session not found"
        )
        return False
    client.history.end(asked, RequestOutcome.OK, shown=None if asked.is_write else reply)
    return True
