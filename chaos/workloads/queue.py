"""A job queue: RPUSH and BLPOP of one list, through the node that the Sentinels name.

In the history a push is a PUT, and a pop is a DELETE that shows its job.
"""

from collections.abc import Mapping
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, RequestOutcome
from chaos.checkers.rules.jobs import QUEUE
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.redis_clients import send_command
from chaos.workloads.workload import Workload

BACKLOG: Final = 30
"""Jobs pushed before the load, so that both sides of a network split have some to hand out."""

_BLOCKS_S: Final = "0.2"
_FAILURES_MAX: Final = 10


class JobQueue(Workload):
    """Clients push a new job or pop one, without retries."""

    def __init__(self, mode: ConsistencyMode) -> None:
        super().__init__(QUEUE, mode, keys=1)
        self.bucket = "14"
        self._sent = 0

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        for _ in range(BACKLOG):
            await self._send(next(iter(clients.values())), Action.PUT)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        await self._send(client, rng.choice((Action.PUT, Action.DELETE)), intended_s)

    async def drain(self, client: LabClient) -> None:
        """Pop until the queue is empty. Gives up if pops keep failing, or find too many jobs."""
        failures = 0
        for _ in range(self._sent + _FAILURES_MAX):
            popped = await self._send(client, Action.DELETE)
            if popped is None:
                failures += 1
            if popped == () or failures == _FAILURES_MAX:
                return

    async def _send(
        self, client: LabClient, action: Action, intended_s: float | None = None
    ) -> tuple[str, ...] | None:
        self._sent += 1
        key = self.keys[0]
        job = f"job {self._sent}"
        is_push = action is Action.PUT
        target = self.target(key, await client.redis.master())
        written = job if is_push else f"no {job}"
        asked = client.history.invoke(client, action, target, intended_s, written=written)
        words = ("RPUSH", key, job) if is_push else ("BLPOP", key, _BLOCKS_S)
        if (reply := await send_command(client, asked, *words)) is not None:
            client.history.end(asked, RequestOutcome.OK, shown=None if is_push else reply[1:])
        return reply
