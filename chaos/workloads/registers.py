"""Registers: single-request reads and writes of many keys.

A write uses the context from its client's last read or write of the key. Reads and writes are
therefore independent requests, and their availability can be measured separately.
"""

from collections import Counter
from collections.abc import Mapping
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import RequestOutcome
from chaos.workloads.clients.lab_client import LabClient, LabReply
from chaos.workloads.sizes import draw_filler_bytes
from chaos.workloads.workload import Workload, assign_writers
from dynamo.client.buckets import OnReceipt

UNKNOWN_MAX: Final = 8
"""A client reads a key again after this many writes of it with an unknown outcome.

Each of them may have become a sibling, and the store allows 100.
"""


class Registers(Workload):
    """A fixed mix of reads and writes, on keys chosen uniformly at random.

    Other workloads that overwrite their keys build on this one. A client's concurrent copies (its
    lanes) share their contexts, because they model one program that issues concurrent requests.
    """

    def __init__(
        self,
        mode: ConsistencyMode,
        *,
        keys: int = 200,
        read_fraction: float = 0.5,
        name: str = "registers",
    ) -> None:
        """`read_fraction` of the steps are reads."""
        super().__init__(name, mode, keys=keys)
        self._read_fraction = read_fraction
        self._payload = ""
        self._preloaded: Mapping[str, LabReply] = {}
        self._last: dict[tuple[str, str], LabReply] = {}
        self._unknown = Counter[tuple[str, str]]()

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        self._preloaded = await self._preload(assign_writers(self.keys, clients), self._payload)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key = rng.choice(self.keys)
        if rng.random() < self._read_fraction or self._unknown[client.base, key] >= UNKNOWN_MAX:
            self._remember(client, key, await self._get(client, key, rng, intended_s))
        else:
            size = draw_filler_bytes(rng)
            await self._overwrite(client, key, client.draw_node(rng), intended_s, filler_bytes=size)

    async def _overwrite(
        self,
        client: LabClient,
        key: str,
        node: str,
        intended_s: float | None = None,
        *,
        filler_bytes: int = 0,
        on_receipt: OnReceipt | None = None,
    ) -> LabReply:
        """Write a key, replacing the values in this client's last reply for that key."""
        reply = await client.put(
            self.target(key, node),
            based_on=self._last.get((client.base, key)) or self._preloaded.get(key),
            payload=self._payload,
            filler_bytes=filler_bytes,
            returning=True,
            intended_s=intended_s,
            on_receipt=on_receipt,
        )
        self._remember(client, key, reply)
        return reply

    def _remember(self, client: LabClient, key: str, reply: LabReply) -> None:
        """Keep a reply that has a context, and count writes with an unknown outcome."""
        which = (client.base, key)
        if reply.outcome is RequestOutcome.INFO:
            self._unknown[which] += 1
        if reply.is_ok:
            del self._unknown[which]
        if reply.context is not None:
            self._last[which] = reply
