"""A deployment that the previous release has prepared is checked, and upgraded node by node."""

import pytest

from dynamo.core.cluster.levels import LEVEL_MAX
from tests.deployment.guide import FRONTS, booted_for_upgrade, run_section, upgrade
from tests.support.releases import PREVIOUS_RELEASE

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(1800)]

ADDRESSES = [f"10.0.0.{number}" for number in (1, 2, 3)]
MAIN_PID = "systemctl show -P MainPID dynamo"


def check_problems_are_found_while_node_runs(machine):
    drop_in = machine.root / "etc/systemd/system/dynamo.service.d/typo.conf"
    drop_in.parent.mkdir()
    drop_in.write_text("[Service]\nEnvironment=DYNAMO_LOGIN=required\n")
    machine.do("systemctl daemon-reload; chmod 644 /etc/dynamo/2/node.pem")
    pid = machine.do(MAIN_PID)

    report = machine.do("! dynamo config check.sh | sh -s 2>&1")

    assert "2 problems" in report, report
    assert "DYNAMO_LOGINS" in report
    assert "/etc/dynamo/2/node.pem" in report
    assert machine.do(MAIN_PID) == pid
    assert machine.do("systemctl list-units --all --no-legend 'dynamo-check*'") == ""
    drop_in.unlink()
    machine.do("systemctl daemon-reload; chmod 640 /etc/dynamo/2/node.pem")


def test_prepared_deployment_is_checked_and_upgraded(debian, tmp_path):
    with booted_for_upgrade([FRONTS["front"], *ADDRESSES], debian, tmp_path) as machines:
        front = machines[FRONTS["front"]]
        run_section(machines, "operate/deployment.md", "Three machines")
        assert PREVIOUS_RELEASE.version in machines[ADDRESSES[0]].do("dynamo --version")

        upgrade(machines, ADDRESSES)

        assert f"6 answer, level {LEVEL_MAX}" in front.do("dynamo status --wait-s 120")
        assert front.do("dynamo get carts alice").strip() == "milk"
        check_problems_are_found_while_node_runs(machines[ADDRESSES[1]])
