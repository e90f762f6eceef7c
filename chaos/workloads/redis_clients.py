"""What applications do through the Redis protocol: sessions, counters and locks.

Clients dial the nodes of their side directly, with a connection for each command.
"""

import asyncio
from contextlib import closing
from random import Random
from typing import Final

from chaos.access.clients import LabClient
from chaos.host.ports import HOST
from chaos.model.modes import Mode
from chaos.model.recording import CONDITION_FAILED, Action, Outcome
from chaos.workloads.workload import Workload

_DATABASES: Final = {"sessions": "0", "counters": "1", "locks": "2"}

_LOCKS_PER_S: Final = 4
"""All clients compete for one lock, and turn to a new one this often."""

_LOCK: Final = "return redis.call('EXISTS', KEYS[1]) == 0 and redis.call('SET', KEYS[1], ARGV[1])"
_RATE_LIMIT: Final = (
    "local count = redis.call('INCR', KEYS[1])"
    " if count == 1 then redis.call('EXPIRE', KEYS[1], 3600) end return count"
)


class RedisClients(Workload):
    """`sessions`: SET or GET. `counters`: INCR or GET. `locks`: SET NX.

    Half of the increments and of the attempts to lock are scripts, as libraries send them.
    """

    def __init__(self, mode: Mode, *, name: str, keys: int) -> None:
        super().__init__(name, mode, keys=keys)
        self.bucket = _DATABASES[name]

    async def step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key, node = rng.choice(self.keys), client.draw_node(rng)
        value = f"{client.name}:{client.history.next_number(client.name)}"
        if self.name == "locks":
            key = self.keys[int(intended_s * _LOCKS_PER_S) % len(self.keys)]
            command = rng.choice([f"SET {key} {value} NX", f'EVAL "{_LOCK}" 1 {key} {value}'])
        elif rng.random() < 0.5:
            command = f"GET {key}"
        elif self.name == "counters":
            command = rng.choice([f"INCR {key}", f'EVAL "{_RATE_LIMIT}" 1 {key}'])
        else:
            command = f"SET {key} {value}"
        is_read = command.startswith("GET")
        asked = client.history.invoke(
            client,
            Action.GET if is_read else Action.PUT,
            self.mode,
            workload=self.name,
            bucket=self.bucket,
            key=key,
            node=node,
            intended_s=intended_s,
            written=None if is_read else value,
        )
        try:
            async with asyncio.timeout(client.timeout_s):
                reply = await _ask(client.redis_ports[node], self.bucket, command)
        except (OSError, EOFError) as error:
            reply = f"-ERR outcome unknown: {error!r}"
        if reply is not None and reply.startswith("-"):
            is_unknown = reply.startswith("-ERR outcome unknown") and not is_read
            client.history.end(asked, Outcome.INFO if is_unknown else Outcome.FAIL, error=reply[1:])
        elif is_read:
            client.history.end(asked, Outcome.OK, shown=() if reply is None else (reply,))
        elif reply is None:
            client.history.end(asked, Outcome.FAIL, status=CONDITION_FAILED, error="it is taken")
        else:
            client.history.end(asked, Outcome.OK)


async def _ask(port: int, database: str, command: str) -> str | None:
    """A string without its length, None for nil, or the line of any other reply."""
    reader, writer = await asyncio.open_connection(HOST, port)
    with closing(writer):
        writer.write(f"SELECT {database}\r\n{command}\r\n".encode())
        await reader.readuntil()
        line = await reader.readuntil()
        if line.startswith(b"$-1"):
            return None
        return (await reader.readuntil() if line.startswith(b"$") else line).decode().strip()
