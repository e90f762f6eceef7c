"""A loaded cluster grows, shrinks and replaces machines, and no read is missing or older."""

import time
from dataclasses import replace
from pathlib import Path

import pytest

from dynamo.client.client import Client
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings
from tests.cluster.witnesses import CLIENTS, Witnesses
from tests.search import sized
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import eventually, free_base_port

pytestmark = pytest.mark.cluster

KEYS = sized(3000, thorough=20_000)

MOVE_S_MAX = 200.0

QUICK = Settings(
    cluster=ClusterConfig(stragglers_s_max=3.0),  # leavers keep their copies three times as long
    node=NodeConfig(node_id="n1", data_dir=Path("data")),
)


def in_waves(config):
    """A key takes about 150 bytes, so each move has a few waves."""
    return replace(config, wave_bytes_max=20 * KEYS)


def waiting(config):
    return replace(config, join="ask")


class Operator:
    """Changes and breaks a cluster through n1, which stays.

    Attributes:
        kills: for each SIGKILL, the times between which it hit.
    """

    def __init__(self, cluster, client, witnesses):
        self.kills = []
        self._cluster = cluster
        self._client = client
        self._witnesses = witnesses

    async def change(self, **changes):
        await self._client.commit_plan((await self._client.plan_changes(changes))["plan"])

    async def settled_on(self, nodes):
        await self._cluster.wait_until_settled(MOVE_S_MAX)
        assert set().union(*(await self._client.placement())["replicas"]) == set(nodes.split())
        assert self._witnesses.wrong == []

    async def begin(self, *, until_copied_by, **changes):
        """Change the members, and wait until a node has copied a part of its new keys."""
        async with Client([self._cluster.nodes[until_copied_by].url]) as client:

            async def copied():
                return (await client.stats())["move_keys_copied_total"]

            async def has_begun():
                return await copied() >= before + KEYS / 20

            before = await copied()
            await self.change(**changes)
            assert any(move["queued"] for move in (await self._client.cluster())["moves"])
            await eventually(has_begun, within_s=MOVE_S_MAX, what="some keys are copied")

    async def kill(self, name):
        began_s = time.monotonic()
        await self._cluster.nodes[name].kill()
        self.kills.append((began_s, time.monotonic()))
        await self._witnesses.go_on()

    async def crash_during_move(self, name):
        await self.kill(name)
        waits = (await self._client.cluster())["waits"]
        assert name in [wait["node"] for wait in waits], "the move was over before the kill"
        await self._cluster.nodes[name].restart()
        await self._cluster.wait_until_connected()

    def explains(self, failure):
        """Whether it is a write whose coordinator may have been killed before it could answer."""
        return not failure.error.definite and any(
            failure.sent_s <= until_s and from_s <= failure.failed_s
            for from_s, until_s in self.kills
        )


@pytest.mark.costly("simulation/rebalancing/test_growth.py", "test_join_does_not_hide_writes")
async def test_reads_stay_correct_during_membership_changes_and_crashes(tmp_path):
    witnesses = Witnesses("b", keys=KEYS)
    async with (
        ForkedCluster(
            tmp_path, nodes=3, base_port=free_base_port(7), shared=QUICK, adjust=in_waves
        ) as cluster,
        Client(cluster.urls[:1]) as client,
    ):
        operator = Operator(cluster, client, witnesses)
        await witnesses.write_all(cluster.urls)
        async with witnesses.asking(cluster.urls, all_members=True):
            await cluster.add_nodes(3, waiting)
            await operator.begin(join=["n4", "n5", "n6"], until_copied_by="n4")
            await operator.crash_during_move("n4")
            await operator.settled_on("n1 n2 n3 n4 n5 n6")

            # Two founders leave, so that what is read in the end was copied.
            leaving = {name: cluster.nodes[name] for name in ("n2", "n3", "n6")}
            await operator.begin(leave=list(leaving), until_copied_by="n4")
            await operator.crash_during_move("n2")
            await operator.settled_on("n1 n4 n5")
            assert [node.exit_status for node in leaving.values()] == [0, 0, 0]

            await cluster.add_nodes(1, waiting)
            await operator.kill("n5")
            await operator.change(replace={"n5": "n7"})
            await operator.settled_on("n1 n4 n7")

        await cluster.nodes["n1"].stop()
        await witnesses.read_all(cluster.urls[1:])
    assert witnesses.wrong == []
    assert [one for one in witnesses.failures if not operator.explains(one)] == []
    assert len(witnesses.failures) <= CLIENTS * len(operator.kills)
