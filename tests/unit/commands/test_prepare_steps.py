"""The steps and warnings that `dynamo prepare` prints."""

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.settings.toml_files import load
from tests.support.printed_steps import printed_steps, without_comment

MANUAL = Path(__file__).parents[3] / "docs/operate"
HOSTS = "10.0.0.1 10.0.0.2 10.0.0.3 --balancer 10.0.0.10"
MACHINES = ("n1", "n2", "n3")


def dynamo(command, status=0):
    result = CliRunner().invoke(main, shlex.split(command)[1:], catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result


def prepare(arguments, status=0):
    return dynamo(f"dynamo prepare shop {arguments}", status)


def edit(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def shop():
    prepare(f"{HOSTS} --processes 2")
    return Path("shop")


@pytest.mark.parametrize(
    ("page", "heading"),
    [
        ("members.md", "Add nodes"),
        ("members.md", "Replace a machine at a new address"),
    ],
)
def test_printed_steps_are_those_of_the_manual(shop, page, heading):
    section = (MANUAL / page).read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    command, *documented = "".join(re.findall(r"```sh\n(.*?)```", section, re.S)).splitlines()
    admin_file = shlex.quote(str(shop.absolute() / "admin.env"))
    printed = printed_steps(dynamo(command).stdout.replace(admin_file, "shop/admin.env"))
    assert list(map(without_comment, printed)) == list(map(without_comment, documented))


@pytest.mark.linux
@pytest.mark.slow
def test_steps_install_waiting_nodes_and_then_restore_the_settings(shop):
    edit(shop / "n1/node.toml", "[node]\n", '[node]\r\njoin="auto"\r\n')
    edit(shop / "n2/node.toml", "[node]\n", '[node]\njoin = "ask"\n')
    edit(shop / "n3/node.toml", '"required"\n', '"required"\n[cluster.bucket_types]')
    installed = []
    for step in printed_steps(prepare("--processes 4").stdout):
        if step.startswith("sed "):
            subprocess.run(shlex.split(step), check=True)
        elif step.startswith("scp "):
            installed.append(load(Path(step.split()[2], "node.toml")).node.join)
    assert installed == ["ask"] * 3
    restored = [load(shop / machine / "node.toml").node.join for machine in MACHINES]
    assert restored == ["auto", "ask", "auto"]


@pytest.mark.parametrize("table", ["[ node ]", '[node]\n  join = "auto"'])
def test_unusual_settings_file_is_left_to_the_operator(shop, table):
    edit(shop / "n2/node.toml", "[node]", table)
    steps = printed_steps(prepare("--processes 4").stdout)
    [step] = [step for step in steps if "n2/node.toml" in step]
    assert step.startswith('# Before you continue, set join = "ask"')


@pytest.mark.parametrize(
    ("arguments", "change"),
    [
        ("db4 db5 --without n1", "--replace machine:n1=machine:n4 --join machine:n5"),
        ("db4 --without n1 --without n2", "--replace machine:n1=machine:n4 --leave machine:n2"),
        ("db4 --without n3", "--replace machine:host3=machine:n4"),
        ("db4 10.0.0.2 --processes 3", "--join n2-3,n4,n4-2,n4-3"),
        ("db4 10.0.0.2 --processes 3 --without n1", "--join n2-3\n"),
        ("--without n1 --without n2-2", "--leave n2-2,machine:n1"),
    ],
)
def test_plan_covers_every_added_and_dropped_node(shop, arguments, change):
    edit(shop / "n3/node.toml", "[node]", '[node]\nmachine = "host3"')
    assert f"dynamo cluster change {change}" in prepare(arguments).stdout


@pytest.mark.parametrize(
    ("options", "port", "warns"),
    [
        ("--processes 2", 9098, False),
        ("--processes 3", 19098, False),
        ("--processes 3 --rpc-port 9098", 9098, True),
        ("--processes 3 --link-port 19099", 9098, True),
        ("--processes 2 --http-port 9100", 9098, True),
    ],
)
def test_new_deployment_avoids_the_exporter_port_or_warns(options, port, warns):
    result = prepare(f"{HOSTS} {options}")
    assert load(Path("shop/n1/node.toml")).node.rpc_port == port
    assert f" {port}-" in result.stdout
    assert ("port 9100" in result.stderr) == warns


@pytest.mark.parametrize("processes", [1, 2])
def test_exporter_port_warning_has_a_command_that_undoes_the_change(processes):
    prepare(f"{HOSTS} --processes {processes}")
    before = {path: path.read_bytes() for path in Path("shop").rglob("*") if path.is_file()}
    warning = prepare("--processes 4").stderr
    assert "port 9100" in warning
    assert prepare("--processes 4").stderr == ""
    assert "n3/install" in dynamo(warning.splitlines()[-1]).stdout
    assert {path: path.read_bytes() for path in before} == before


@pytest.mark.slow
def test_reduced_unit_is_not_installed_if_a_dropped_node_has_data(shop, tmp_path):
    edit(shop / "n1/node.toml", "/var/lib/dynamo", str(tmp_path / "the data"))
    prepare("--processes 4")
    prepare("--reduce", status=2)
    step = printed_steps(prepare("--processes 2 --reduce").stdout)[1]
    _, _, check, operator, *_ = shlex.split(step)
    assert operator == "&&"
    for number, status in ((2, 0), (4, 1)):
        (tmp_path / f"the data/processes/{number}").mkdir(parents=True)
        assert subprocess.run(["sh", "-c", check], check=False).returncode == status


def test_added_machine_warns_of_exactly_the_shared_settings_that_it_lacks(shop):
    for number, machine in enumerate(MACHINES, 1):
        added = f'object_bytes_max = 1048576\nweight = {number}\njoin = "ask"\nlog_level = "info"'
        edit(shop / machine / "node.toml", "[node]", f"[node]\n{added}")
        edit(shop / machine / "node.toml", "/var/lib", "/mnt")
    _, *settings = prepare("10.0.0.4").stderr.splitlines()
    assert settings == ["  object_bytes_max = 1048576", '  data_dir = "/mnt/dynamo"']


def test_unedited_settings_cause_no_warning(shop):
    assert prepare("10.0.0.4 --without n1 --without n2").stderr == ""


def test_zones_that_differ_only_in_case_cause_a_warning():
    assert prepare("db1=rack1 db2=rack1 db3=Rack2 --partitions 64").stderr == ""
    assert "Rack1 and rack1" in prepare("db4=Rack1").stderr


@pytest.mark.parametrize("machine", ["n1", "n2"])
def test_quorum_unit_may_differ_between_machines(shop, machine):
    edit(shop / machine / "node.toml", "\npartitions", '\nquorum_unit = "node"\npartitions')
    prepare("10.0.0.4")
    assert 'quorum_unit = "node"' in (shop / "n4/node.toml").read_text()
