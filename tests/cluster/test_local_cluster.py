"""Node processes: started, killed, paused, restarted, and gone at the end."""

import asyncio
import json
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from dynamo.client.client import Client
from dynamo.client.reports import fetch_member_list
from dynamo.core.ids import Address, NodeId
from dynamo.core.receipts import decode_receipt
from dynamo.errors import DynamoError, StartupError
from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import ProcessState
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings, load
from tests.conformance.replay import ask
from tests.support.processes import eventually, free_base_port, is_alive

pytestmark = pytest.mark.cluster

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


async def answers(url: str) -> bool:
    try:
        async with Client([url], timeout_s=0.5) as client:
            await client.ping()
        return True
    except DynamoError:
        return False


async def peer_status_of(url: str, node: NodeId) -> str:
    async with Client([url], timeout_s=2.0) as client:
        report = await fetch_member_list(client)
    return next(member.opinion for member in report.members if member.node == node)


async def test_all_nodes_serve_and_know_each_other(cluster: LocalCluster) -> None:
    assert list(cluster.nodes) == [N1, N2, N3]
    for node in cluster.nodes.values():
        assert node.state is ProcessState.SERVING
        async with Client([node.url]) as client:
            report = await fetch_member_list(client)
        assert report.node == node.node_id
        assert [(m.node, m.state, m.opinion) for m in report.members] == [
            (n, "member", "up") for n in ("n1", "n2", "n3")
        ]


async def test_write_through_one_node_is_readable_through_all(cluster: LocalCluster) -> None:
    first, *others = cluster.urls
    async with Client([first]) as client:
        await client.bucket("b").put("k", b"hello", content_type="text/plain", w="all")
    for url in others:
        async with Client([url]) as client:
            found = await client.bucket("b").get("k")
        assert found.value is not None
        assert found.value.body == b"hello"


async def test_request_timing_has_sub_millisecond_resolution(cluster: LocalCluster) -> None:
    url = cluster.urls[0]
    path = "/buckets/b/keys/k?trace=true"
    receipts = [decode_receipt(await _receipt_of(url, path)) for _ in range(20)]
    times_ms = [read.took_ms for receipt in receipts if (read := receipt.read) and read.took_ms]
    assert any(took_ms % 1 for took_ms in times_ms)
    stats = json.loads((await ask(url, "GET", "/stats")).body)
    assert stats["node_get_fsm_time_median"] > 0


async def _receipt_of(url: str, path: str) -> str:
    return (await ask(url, "GET", path)).headers["x-dynamo-replicas"]


async def test_killed_node_is_suspected_until_restarted(
    cluster: LocalCluster,
) -> None:
    node = cluster.nodes[N2]
    await node.kill()
    assert (node.state, node.pid, node.exit_status) == (ProcessState.STOPPED, None, -9)
    assert not await answers(node.url)

    async def suspected() -> bool:
        return await peer_status_of(cluster.urls[0], N2) != "up"

    async def trusted() -> bool:
        return await peer_status_of(cluster.urls[0], N2) == "up"

    await eventually(suspected, within_s=10, what="n1 suspects n2")
    await node.restart()
    assert node.state is ProcessState.SERVING
    await eventually(trusted, within_s=10, what="n1 trusts n2 again")


async def test_unexpected_exit_sets_state_to_died(cluster: LocalCluster) -> None:
    node = cluster.nodes[N3]
    os.kill(node.pid or 0, signal.SIGKILL)
    await eventually(lambda: node.state is ProcessState.DIED, within_s=10, what="n3 has died")
    assert (node.pid, node.exit_status) == (None, -9)


async def test_paused_node_is_unresponsive_until_resumed(cluster: LocalCluster) -> None:
    node = cluster.nodes[N1]
    node.pause()
    states = [node.state]
    assert not await answers(node.url)
    node.resume()
    assert [*states, node.state] == [ProcessState.PAUSED, ProcessState.SERVING]
    await eventually(lambda: answers(node.url), within_s=10, what="n1 answers")


async def test_exit_stops_all_nodes_including_paused_ones(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, nodes=2, base_port=free_base_port(2))
    async with cluster:
        pids = [node.pid for node in cluster.nodes.values()]
        cluster.nodes[N2].pause()
    assert [pid for pid in pids if pid is None or is_alive(pid)] == []
    assert {node.exit_status for node in cluster.nodes.values()} == {0}
    assert {node.state for node in cluster.nodes.values()} == {ProcessState.STOPPED}


PAUSES_AND_DIES = """
import asyncio, os, signal, sys
from pathlib import Path
from dynamo.local.cluster import LocalCluster

async def main():
    async with LocalCluster(Path(sys.argv[1]), nodes=1, base_port=int(sys.argv[2])) as cluster:
        [node] = cluster.nodes.values()
        node.pause()
        print(node.pid, flush=True)
        os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(main())
"""


@pytest.mark.linux
async def test_paused_node_exits_when_parent_is_killed(tmp_path: Path) -> None:
    parent = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", PAUSES_AND_DIES, str(tmp_path), str(free_base_port(1))),
        stdout=asyncio.subprocess.PIPE,
    )
    output, _ = await parent.communicate()
    pid = int(output)
    try:
        await eventually(lambda: not is_alive(pid), within_s=10, what="the node has ended")
    finally:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


async def test_data_survives_killing_all_nodes(tmp_path: Path) -> None:
    base_port = free_base_port(3)
    async with LocalCluster(tmp_path, nodes=3, base_port=base_port) as cluster:
        async with Client(cluster.urls) as client:
            await client.bucket("b").put("k", b"kept", w="all")
        await asyncio.gather(*(node.kill() for node in cluster.nodes.values()))
    async with LocalCluster(tmp_path, base_port=base_port) as again:
        for url in again.urls:
            async with Client([url]) as client:
                found = await client.bucket("b").get("k", r="all")
            assert found.value is not None
            assert found.value.body == b"kept"


async def test_nodes_can_change_ports_between_runs(tmp_path: Path) -> None:
    async with (
        LocalCluster(tmp_path, nodes=2, base_port=free_base_port(2)) as cluster,
        Client(cluster.urls) as client,
    ):
        await client.bucket("b").put("k", b"kept")
    async with (
        LocalCluster(tmp_path, base_port=free_base_port(2)) as moved,
        Client([moved.urls[1]]) as client,
    ):
        assert (await client.bucket("b").get("k")).value is not None


async def test_shared_settings_reach_every_node(tmp_path: Path) -> None:
    shared = Settings(
        cluster=ClusterConfig(name="other", bucket_types={"five": {"n_val": 5}}),
        node=NodeConfig(node_id=N1, data_dir=Path("data"), log_format="json"),
    )
    base_port = free_base_port(2)
    async with LocalCluster(tmp_path, nodes=2, base_port=base_port, shared=shared) as cluster:
        for node in cluster.nodes.values():
            async with Client([node.url]) as client:
                assert (await fetch_member_list(client)).cluster == "other"
                properties = await client.bucket("b", bucket_type="five").properties()
            assert properties["n_val"] == 5
            assert node.config.log_format == "json"


async def test_settings_can_be_adjusted_per_node(tmp_path: Path) -> None:
    """Peers dial n1 through an address of the test's choosing, and nowhere else."""
    base_port = free_base_port(3)
    detour = Address("127.0.0.1", base_port + 2)
    dialled = asyncio.Event()

    def adjust(config: NodeConfig) -> NodeConfig:
        return replace(config, peer_addresses={N1: detour}) if config.node_id == N2 else config

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        dialled.set()
        writer.close()

    server = await asyncio.start_server(relay, *detour)
    cluster = LocalCluster(tmp_path, nodes=2, base_port=base_port, adjust=adjust)
    starting = asyncio.ensure_future(cluster.start())
    try:
        async with asyncio.timeout(30):
            await dialled.wait()
    finally:
        starting.cancel()
        await asyncio.wait([starting])
        server.close()
    assert [node.pid for node in cluster.nodes.values()] == [None, None]


@pytest.mark.parametrize("offset", [1, 1001])
async def test_start_fails_and_names_port_in_use(tmp_path: Path, offset: int) -> None:
    base_port = free_base_port(2)
    with socket.create_server(("127.0.0.1", base_port + offset)):
        cluster = LocalCluster(tmp_path, nodes=2, base_port=base_port)
        with pytest.raises(StartupError) as caught:
            await cluster.start()
    purpose = "n2's HTTP clients" if offset == 1 else "n2's peers"
    assert str(caught.value) == (
        f"cannot listen on 127.0.0.1:{base_port + offset} for {purpose}:"
        " the port is in use by another process; stop that process, or change --base-port"
    )
    assert [node.pid for node in cluster.nodes.values()] == []


async def test_failed_node_start_reports_cause_and_stops_other_nodes(
    tmp_path: Path,
) -> None:
    base_port = free_base_port(2)
    foreign = tmp_path / "n2" / "data" / "diary.txt"
    async with LocalCluster(tmp_path, nodes=2, base_port=base_port):
        pass
    for path in (tmp_path / "n2" / "data").rglob("*.json"):
        path.unlink()
    foreign.touch()
    cluster = LocalCluster(tmp_path, base_port=base_port)
    with pytest.raises(StartupError, match=r"n2 did not start: (?!Error).*diary\.txt"):
        await cluster.start()
    assert [node.pid for node in cluster.nodes.values()] == [None, None]
    assert foreign.exists()


async def test_nodes_ignore_settings_in_environment(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("DYNAMO_NODE_ID", "other")
    async with LocalCluster(tmp_path, nodes=1, base_port=free_base_port(1)) as cluster:
        assert "node n1 serves" in cluster.nodes[N1].log_path.read_text()


async def test_previous_log_is_kept(tmp_path: Path) -> None:
    base_port = free_base_port(1)
    for _ in range(2):
        async with LocalCluster(tmp_path, nodes=1, base_port=base_port) as cluster:
            assert "serves HTTP on" in cluster.nodes[N1].log_path.read_text()
    assert "serves HTTP on" in (tmp_path / "n1" / "log.old").read_text()
    assert cluster.nodes[N1].log_path.read_text().count("serves HTTP on") == 1


@pytest.mark.parametrize("nodes", [1, 2])
async def test_default_n_val_is_capped_at_cluster_size(tmp_path: Path, nodes: int) -> None:
    shared = Settings(
        cluster=ClusterConfig(bucket_types={"some": {}, "five": {"n_val": 5}}),
        node=NodeConfig(node_id=N1, data_dir=Path("data")),
    )
    base_port = free_base_port(nodes)
    async with (
        LocalCluster(tmp_path, nodes=nodes, base_port=base_port, shared=shared) as cluster,
        Client(cluster.urls) as client,
    ):
        for name, given in {"made": {}, "two": {"n_val": 2}}.items():
            await client.create_bucket_type(name, given)
            await client.activate_bucket_type(name)
        n_vals = {"default": nodes, "some": nodes, "five": 5, "made": nodes, "two": 2}
        for bucket_type, n_val in n_vals.items():
            bucket = client.bucket("b", bucket_type=bucket_type)
            assert (await bucket.properties())["n_val"] == n_val
        for bucket_type in ("default", "some", "made"):
            bucket = client.bucket("b", bucket_type=bucket_type)
            await bucket.put("k", b"hello")
            found = await bucket.get("k")
            assert found.value is not None
            assert found.value.body == b"hello"


async def test_shared_settings_persist_until_replaced(tmp_path: Path) -> None:
    base_port = free_base_port(1)

    def shared(**n_vals: int) -> Settings:
        types = {name: {"n_val": n_val} for name, n_val in n_vals.items()}
        node = NodeConfig(node_id=N1, data_dir=Path("data"), log_format="json")
        return Settings(cluster=ClusterConfig(name="other", bucket_types=types), node=node)

    async def types_of(given: Settings | None) -> tuple[list[str], str]:
        async with LocalCluster(tmp_path, nodes=1, base_port=base_port, shared=given) as cluster:
            (settings,) = (load(node.settings_path) for node in cluster.nodes.values())
            return list(settings.cluster.bucket_types), settings.node.log_format

    assert await types_of(shared(one=1)) == (["one"], "json")
    assert await types_of(None) == (["one"], "json")
    assert await types_of(shared(two=1)) == (["two"], "json")
    assert await types_of(None) == (["two"], "json")
    default = NodeConfig(node_id=N1, data_dir=Path("data"))
    with pytest.raises(StartupError, match=r'set name = "other" under \[cluster\] in the --config'):
        await types_of(Settings(cluster=ClusterConfig(), node=default))
    assert await types_of(None) == (["two"], "json")


@pytest.fixture
async def lone(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(tmp_path / "data", nodes=1, base_port=free_base_port(1)) as made:
        yield made


async def test_wiped_node_starts_empty_with_same_id(lone: LocalCluster) -> None:
    node = lone.nodes[N1]
    async with Client(lone.urls) as client:
        await client.bucket("b").put("k", b"lost")
        await node.kill()
        log = node.log_path.read_text()
        node.wipe()
        assert node.settings_path.exists()
        await node.restart()
        assert (await client.bucket("b").get("k")).siblings == ()
        assert (await fetch_member_list(client)).node == N1
    assert node.log_path.read_text().startswith(log)


async def test_reconfigure_takes_effect_on_next_start(lone: LocalCluster) -> None:
    """Here a clock that is an hour slow: values are dated by it, and nothing takes longer."""
    node = lone.nodes[N1]

    async def dated_s(client: Client) -> float:
        found = await client.bucket("b").put_returning("k", b"v")
        assert found.value is not None
        return found.value.modified_at_ms / 1000

    async with Client(lone.urls) as client:
        right_s = await dated_s(client)
        node.reconfigure(lambda config: replace(config, clock_offset_s=-3600.0))
        assert await dated_s(client) >= right_s
        await node.restart()
        wrong_s = await dated_s(client)
    assert right_s - 3600 <= wrong_s < right_s - 3000
    assert load(node.settings_path).node.clock_offset_s == -3600


async def test_paused_node_can_be_killed_and_restarted(lone: LocalCluster) -> None:
    node = lone.nodes[N1]
    node.pause()
    await node.kill()
    node.resume()
    assert (node.state, node.pid, node.exit_status) == (ProcessState.STOPPED, None, -9)
    await node.restart()
    assert await answers(node.url)


async def test_custom_command_replaces_node_program(tmp_path: Path) -> None:
    command = (sys.executable, "-c", "import sys; sys.exit(' '.join(sys.argv[1:]))", "odd")
    cluster = LocalCluster(tmp_path, nodes=1, base_port=free_base_port(1), command=command)
    settings_path = tmp_path / "n1" / "node.toml"
    with pytest.raises(StartupError) as caught:
        await cluster.start()
    output = f"odd serve --config {settings_path} --stop-on-eof"
    assert str(caught.value) == f"n1 did not start: {output}"


async def test_cluster_restarts_and_grows_after_founder_is_removed(tmp_path):
    base_port = free_base_port(4)
    async with (
        LocalCluster(tmp_path, nodes=3, base_port=base_port) as cluster,
        Client(cluster.urls[1:]) as client,
    ):
        await client.bucket("b").put("k", b"kept", w="all")
        await cluster.nodes[N1].kill()
        await client.remove(N1, even_if_up=True)
    async with LocalCluster(tmp_path, base_port=base_port) as cluster:
        assert list(cluster.nodes) == [N2, N3]
        [new] = await cluster.add_nodes()
        await cluster.wait_until_settled()
        async with Client([new.url]) as client:
            assert list((await client.placement())["members"]) == ["n2", "n3", "n4"]
            assert (await client.bucket("b").local("k"))["held"]


async def test_client_learns_to_route_to_first_primary(cluster):
    receipts = []
    async with Client([url.replace("127.0.0.1", "localhost") for url in cluster.urls]) as client:
        bucket = client.bucket("b", on_receipt=receipts.append)
        first = {key: (await bucket.locate(key))["primaries"][0]["node"] for key in "abcdefghijkl"}

        async def is_direct():
            receipts.clear()
            for key in first:
                await bucket.get(key)
            return [receipt.read.coordinator for receipt in receipts] == [*first.values()]

        await eventually(is_direct, within_s=10, what="each read goes to the first primary")
