"""Starts the store of one trial behind its mesh."""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

from chaos.checkers.recordings.recording import StoreKind
from chaos.clusters.proxies.mesh import Mesh
from chaos.clusters.proxies.toxiproxy.api import Api
from chaos.errors import ClusterError
from chaos.experiments.trial.deployments.deployment import Store, Wiring
from chaos.experiments.trial.deployments.dynamo_nodes import CLUSTER, NODE, Cluster
from chaos.experiments.trial.deployments.regions import Regions
from chaos.experiments.trial.deployments.sentinel import RedisWithSentinel
from chaos.experiments.trial.plan import TrialPlan
from dynamo.errors import DynamoError

__all__ = ["CLUSTER", "NODE", "STORES", "Lab", "Wiring", "opened"]

Lab = Store

STORES: Final[Mapping[StoreKind, type[Store]]] = {
    StoreKind.CLUSTER: Cluster,
    StoreKind.REGIONS: Regions,
    StoreKind.REDIS: RedisWithSentinel,
}


@asynccontextmanager
async def opened(
    plan: TrialPlan, directory: Path, *, api: Api, clock_s: Callable[[], float], wiring: Wiring
) -> AsyncIterator[Store]:
    """Start a trial's store in `directory`, with all links open, and stop it after the block.

    Raises:
        ClusterError: the servers do not start.
        MeshError: the proxies do not start.
        SettingError: the plan has invalid settings.
    """
    store = STORES[plan.store](plan, directory, wiring)
    clients = [client.name for client in plan.clients]
    store.mesh = mesh = Mesh(
        api, store.ports, clients, clock_s=clock_s, bypassed=wiring.bypassed, routes=store.routes
    )
    if plan.direct:
        mesh.bypassed = mesh.links
    async with mesh, AsyncExitStack() as put_away:
        try:
            await store.start(put_away)
        except DynamoError as error:
            raise ClusterError(f"the cluster under test does not start: {error}") from error
        yield store
