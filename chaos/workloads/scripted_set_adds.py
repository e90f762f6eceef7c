"""Clients add to the same sets in rounds, and a script assigns the sets to the clients.

The order of any two writes to a set is therefore known.
"""

from collections import deque
from collections.abc import Mapping, Sequence
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.set_add import SetAdd


class ScriptedSetAdds(SetAdd):
    """Each client adds an element to each of the sets that `begin_round` has assigned to it.

    Each client has one step in flight at a time, and each round has a load of its own. A write
    therefore begins only after all writes from earlier rounds have returned.
    """

    def __init__(self, mode: ConsistencyMode, *, keys: int) -> None:
        super().__init__(mode, keys=keys, name="turns")
        self._turns: dict[str, deque[str]] = {}

    @property
    def is_round_over(self) -> bool:
        """Whether every client has written all of its sets in this round."""
        return not any(self._turns.values())

    def begin_round(self, turns: Mapping[str, Sequence[str]]) -> None:
        """Set the keys that each client writes in the next round, in order."""
        self._turns = {client: deque(keys) for client, keys in turns.items()}

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if own := self._turns.get(client.name):
            await self._add(client, own.popleft(), str(next(self._elements)), rng, intended_s)
