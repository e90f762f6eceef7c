"""Chooses and starts the servers of one trial."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from chaos.checkers.recordings.recording import StoreKind
from chaos.errors import ClusterError
from chaos.experiments.trial.deployments.deployment import Deployment, ProxiedDeployment
from chaos.experiments.trial.deployments.dynamo_nodes import DynamoNodes
from chaos.experiments.trial.deployments.regions import LinkedRegions
from chaos.experiments.trial.deployments.sentinel import RedisWithSentinel
from dynamo.errors import DynamoError

DEPLOYMENTS: Final[Mapping[StoreKind, type[ProxiedDeployment]]] = {
    StoreKind.CLUSTER: DynamoNodes,
    StoreKind.REGIONS: LinkedRegions,
    StoreKind.REDIS: RedisWithSentinel,
}


@asynccontextmanager
async def run_deployment(deployment: Deployment) -> AsyncIterator[Deployment]:
    """Start the servers, with all links open, and stop them after the block.

    Raises:
        ClusterError: the servers do not start.
        MeshError: the proxies do not start.
        SettingError: the plan has invalid settings.
    """
    async with AsyncExitStack() as cleanup:
        try:
            await deployment.start(cleanup)
        except (DynamoError, TimeoutError) as error:
            raise ClusterError(f"the cluster under test failed to start: {error}") from error
        yield deployment
