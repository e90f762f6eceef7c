"""Redis commands whose replies reveal their order (`recordings/commands.py`)."""

from collections.abc import Mapping, Sequence
from itertools import count
from random import Random
from typing import Final

from chaos.checkers.recordings.commands import STRIDE, RedisCommand
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import CONDITION_FAILED, Action, RequestOutcome
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.clients.redis import Word
from chaos.workloads.redis_clients import send_command
from chaos.workloads.workload import Workload

_SWAP: Final = (
    "local old = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], ARGV[1]) return old"
)
_TAKE: Final = (
    "local taken = (tonumber(redis.call('GET', KEYS[1])) or 0) + 1"
    " redis.call('SET', KEYS[1], taken) return taken"
)

_ACTIONS: Final = {RedisCommand.GET: Action.GET, RedisCommand.GETDEL: Action.DELETE}
_MIX: Final = (*RedisCommand, RedisCommand.GET, RedisCommand.GET)


class RedisIntegerCommands(Workload):
    """Clients send random commands from `verbs` for random keys, through any node of their side."""

    def __init__(
        self,
        mode: ConsistencyMode,
        *,
        keys: int,
        database: int,
        verbs: Sequence[RedisCommand] = _MIX,
        name: str = "commands",
    ) -> None:
        super().__init__(name, mode, keys=keys)
        self.bucket = str(database)
        self._verbs = verbs
        self._numbers = count(STRIDE, STRIDE)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        # Uses `rng` exactly as `Registers` does, so that with the same seed, GET and SET match its
        # reads and writes.
        key = rng.choice(self.keys)
        verb = self._verbs[int(rng.random() * len(self._verbs))]
        number = next(self._numbers)
        words: Mapping[RedisCommand, Sequence[Word]] = {
            RedisCommand.SET: ("SET", key, number),
            RedisCommand.SET_NX: ("SET", key, number, "NX", "GET"),
            RedisCommand.SWAP: ("EVAL", _SWAP, 1, key, number),
            RedisCommand.TAKE: ("EVAL", _TAKE, 1, key),
        }
        action = _ACTIONS.get(verb, Action.PUT)
        target = self.target(key, client.draw_node(rng))
        written = None if verb is RedisCommand.GET else str(number)
        asked = client.history.invoke(
            client, action, target, intended_s, written=written, note=verb.value
        )
        shown = await send_command(client, asked, *words.get(verb, (verb.value, key)))
        if shown and verb is RedisCommand.SET_NX:
            client.history.end(asked, RequestOutcome.FAIL, status=CONDITION_FAILED, shown=shown)
        elif shown is not None:
            client.history.end(
                asked, RequestOutcome.OK, shown=None if verb is RedisCommand.SET else shown
            )
