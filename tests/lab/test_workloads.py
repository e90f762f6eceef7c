"""On real nodes without faults, all workloads succeed and lose no data."""

import asyncio
from collections import defaultdict
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

import pytest

from chaos.checkers.recordings.modes import BUCKET_TYPES, Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, RequestOutcome
from chaos.clusters.observer import Observer
from chaos.experiments.trial.load import LoadGenerator, RequestStream
from chaos.workloads.blind import BlindWrites
from chaos.workloads.cart import ShoppingCarts
from chaos.workloads.clients.lab_client import LabClient, TrialRequests
from chaos.workloads.deletes import Deletes
from chaos.workloads.elements import cart_outcome, outcome_of_set
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd
from dynamo.core.ids import NodeId
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.trial]

MODE = ConsistencyMode(r=2, w=2, sloppy=False)
LWW = ConsistencyMode(r=2, w=2, sloppy=False, conflicts=Conflicts.LWW)
LOAD_S = 2.0


async def test_workloads_succeed_without_loss_on_healthy_cluster(tmp_path: Path) -> None:
    shared = Settings(
        cluster=ClusterConfig(bucket_types=BUCKET_TYPES),
        node=NodeConfig(node_id=NodeId("n1"), data_dir=Path("data")),
    )
    cluster = ForkedCluster(tmp_path / "data", nodes=3, base_port=free_base_port(3), shared=shared)
    loop = asyncio.get_running_loop()
    history = TrialRequests(loop.time)
    several = [Registers(MODE, keys=20), SetAdd(MODE), ShoppingCarts(MODE, keys=2), Deletes(MODE)]
    locked = SetAdd(LWW, lock=asyncio.Lock(), name="set-add-locked")
    workloads = [*several, locked, BlindWrites(MODE, keys=2)]
    async with AsyncExitStack() as put_away:
        await put_away.enter_async_context(cluster)
        urls = {str(node): process.url for node, process in cluster.nodes.items()}
        clients = {
            name: await put_away.enter_async_context(
                LabClient(name, "A", urls, history, timeout_s=10.0)
            )
            for name in ("c1", "c2", "c3")
        }
        for workload in workloads:
            await workload.prepare(clients)
        streams = [
            RequestStream(
                workload=workload,
                client=client,
                rate_hz=8,
                sequential=workload.name in ("set-add", "set-add-locked"),
                at_random=workload.name == "registers",
            )
            for workload in workloads
            for client in clients.values()
        ]
        load = LoadGenerator(streams, history, Random(7))
        async with load.run_in_background():
            await asyncio.sleep(LOAD_S)
        places = [place for workload in workloads for place in workload.object_keys()]
        observer = await put_away.enter_async_context(Observer(urls))
        held = await observer.dump_replicas(
            list(urls), places, {place: list(urls) for place in places}
        )

    lost_by_key = defaultdict[tuple[str, str], list[Operation]](list)
    for operation in history.operations():
        lost_by_key[operation.bucket_and_key].append(operation)
        assert operation.outcome is RequestOutcome.OK, operation
    assert set(lost_by_key) <= {(bucket, key) for _, bucket, key in places}
    assert (load.never_sent, history.count_in_flight) == (0, 0)
    final = defaultdict[tuple[str, str], set[str]](set)
    for state in held:
        final[state.bucket, state.key] |= {v.text for v in state.values if not v.deleted}
    for workload in (several[1], locked):
        place = (workload.bucket, "k0")
        outcome = outcome_of_set(lost_by_key[place], final[place])
        assert outcome.acknowledged
        assert outcome.acknowledged == outcome.survivors, workload.name
    for key in several[2].keys:
        place = (several[2].bucket, key)
        assert cart_outcome(lost_by_key[place], final[place]).lost == set()
