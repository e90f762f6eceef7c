"""How commands discover the nodes of a local cluster, using fake nodes."""

import asyncio
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.errors import ConfigError
from dynamo.local.cluster_directory import ClusterDirectory
from dynamo.local.discovery import MARKER
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings, write
from dynamo.terminal.options import URL_DEFAULT, connection_advice, parse_node_urls
from tests.unit.commands.asked import fake_node
from tests.unit.commands.reporting import knows, run, words
from tests.unit.commands.responses import hold, kept


def lay_out(name, *ports):
    directory = ClusterDirectory(Path(name), nodes=len(ports), fresh=False)
    for node, port in zip(directory.node_ids, ports, strict=True):
        config = NodeConfig(node_id=node, data_dir=Path("data"), http_port=port)
        path = directory.node_directory(node) / "node.toml"
        write(Settings(cluster=ClusterConfig(), node=config), path)
    return directory


@pytest.fixture
def start(tmp_path, monkeypatch):
    def started(name, *ports):
        stack.callback((directory := lay_out(name, *ports)).close)
        return directory

    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        yield started


@pytest.mark.parametrize("name", ["dynamo-data", ".hidden", "."])
def test_names_resolve_to_local_nodes_before_hosts(start, name):
    start(name, 7001, 7002, 7003).record_removed_nodes(["n3"])
    Path("link").symlink_to(name)
    assert parse_node_urls(["n2,n1"]) == ["http://127.0.0.1:7002", "http://127.0.0.1:7001"]
    assert parse_node_urls(["n3,db,n1:80"]) == ["http://n3", "http://db", "http://n1:80"]


@pytest.mark.parametrize("marker", [None, "", "[]", '{"process": "x"}'])
def test_stopped_cluster_is_ignored(start, marker):
    lay_out("old", 7001).close()
    if marker is not None:
        Path("old", MARKER).write_text(marker)
    assert parse_node_urls(["n1"]) == ["http://n1"]


def test_connection_advice_depends_on_local_cluster(start):
    unknown = "cannot connect to http://n7: Name or service not known"
    assert "dynamo demo" in connection_advice(unknown)[-1]
    assert "dynamo demo" in connection_advice(f"cannot connect to {URL_DEFAULT}: refused")[-1]
    start("data", 7001, 7002)
    assert "n1, n2" in connection_advice(unknown)[-1]
    assert connection_advice("cannot connect to http://n7:80: refused") == []


def test_node_name_is_rejected_if_several_clusters_run(start):
    start("one", 7001)
    start("two", 7002)
    with pytest.raises(ConfigError, match="one, two"):
        parse_node_urls(["n1"])
    assert parse_node_urls(["db"]) == ["http://db"]


@pytest.mark.parametrize("listens", [True, False])
async def test_local_cluster_is_used_only_if_default_port_is_closed(start, monkeypatch, listens):
    CliRunner().invoke(main, "get --help")  # loads the command, whose help would keep the fake URL
    async with fake_node() as default, fake_node() as n2:
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            port = closed.getsockname()[1]
            url = default.url if listens else f"http://127.0.0.1:{port}"
            monkeypatch.setattr("dynamo.terminal.options.URL_DEFAULT", url)
            start("data", port, int(n2.url.rpartition(":")[2]))
            await asyncio.to_thread(CliRunner(env={"DYNAMO_NODES": None}).invoke, main, "get b k")
    assert (bool(default.asked), bool(n2.asked)) == (listens, not listens)


async def test_hints_and_gossip_commands_query_nodes_across_network_partition(start):
    async with fake_node() as n1, fake_node() as n2:
        start("data", *(int(node.url.rpartition(":")[2]) for node in (n1, n2)))
        knows(n1, 2)
        hold(n1, n1=[], n2=None)
        n2.reports("/admin/hints", {"node": "n2", "hints": [kept("n1", 7)]})
        assert words(await run("hints", n1.url))[1][:3] == ["n2", "n1", "7"]
        await run("gossip", n1.url)
        assert "/admin/gossip" in [path for _, path, *_ in n2.asked]
