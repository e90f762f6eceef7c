"""Many keys with sizeable values, which are never read: data for repair to copy."""

from collections.abc import Collection
from functools import partial
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.values import make_incompressible_text
from chaos.clusters.local.retries import retry_until
from chaos.errors import ClusterError
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.registers import Registers


class ColdData(Registers):
    """Preloads many keys with incompressible values. The load only overwrites them."""

    def __init__(self, mode: ConsistencyMode, *, keys: int = 600, value_bytes: int = 1000) -> None:
        """Each value has a payload of `value_bytes`, in addition to its identifying fields."""
        super().__init__(mode, keys=keys, name="archive")
        self._payload = make_incompressible_text(value_bytes)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        await self._overwrite(client, rng.choice(self.keys), client.draw_node(rng), intended_s)

    async def replace(self, client: LabClient, keys: Collection[str], rng: Random) -> None:
        """Replace the values of these keys, one after the other.

        Raises:
            ClusterError: one of the writes failed.
        """
        for key in keys:
            overwrite = partial(self._overwrite, client, key, client.draw_node(rng))
            reply = await retry_until(overwrite, lambda reply: reply.is_ok)
            if not reply.is_ok:
                raise ClusterError(
                    f"failed to overwrite key {key} in bucket {self.bucket} ({reply.error})"
                )
