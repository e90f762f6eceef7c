"""`dynamo prepare --processes`: new deployments, and adding cores and machines to existing ones."""

import os
import re
import time

import pytest
import yaml
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.local.processes import configs_of_processes
from dynamo.settings.toml_files import load
from dynamo.tls.authority import hosts_in_certificate
from dynamo.tls.certificates import certificates_of

HOSTS = ("10.0.0.1", "10.0.0.2", "10.0.0.3", "--balancer", "10.0.0.10")
LISTS = {"admin.env", "haproxy/haproxy.cfg", "prometheus/dynamo-nodes.yml", "dump/nightly"}


@pytest.fixture
def shop(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    return tmp_path / "shop"


def prepare(*words, status=0):
    result = CliRunner().invoke(main, ["prepare", *map(str, words)], catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result.output


def files_in(shop):
    paths = [path for path in shop.rglob("*") if path.is_file()]
    return {str(path.relative_to(shop)): path.read_bytes() for path in paths}


def assert_deployment(shop, **counts):
    """Check the files against the nodes that `dynamo serve --processes` would start."""
    nodes = []
    for machine, count in counts.items():
        unit = (shop / machine / "dynamo.service").read_text()
        assert re.findall(r"--processes.*", unit) == [f"--processes {count}"]
        nodes += configs_of_processes(load(shop / machine / "node.toml").node, count)
    haproxy = (shop / "haproxy/haproxy.cfg").read_text()
    assert haproxy.count(" server n") == 5 * len(nodes)
    for node in nodes:
        certificates_of(node, "shop", lambda: int(time.time() * 1000))
        assert {node.http_host, "10.0.0.10"} <= set(hosts_in_certificate(shop / node.certs_dir))
        check = "check" if node.http_port == 8098 else f"check port {node.http_port}"
        for port in (node.http_port, node.redis_port):
            assert f"server {node.node_id} {node.http_host}:{port} {check}\n" in haproxy
            assert f"{node.http_host}:{port} backup track running/{node.node_id}\n" in haproxy
    nodes.sort(key=lambda node: node.http_port)
    addresses = [f"{node.http_host}:{node.http_port}" for node in nodes]
    targets = yaml.safe_load((shop / "prometheus/dynamo-nodes.yml").read_text())
    assert targets == [{"targets": addresses}]
    for path in ("admin.env", "dump/nightly"):
        assert re.findall(r"https://([\d.:]+)", (shop / path).read_text()) == addresses


@pytest.mark.parametrize(("processes", "partitions"), [(2, 512), (11, 2048)])
def test_new_deployment_covers_every_process(shop, processes, partitions):
    assert "Warning" not in prepare(shop, *HOSTS, "--processes", processes)
    assert_deployment(shop, n1=processes, n2=processes, n3=processes)
    cluster = load(shop / "n2/node.toml").cluster
    assert (cluster.quorum_unit, cluster.partitions) == ("machine", partitions)
    assert "Nothing has changed" in prepare(shop, *HOSTS, "--processes", processes)


def test_count_applies_to_listed_machines_and_new_machine_inherits_it(shop):
    prepare(shop, *HOSTS, "--processes", 2)
    assert "--quorum-unit" not in prepare(shop, "10.0.0.3", "--processes", 3)
    prepare(shop, "10.0.0.4", "--without", "n2")
    assert_deployment(shop, n1=2, n3=3, n4=3)
    assert load(shop / "n4/node.toml").cluster.quorum_unit == "machine"


def test_deployment_without_option_runs_one_process_per_machine(shop):
    prepare(shop, *HOSTS, "--partitions", 256)
    files = files_in(shop)
    assert b"quorum_unit" not in files["n1/node.toml"]
    assert b"--processes" not in files["n1/dynamo.service"]


def test_adding_cores_preserves_settings_certificates_and_edits(shop):
    prepare(shop, *HOSTS, "--partitions", 64)
    unit = shop / "n1/dynamo.service"
    unit.write_text(unit.read_text().replace(" serve", " serve --processes=2") + "# edited\n")
    units = {f"n{number}/dynamo.service" for number in (1, 2, 3)}
    for count in (2, 3):
        before = files_in(shop)
        output = prepare(shop, "--processes", count)
        after = files_in(shop)
        changed = {path for path in before if before[path] != after[path]}
        assert changed - {"logins/install"} == {*LISTS, *units, "prepared.json"}
        assert_deployment(shop, n1=count, n2=count, n3=count)
        assert "--quorum-unit" not in output
        assert "Warning: 64 partitions" in output
    assert unit.read_text().endswith("# edited\n")


@pytest.mark.parametrize(
    ("edit", "count", "message"),
    [
        ("--processes 2", 1, "--leave n1-2"),
        ("--processes 2", 101, "leave room for 100"),
        ("--processes 4", 3, "already starts 4"),
        ("--processes $CORES", 3, "n3/dynamo.service: cannot set"),
        ("\\\n  --processes 4", 3, "n3/dynamo.service: cannot set"),
    ],
)
def test_unsafe_count_changes_nothing(shop, edit, count, message):
    prepare(shop, *HOSTS, "--processes", 2)
    unit = shop / "n3/dynamo.service"
    unit.write_text(unit.read_text().replace("--processes 2", edit))
    before = files_in(shop)
    assert message in prepare(shop, "--processes", count, status=1)
    assert files_in(shop) == before


def test_retired_process_stays_out_of_node_lists(shop):
    prepare(shop, *HOSTS, "--processes", 2)
    prepare(shop, "--without", "n1-2")
    assert "Nothing has changed" in prepare(shop, "--without", "n1-2")
    assert "unknown node" in prepare(shop, "--without", "n1-3", status=1)
    prepare(shop, "--processes", 3)
    for path in LISTS:
        text = (shop / path).read_text()
        assert "10.0.0.1:8099" not in text
        assert "10.0.0.1:8100" in text
