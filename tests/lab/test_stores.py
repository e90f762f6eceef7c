"""Redis with Sentinel behind the mesh."""

import asyncio
from contextlib import aclosing

import pytest

from chaos.clusters.local.waiting import wait_until
from chaos.experiments.catalogue.leader import LeaderComparison, _fault
from chaos.experiments.trial.deployments.deployment import ClusterOverrides
from chaos.experiments.trial.deployments.sentinel import RedisWithSentinel
from chaos.experiments.trial.deployments.startup import run_deployment
from chaos.workloads.clients.redis import CommandError, LabRedisClient, RedisServers
from dynamo.core.ids import Address

pytestmark = [pytest.mark.chaos, pytest.mark.trial]


async def test_sentinel_replaces_isolated_primary_while_local_clients_still_use_it(
    toxiproxy, tmp_path
):
    plan = next(
        plan for plan in LeaderComparison().plan_trials(["drop"], 1) if plan.name == "cut-redis"
    )
    clock_s = asyncio.get_running_loop().time
    async with run_deployment(
        RedisWithSentinel(plan, tmp_path, clock_s, toxiproxy, ClusterOverrides())
    ) as store:

        async def master_of(client):
            async with aclosing(LabRedisClient(store.redis_servers(client), 1.0)) as redis:
                return await redis.master()

        async def is_replaced():
            return await master_of(plan.clients[-1]) in ("n2", "n3")

        cut = _fault(plan, await master_of(plan.clients[0]))
        await store.cluster.inject(cut, "primary")
        assert await wait_until(is_replaced, within_s=20)
        assert await master_of(plan.clients[0]) == "n1"
        assert not await store.has_converged(())
        await store.cluster.heal("primary")
        assert await wait_until(lambda: store.has_converged(()), within_s=20)


async def test_write_with_rejected_wait_has_unknown_outcome():
    async def demoted(reader, writer):
        await reader.readuntil(b"WAIT")
        writer.write(b"+OK\r\n-ERR WAIT cannot be used with replica instances\r\n")
        writer.close()

    async with await asyncio.start_server(demoted, "127.0.0.1", 0) as server:
        addresses = {"n1": Address(*server.sockets[0].getsockname())}
        async with aclosing(
            LabRedisClient(RedisServers(addresses=addresses, replicas_min=1), 5)
        ) as redis:
            with pytest.raises(CommandError, match="replica instances") as raised:
                await redis.ask("n1", 0, "SET", "k", "v", is_write=True)
    assert not raised.value.definite
