"""The manual's steps that bring a deployment of 0.12.0 up to date, under systemd."""

import pytest

from tests.deployment.guide import FRONTS, blocks, booted_for_upgrade, run_section
from tests.support.releases import RELEASES

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(1800)]

FRONT = FRONTS["front"]
NODES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
PAGE = "operate/upgrades.md"
[RELEASE] = [release for release in RELEASES.values() if release.version == "0.12.0"]

_UNIT_PROPERTIES = (
    "Environment,RestartPreventExitStatus,RuntimeDirectory,RuntimeDirectoryPreserve,"
    "StartLimitIntervalUSec,SystemCallFilter"
)


def read_unit_properties(machine):
    return machine.do(f"systemctl show -p {_UNIT_PROPERTIES} dynamo")


def read_properties_of_new_unit(front):
    front.do("dynamo config dynamo.service > /etc/systemd/system/dynamo.service")
    front.do("systemctl daemon-reload")
    return read_unit_properties(front)


def upgrade_software(machines):
    ((_, restart),) = blocks(PAGE, "Rolling restart", "needs systemd")
    for address, machine in machines.items():
        machine.do("/opt/dynamo/bin/pip install -q ./dynamo")
        if address in NODES:
            machine.do(f"{restart.strip()} || exit")
    machines[FRONT].do("dynamo status --wait-s 120")


def move_data_directory(machine):
    ((_, allow),) = blocks("operate/disks.md", "Use another data directory", "needs systemd")
    machine.do(f"systemctl stop dynamo\n{allow}")
    machine.do("mv /var/lib/dynamo/* /srv/dynamo/")
    machine.do("sed -i s,/var/lib/dynamo,/srv/dynamo, /etc/dynamo/node.toml")
    machine.do("systemctl start dynamo")


def test_updated_deployment_behaves_like_new_one(debian, tmp_path):
    with booted_for_upgrade([FRONT, *NODES], debian, RELEASE, tmp_path) as machines:
        front, n3 = machines[FRONT], machines[NODES[2]]
        run_section(machines, "operate/deployment.md", "Three machines")
        front.do("dynamo revoke riak_kv.delete on any from app")
        old_properties = read_unit_properties(n3)

        run_section(machines, PAGE, "Update the systemd unit for 0.13.0")
        upgrade_software(machines)
        run_section(machines, PAGE, "Update a prepared directory for 0.13.0")

        assert old_properties != read_unit_properties(n3) == read_properties_of_new_unit(front)
        front.do("shop/logins/install")
        assert "riak_kv.delete" not in front.do("dynamo user show app")
        assert front.do("/etc/cron.daily/dynamo 2>&1") == ""

        move_data_directory(n3)
        assert "6 nodes on 3 machines, 6 answer" in front.do("dynamo status --wait-s 120")
        assert front.do("dynamo get carts alice -r 3").strip() == "milk"
        assert n3.do("ls /var/lib/dynamo") == ""
