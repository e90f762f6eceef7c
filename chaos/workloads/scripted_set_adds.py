"""Clients add to the same sets in rounds, and a script says who writes which set.

So the order of any two writes of a set is known.
"""

from collections import deque
from collections.abc import Mapping, Sequence
from itertools import count
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.elements import elements, payload
from chaos.workloads.workload import Workload


class Turns(Workload):
    """A step adds an element to the next set of its client; where none is left, it does nothing.

    Streams are sequential, and a round ends with its load: whoever writes in a later one begins
    when all before have their answers.
    """

    is_sequential = True

    def __init__(self, mode: ConsistencyMode, *, keys: int, name: str = "turns") -> None:
        super().__init__(name, mode, keys=keys)
        self._elements = count(1)
        self._turns: dict[str, deque[str]] = {}

    @property
    def is_over(self) -> bool:
        """Whether nobody has a set left to write in this round."""
        return not any(self._turns.values())

    def begin(self, turns: Mapping[str, Sequence[str]]) -> None:
        """Say which keys each client is to write in the next round, in what order."""
        self._turns = {client: deque(keys) for client, keys in turns.items()}

    async def step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        own = self._turns.get(client.name)
        if not own:
            return
        key, element = own.popleft(), str(next(self._elements))
        reply = await self._get(client, key, rng, intended_s)
        if reply.shown is not None:
            items = elements(reply.shown) | {element}
            await self._put(client, key, rng, based_on=reply, payload=payload(items))
