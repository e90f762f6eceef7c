"""HAProxy accepts the configurations that `dynamo prepare` generates."""

import os
import re
import shutil
import subprocess

import pytest
from click.testing import CliRunner

from dynamo.cli import main

pytestmark = [pytest.mark.cluster, pytest.mark.linux]


@pytest.fixture(params=["--no-route-by-key", "--route-by-key"])
def config(request, tmp_path):
    machines = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
    options = ["--balancer=127.0.0.10", "--partitions=64", "--processes=2", request.param]
    result = CliRunner().invoke(main, ["prepare", str(tmp_path / "shop"), *machines, *options])
    assert result.exit_code == 0, result.output
    path = tmp_path / "shop/haproxy/haproxy.cfg"
    path.write_text(path.read_text().replace("/etc/haproxy/dynamo", str(path.parent)))
    return path


def check(config, *wrapper):
    """Return HAProxy's warnings about a configuration, which must be valid."""
    program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
    command = [*wrapper, program, "-c", "-f", config]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stderr
    return result.stderr


def test_configuration_causes_no_warning(config):
    assert check(config) == ""
    names = re.findall(r"(?m)^(?:frontend|backend) (\S+)", config.read_text())
    assert len(names) == len(set(names)), "HAProxy 3.3 and later reject repeated names"


@pytest.mark.thorough
def test_unresolvable_host_name_causes_only_a_warning(config):
    config.write_text(config.read_text().replace("127.0.0.3", "db3.invalid"))
    # An empty network namespace, which requires root, has no name server.
    assert "db3.invalid" in check(config, "unshare", "--net")
