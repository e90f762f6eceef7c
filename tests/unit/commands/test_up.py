"""The events and the table of `dynamo up`."""

import io
import shlex
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from rich.console import Console

from dynamo.client.reports import RequestLoad
from dynamo.commands.up import NodeSnapshot, node_table, state_change_lines
from dynamo.commands.up_first_steps import print_first_steps
from dynamo.core.ids import NodeId
from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import NodeProcess, ProcessState
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings


@pytest.fixture
def node(tmp_path: Path) -> NodeProcess:
    config = NodeConfig(node_id=NodeId("n2"), data_dir=Path("data"))
    process = NodeProcess(Settings(cluster=ClusterConfig(), node=config), tmp_path, lock_fd=-1)
    process.log_path.write_text("first\nlast words\n")
    return process


def view(
    state: ProcessState = ProcessState.SERVING, *, up_by: int = 4, asked: int = 4
) -> NodeSnapshot:
    return NodeSnapshot(state=state, seen_up_by=up_by, asked=asked, load=None)


def test_healthy_node_produces_no_events(node: NodeProcess) -> None:
    assert state_change_lines(node, None, view()) == []
    assert state_change_lines(node, view(), view()) == []


def test_restart_command_quotes_the_path(node: NodeProcess, tmp_path: Path) -> None:
    home = tmp_path / "Ann's Projects"
    home.mkdir()
    process = NodeProcess(node.settings, home, lock_fd=-1)
    process.log_path.touch()
    _, advice = state_change_lines(process, view(), view(ProcessState.DIED))
    assert shlex.split(advice)[-2:] == ["--config", str(home / "node.toml")]


def test_node_death_is_reported_once_with_log_line_and_restart_command(node: NodeProcess) -> None:
    died = view(ProcessState.DIED)
    lines = state_change_lines(node, view(), died)
    assert lines[0].startswith("n2 died (")
    assert lines[0].endswith("last log line: last words")
    assert lines[1] == f"  restart it with: dynamo serve --config {node.settings_path}"
    assert state_change_lines(node, died, died) == []


def test_suspicion_changes_are_reported(node: NodeProcess) -> None:
    assert state_change_lines(node, view(), view(up_by=3)) == ["n2 is suspected by some"]
    assert state_change_lines(node, view(up_by=3), view(up_by=0)) == ["n2 is suspected by all"]
    assert state_change_lines(node, view(up_by=0), view()) == ["n2 is up"]


def test_initially_suspected_node_is_reported(node: NodeProcess) -> None:
    assert state_change_lines(node, None, view(up_by=0)) == ["n2 is suspected by all"]


def test_no_event_if_no_peer_responds(node: NodeProcess) -> None:
    assert state_change_lines(node, view(), view(up_by=0, asked=0)) == []


def test_last_log_line_handles_empty_or_missing_log(node: NodeProcess) -> None:
    node.log_path.write_text(" \n")
    assert node.last_log_line()
    node.log_path.unlink()
    assert str(node.log_path) in node.last_log_line()


def test_manually_restarted_node_is_shown_as_serving_elsewhere(node: NodeProcess) -> None:
    died = view(ProcessState.DIED)
    again = replace(died, other_pid=77)
    assert (died.process_state, again.process_state) == ("died", "serving elsewhere")
    assert state_change_lines(node, died, again) == ["n2 was restarted manually as process 77"]
    assert state_change_lines(node, again, again) == []


def shown(tmp_path: Path, nodes: int, *, width: int, height: int) -> list[str]:
    cluster = LocalCluster(tmp_path)
    for number in range(1, nodes + 1):
        config = NodeConfig(
            node_id=NodeId(f"n{number}"), data_dir=Path("d"), http_port=18097 + number
        )
        settings = Settings(cluster=ClusterConfig(), node=config)
        cluster.nodes[config.node_id] = NodeProcess(settings, tmp_path, lock_fd=-1)
    died = replace(
        view(ProcessState.DIED),
        other_pid=4_000_000,
        load=RequestLoad(node_gets=10**6, node_puts=10**6),
    )
    console = Console(file=io.StringIO(), width=width, height=height, soft_wrap=True)
    console.print(node_table(cluster, dict.fromkeys(cluster.nodes, died), console))
    assert isinstance(console.file, io.StringIO)
    return console.file.getvalue().splitlines()


@pytest.mark.parametrize("width", [52, 80, 120])
def test_table_does_not_truncate_addresses_or_process_states(tmp_path: Path, width: int) -> None:
    lines = shown(tmp_path, 9, width=width, height=24)
    assert len(lines) == 10
    for number, line in enumerate(lines[1:], start=1):
        assert f"127.0.0.1:{18097 + number} " in line
        assert "serving elsewhere" in line
        assert "up: 4 of 4" in line
        assert len(line.rstrip()) <= width


def test_table_counts_nodes_that_do_not_fit(tmp_path: Path) -> None:
    lines = shown(tmp_path, 9, width=80, height=8)
    assert len(lines) == 7
    assert lines[-1].startswith("4 ")
    assert shown(tmp_path, 6, width=80, height=8)[-1].startswith("n6 ")


@pytest.mark.parametrize("pids", [(None, 7), (None, None)])
def test_getting_started_hints_omit_exited_nodes(pids):
    nodes = {
        name: SimpleNamespace(
            node_id=name, url=f"http://{name}", log_path="log", pid=pid, config=config
        )
        for name, pid in zip(("n1", "n2"), pids, strict=True)
        for config in [NodeConfig(node_id=name, data_dir=Path("data"))]
    }
    console = Console(file=io.StringIO())
    print_first_steps(SimpleNamespace(nodes=nodes, is_secure=False, founder_count=2), console)
    printed = console.file.getvalue()
    assert ("n1" in printed, "curl" in printed) == (False, any(pids))
