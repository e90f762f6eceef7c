"""A node's install script checks its files before it installs them."""

import pytest

from tests.deployment.guide import booted
from tests.deployment.hosts import until

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(1800)]


def test_files_are_installed_only_if_node_would_start(debian, software, tmp_path):
    with booted(["10.0.0.1"], debian, software, tmp_path) as machines:
        do = machines["10.0.0.1"].do
        do("dynamo prepare shop 10.0.0.1 10.0.0.2 10.0.0.3 --processes 2")
        assert "passes the startup checks" in do("shop/n1/install")
        until(lambda: do("journalctl -u dynamo").count("serves HTTP") == 2)
        pid = do("systemctl show -P MainPID dynamo")

        report = do("sed -i /^logins/d shop/n1/node.toml; ! shop/n1/install 2>&1")

        assert "allow_open_access" in report, report
        assert "logins" in do("cat /etc/dynamo/node.toml")

        do(
            "mkdir /etc/systemd/system/dynamo.service.d; printf"
            " '[Service]\\nEnvironment=DYNAMO_ALLOW_OPEN_ACCESS=true'"
            " > /etc/systemd/system/dynamo.service.d/allow.conf; shop/n1/install"
        )
        assert "logins" not in do("cat /etc/dynamo/node.toml")
        assert do("systemctl show -P MainPID dynamo") == pid
        assert do("find /run -name 'dynamo-check*' -o -name 'dynamo-install*'") == ""
