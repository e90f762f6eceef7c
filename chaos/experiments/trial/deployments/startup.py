"""Chooses and starts the servers of one trial."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from chaos.checkers.recordings.recording import StoreKind
from chaos.errors import ClusterError, SlowStart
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
        ClusterError: the servers do not start; `SlowStart` if they time out.
        MeshError: the proxies do not start.
        SettingError: the plan has invalid settings.
    """
    async with AsyncExitStack() as cleanup:
        try:
            await deployment.start(cleanup)
        except (DynamoError, TimeoutError) as error:
            is_slow = isinstance(error, TimeoutError) or isinstance(error.__context__, TimeoutError)
            kind = SlowStart if is_slow else ClusterError
            cause = str(error) or "timed out"
            raise kind(f"the cluster under test failed to start: {cause}") from error
        yield deployment
