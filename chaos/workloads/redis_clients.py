"""Typical application uses of the Redis protocol: sessions, counters, locks and leases."""

import asyncio
from random import Random
from typing import Final

from chaos.checkers.recordings.expiry import LEASE_S
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import CONDITION_FAILED, Action, Operation, RequestOutcome
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.clients.redis import CommandError, Word
from chaos.workloads.workload import Workload

REDIS: Final = ConsistencyMode(r=2, w=2, sloppy=False, conflicts=Conflicts.REDIS)
"""The default quorums of a Redis database."""

LOOSE: Final = ConsistencyMode(r=1, w=1, sloppy=True, conflicts=Conflicts.REDIS)
LINEARIZABLE: Final = ConsistencyMode(
    r=2, w=2, sloppy=False, conflicts=Conflicts.REDIS, linearizable=True
)

_DATABASES: Final = {"sessions": 0, "counters": 1, "locks": 2, "leases": 3}
"""The database number of each workload. With sloppy quorums, it uses that number plus four."""

_POLL_S: Final = 0.1
"""Clients ask for a lease at multiples of this interval, so that their requests race."""

_LOCKS_PER_S: Final = 4
"""All clients compete for the same lock, and switch to a new lock this many times per second."""

_LOCK: Final = (
    "return redis.call('EXISTS', KEYS[1]) == 0 and redis.call('SET', KEYS[1], unpack(ARGV))"
)
_RATE_LIMIT: Final = (
    "local count = redis.call('INCR', KEYS[1])"
    " if count == 1 then redis.call('EXPIRE', KEYS[1], 3600) end return count"
)


class RedisUseCases(Workload):
    """Typical uses of Redis. The workload's `name` chooses the commands.

    `sessions`: SET or GET. `counters`: INCR or GET. `locks`: SET NX. `leases`: SET NX PX.

    Half of the increments and lock attempts are sent as scripts, as libraries do.
    """

    def __init__(
        self, mode: ConsistencyMode, *, name: str, keys: int, by_sentinel: bool = False
    ) -> None:
        """With `by_sentinel`, clients ask the master that Sentinels name, and not a random node."""
        super().__init__(name, mode, keys=keys)
        self.bucket = str(_DATABASES[name] + len(_DATABASES) * mode.sloppy)
        self._by_sentinel = by_sentinel

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key = rng.choice(self.keys)
        node = await client.redis.master() if self._by_sentinel else client.draw_node(rng)
        value = f"{client.name}:{client.history.next_write_number(client.name)}"
        command: tuple[Word, ...] = ("SET", key, value)
        if self.name in ("locks", "leases"):
            ttl: tuple[Word, ...] = ()
            if self.name == "locks":
                key = self.keys[int(intended_s * _LOCKS_PER_S) % len(self.keys)]
            else:
                ttl = ("PX", round(1000 * LEASE_S))
                intended_s += -intended_s % _POLL_S
                await asyncio.sleep(intended_s - client.history.clock_s())
            command = ("SET", key, value, "NX", *ttl)
            command = rng.choice([command, ("EVAL", _LOCK, 1, key, value, *ttl)])
        elif rng.random() < 0.5:
            command = ("GET", key)
        elif self.name == "counters":
            command = ("INCR", key)
            command = rng.choice([command, ("EVAL", _RATE_LIMIT, 1, key)])
        is_read = command[0] == "GET"
        action, written = (Action.GET, None) if is_read else (Action.PUT, value)
        target = self.target(key, node)
        asked = client.history.invoke(client, action, target, intended_s, written=written)
        if (shown := await send_command(client, asked, *command)) is None:
            return
        if is_read or self.name == "counters":
            client.history.end(asked, RequestOutcome.OK, shown=shown)
        elif not shown:
            client.history.end(
                asked, RequestOutcome.FAIL, status=CONDITION_FAILED, error="lock is already held"
            )
        else:
            client.history.end(asked, RequestOutcome.OK)


async def send_command(client: LabClient, asked: Operation, *words: Word) -> tuple[str, ...] | None:
    """Send the command of an operation, and return the texts of its reply.

    If it fails, this records the end of the operation and returns None.
    """
    is_write = asked.is_write
    try:
        reply = await client.redis.ask(asked.node, int(asked.bucket), *words, is_write=is_write)
    except CommandError as error:
        outcome = RequestOutcome.INFO if is_write and not error.definite else RequestOutcome.FAIL
        client.history.end(asked, outcome, error=str(error))
        return None
    return () if reply is None else tuple(map(str, reply if isinstance(reply, list) else [reply]))
