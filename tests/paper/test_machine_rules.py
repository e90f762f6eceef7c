"""If quorums count machines, the nodes of one machine cannot form a quorum (Dynamo §4.3)."""

import asyncio
from dataclasses import replace
from functools import partial

from dynamo.settings.schema import ClusterConfig
from tests.paper.cluster import OPTIONS, on_cluster
from tests.simulation.support.checks import Outcome

MACHINES = {"n1": "left", "n2": "left", "n3": "left", "n4": "right", "n5": "right"}


def assign_machines(world):
    for name, machine in MACHINES.items():
        world.machines[name].settings["machine"] = machine


on_two_machines = partial(
    on_cluster,
    options=replace(OPTIONS, cluster=ClusterConfig(quorum_unit="machine")),
    prepare=assign_machines,
)


@on_two_machines
async def test_two_primaries_on_one_machine_count_once(cluster):
    machine_of = {node: MACHINES[name] for node, name in cluster.names.items()}
    primary_machines = [machine_of[node] for node in "ABC"]
    survivor = next(node for node in "ABC" if primary_machines.count(machine_of[node]) == 2)
    other_machine = [node for node in machine_of if machine_of[node] != machine_of[survivor]]
    assert (await cluster.put(survivor, "v", w=3)).status == 204

    cluster.pause(other_machine, for_s=0.5)
    assert (await cluster.get(survivor, timeout=200)).status == 503
    assert (await cluster.put(survivor, "v", timeout=200)).outcome is Outcome.UNKNOWN
    await asyncio.sleep(0.2)

    await cluster.crash(other_machine)
    assert (await cluster.get(survivor)).status == 503
    assert (await cluster.put(survivor, "v")).outcome is Outcome.FAILED
    assert (await cluster.put(survivor, "alone", w=1)).status == 204
    assert (await cluster.get(survivor, r=1)).body == b"alone"
