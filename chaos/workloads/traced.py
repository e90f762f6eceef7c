"""Traced reads and writes, whose receipts report how long each replica took.

They measure network delays as real requests experience them, concurrently with any other load.
"""

from collections.abc import Mapping
from itertools import cycle
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.registers import Registers
from dynamo.core.receipts import QuorumTrace, Receipt

_TOOK: Final = "took_ms"


class TracedRequests(Registers):
    """Writes each key through one of its primaries, reads each through any node, and repeats."""

    def __init__(self, mode: ConsistencyMode, *, keys: int = 40) -> None:
        """Use a strict mode with R=W=N, so that receipts include the timings of stragglers."""
        super().__init__(mode, keys=keys, name="traced")
        self._primaries: dict[str, tuple[str, ...]] = {}
        self._turns = cycle((key, writes) for writes in (True, False) for key in self.keys)

    def set_placements(self, placements: Mapping[tuple[str, str], KeyPlacement]) -> None:
        """Learn the primaries of each key."""
        self._primaries = {key: placements[self.bucket, key].primaries for key in self.keys}

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key, writes = next(self._turns)
        receipts: list[Receipt] = []
        if writes:
            node = rng.choice(self._primaries[key])
            reply = await self._overwrite(client, key, node, intended_s, on_receipt=receipts.append)
        else:
            target = self.target(key, client.draw_node(rng))
            reply = await client.get(target, intended_s=intended_s, on_receipt=receipts.append)
            self._remember(client, key, reply)
        for receipt in receipts:
            account = receipt.write if writes else receipt.read
            if account is not None:
                client.history.add_note(reply.index, _told(account))


def _told(account: QuorumTrace) -> str:
    """The note that records how long each replica took."""
    took = [
        f"{answer.node}={answer.took_ms:g}"
        for answer in account.replicas
        if answer.took_ms is not None and answer.stands_in_for is None
    ]
    return f"{_TOOK} {' '.join(took)}"


def parse_replica_times_s(note: str) -> dict[str, float]:
    """Parse how long each replica took from an operation's note; empty if it was not traced."""
    what, _, told = note.partition(" ")
    if what != _TOOK:
        return {}
    answers = (answer.partition("=") for answer in told.split())
    return {node: float(ms) / 1000 for node, _, ms in answers}
