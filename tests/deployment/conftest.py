import os
import shutil
import sys
from pathlib import Path

import pytest

from tests.deployment.guide import install
from tests.deployment.hosts import ROOT, control_group_trees, network, run, writable_copy

_PACKAGES = (
    "systemd-sysv,dbus,python3-venv,openssh-server,haproxy,prometheus,prometheus-node-exporter,cron"
)
_HOST_PROGRAMS = {
    "debootstrap": "debootstrap",
    "ip": "iproute2",
    "ssh-keygen": "openssh-client",
    "systemd-nspawn": "systemd-container",
}


def _find_obstacle(directory):
    """Why this host cannot boot machines, or None if it can."""
    if os.geteuid() != 0:
        return "it requires root"
    for program, package in _HOST_PROGRAMS.items():
        if shutil.which(program) is None:
            return f"{program} is missing; install the package {package}"
    if not Path("/dev/fuse").exists():
        return "/dev/fuse is missing"
    if not all(os.access(tree, os.W_OK) for tree in control_group_trees()):
        return "control groups are read-only"
    (directory / "empty").mkdir()
    try:
        with network([]), writable_copy(directory / "empty", directory / "disk"):
            return None
    except AssertionError as error:
        return f"creating a network namespace or an overlay file system failed: {error}"


@pytest.fixture(scope="session")
def capable_host(pytestconfig, tmp_path_factory):
    """Skips a test that cannot run here. A run of this whole folder, as in CI, fails instead."""
    obstacle = _find_obstacle(tmp_path_factory.mktemp("probe"))
    if obstacle is None:
        return
    reason = f"cannot boot machines with systemd: {obstacle}"
    if Path(__file__).parent.resolve() in [Path(name).resolve() for name in pytestconfig.args]:
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


@pytest.fixture(scope="session")
def debian(capable_host, pytestconfig):
    """A root file system with the packages that the manual installs, and wheels for its `pip`.

    It takes minutes to make, so it stays in pytest's cache. Its machines trust each other's root.
    """
    root = Path(pytestconfig.cache.mkdir("debian")) / "root"
    ssh = root / "root/.ssh"
    if not (ssh / "config").exists():
        shutil.rmtree(root, ignore_errors=True)
        options = ("--variant=minbase", f"--include={_PACKAGES}")
        # Without a mount namespace, an interrupted run leaves /proc mounted in the cache.
        run("unshare", "--mount", "debootstrap", *options, "bookworm", root)
        ssh.mkdir(exist_ok=True)
        run("ssh-keygen", "-t", "ed25519", "-N", "", "-f", ssh / "id_ed25519")
        shutil.copy(ssh / "id_ed25519.pub", ssh / "authorized_keys")
        (ssh / "config").write_text("StrictHostKeyChecking accept-new\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    (root / "etc/resolv.conf").write_text("")
    (root / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /opt/wheels\n")
    run(
        sys.executable,
        "-m",
        "pip",
        "wheel",
        "-w",
        root / "opt/wheels",
        f"{ROOT}[redis]",
        "hatchling",
        # The image installs these versions, and has no other source of packages.
        f"--constraint={ROOT}/config/constraints.txt",
    )
    return root


@pytest.fixture(scope="session")
def software(debian, tmp_path_factory):
    """The contents of /opt/dynamo after the manual's installation step."""
    directory = tmp_path_factory.mktemp("software")
    directory.chmod(0o755)
    install(debian, directory, tmp_path_factory.mktemp("installation"))
    return directory
