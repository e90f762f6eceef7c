"""Updates of data types. No client reads, sends a context or resolves a conflict."""

from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.workload import Workload


class DataTypeUpdates(Workload):
    """Clients add 1 to a counter, or a new member to a set, without retries."""

    def __init__(self, mode: ConsistencyMode, *, keys: int) -> None:
        super().__init__("tallies", mode, keys=keys)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        target = self.target(rng.choice(self.keys), client.draw_node(rng))
        await client.add(target, intended_s=intended_s)
