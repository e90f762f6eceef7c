"""A local cluster that imports the server once and forks its nodes, which saves a second each."""

from contextlib import AsyncExitStack

from chaos.clusters.real.forked import run_fork_server
from dynamo.local.cluster import LocalCluster


class ForkedCluster(LocalCluster):
    """Use it with `async with`. Its nodes share memory and do not inherit the directory lock."""

    def __init__(self, data_dir, **options):
        assert "command" not in options, "a custom node command requires LocalCluster"
        super().__init__(data_dir, **options)

    async def __aenter__(self):
        async with AsyncExitStack() as stack:
            self._node_type = await stack.enter_async_context(run_fork_server(self.data_dir))
            await self.start()
            self._fork_server = stack.pop_all()
        return self

    async def __aexit__(self, *_):
        async with self._fork_server:
            await self.stop()
