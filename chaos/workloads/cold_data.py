"""Many keys with sizeable values, which are never read: data for repair to copy."""

from collections.abc import Collection, Mapping
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.values import incompressible
from chaos.errors import ClusterError
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import Memory, Workload, in_turn


class Archive(Workload):
    """A step replaces a value."""

    def __init__(
        self,
        mode: ConsistencyMode,
        *,
        keys: int = 600,
        value_bytes: int = 1000,
        name: str = "archive",
    ) -> None:
        """Each value has `value_bytes` besides its name."""
        super().__init__(name, mode, keys=keys)
        self.value_bytes = value_bytes
        self._memory = Memory()

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:
        self._memory.begin(await self._preload(in_turn(self.keys, clients), self._payload))

    async def step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        await self._replace(client, rng.choice(self.keys), rng, intended_s)

    async def replace(self, client: LabClient, keys: Collection[str], rng: Random) -> None:
        """Replace the values of these keys, one after the other.

        Raises:
            ClusterError: one cannot be.
        """
        for key in keys:
            if not await self._replace(client, key, rng):
                raise ClusterError(f"{key} of {self.bucket} could not be replaced as planned")

    async def _replace(
        self, client: LabClient, key: str, rng: Random, intended_s: float | None = None
    ) -> bool:
        reply = await self._put(
            client,
            key,
            rng,
            based_on=self._memory.of(client, key),
            payload=self._payload,
            returning=True,
            intended_s=intended_s,
        )
        self._memory.note(client, key, reply)
        return reply.is_ok

    @property
    def _payload(self) -> str:
        return incompressible(self.value_bytes)
