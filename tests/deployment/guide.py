"""Debian systems that systemd boots, and the commands that the manual runs on them."""

import os
import re
import signal
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from tests.deployment.hosts import (
    ROOT,
    container,
    first_process,
    network,
    run,
    until,
    writable_copy,
)
from tests.support.releases import PREVIOUS_RELEASE

FRONTS = {"front": "10.0.0.10", "second front": "10.1.0.10"}

_SHELL = "cd; touch .exports; . ./.exports\n{}\nexport -p > .exports"
_ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}


class Machine:
    """A system whose files, which the test can reach under `root`, survive a reboot."""

    def __init__(self, namespace, root, mounts, log):
        self.namespace = namespace
        self.root = root
        self._options = ("--boot", "--console=passive", *mounts)
        self._log = log
        self._running = ExitStack()
        self._init = None

    def boot(self):
        nspawn = container(self.namespace, self.root, *self._options, log=self._log)
        self._init = first_process(self._running.enter_context(nspawn), "systemd")

    def wait_for_boot(self):
        until(partial(self.do, "systemctl is-active multi-user.target; systemctl is-active ssh"))

    def shut_down(self):
        self._running.close()

    def reboot(self):
        self.shut_down()
        self.boot()
        self.wait_for_boot()

    def do(self, commands):
        """Run commands as root. Exported variables last, as in one shell."""
        shell = ("bash", "-euo", "pipefail", "-c", _SHELL.format(commands))
        return run("nsenter", "-a", "-t", self._init, *shell, env=_ENVIRONMENT, input="")

    def drop_packets_to(self, address):
        """Packets for a wrong hardware address vanish without an error."""
        entry = (address, "dev", "eth0", "lladdr", "02:00:00:00:00:01")
        run("ip", "-n", self.namespace, "neighbour", "replace", *entry)

    def deliver_packets_to(self, address):
        run("ip", "-n", self.namespace, "neighbour", "delete", address, "dev", "eth0")

    def find_listener(self, port):
        """The id, within the machine, of the process that listens on a port."""
        listed = run("ss", "-N", self.namespace, "-Hltnp", f"sport = :{port}")
        status = Path("/proc", re.search(r"pid=(\d+)", listed)[1], "status").read_text()
        return re.search(r"(?m)^NSpid:.*\s(\d+)$", status)[1]

    def destroy(self):
        """Disconnect the machine and kill it."""
        run("ip", "-n", self.namespace, "link", "set", "eth0", "down")
        os.kill(int(self._init), signal.SIGKILL)


def blocks(page, heading, marked):
    """What follows `marked` in the comment above each block of a section, and its commands."""
    text = (ROOT / "docs" / page).read_text().partition(f"\n## {heading}\n")[2]
    pattern = rf"<!-- not run: {marked}(.*?) -->\n *```sh\n(.*?)```"
    found = re.findall(pattern, text.partition("\n## ")[0], re.S)
    assert found
    return found


def run_section(machines, page, heading):
    """Run the blocks of one section of the manual, and return what they print."""
    steps = blocks(page, heading, "as root on the ")
    return "".join(machines[FRONTS[front]].do(commands) for front, commands in steps)


def replace_first_machine(front, host):
    """Follow the manual's steps to replace n1 with a new machine, n4, at `host`.

    Returns the last step without running it, because it applies only if n1 is reachable.
    """
    steps = blocks("operate/members.md", "Replace a machine at a new address", "as root")
    start, plan, commit = (commands.replace("10.0.0.4", host) for _, commands in steps)
    front.do(start)
    until(lambda: {"n4", "n4-2"} <= set(re.findall(r"[\w-]+", front.do("dynamo cluster status"))))
    plan_id = re.search(r"(?m)^plan (\w+)", front.do(plan))[1]
    *required, optional = commit.replace("PLAN", plan_id).splitlines()
    assert optional.endswith("# skip this if the machine is unreachable")
    front.do("\n".join(required))
    return optional


def upgrade(machines, addresses):
    """Follow the manual's steps to check the machines, and then to upgrade one at a time."""
    front = machines[FRONTS["front"]]
    page = "operate/upgrades.md"
    ((_, check),) = blocks(page, "Upgrade to the current release", "needs a node of")
    ((_, restart),) = blocks(page, "Rolling restart", "needs systemd")
    install = "/opt/dynamo/bin/pip install -q ./dynamo"
    for address in addresses:
        assert "passes the startup checks" in machines[address].do(check)
    for address in addresses:
        machines[address].do(install)
        machines[address].do(f"{restart.strip()} || exit")
    front.do(install)
    front.do("dynamo status --wait-s 120; dynamo cluster upgrade --yes")


def install(debian, software, logs, source=ROOT):
    """Follow the manual's installation step on a machine whose /opt/dynamo is `software`."""
    ((_, commands),) = blocks("operate/deployment.md", "Three machines", "installs packages")
    mounts = (f"--bind-ro={source}:/root/dynamo", f"--bind={software}:/opt/dynamo")
    with _booted([FRONTS["front"]], debian, mounts, logs) as machines:
        (machine,) = machines.values()
        machine.do(commands)
        machine.do("command -v dynamo; /opt/dynamo/bin/pip install -q redis")


@contextmanager
def booted(addresses, debian, software, logs):
    """Machines by address. They share one installation, because installing is slow."""
    with _booted(addresses, debian, [f"--bind-ro={software}:/opt/dynamo"], logs) as machines:
        for machine in machines.values():
            machine.do("ln -s /opt/dynamo/bin/dynamo /usr/local/bin/")
        yield machines


@contextmanager
def booted_for_upgrade(addresses, debian, directory):
    """Machines that each have the previous release installed, and a clone of this version."""
    source = directory / "source"
    software = directory / "software"
    run("git", "clone", "--quiet", "--no-checkout", ROOT, source)
    run("git", "-C", source, "checkout", "--quiet", PREVIOUS_RELEASE.commit)
    software.mkdir(mode=0o755)
    install(debian, software, directory, source)
    mounts = (f"--bind-ro={ROOT}:/root/dynamo", f"--bind-ro={software}:/opt/previous")
    with _booted(addresses, debian, mounts, directory) as machines:
        for machine in machines.values():
            machine.do("cp -aT /opt/previous /opt/dynamo")
            machine.do("ln -s /opt/dynamo/bin/dynamo /usr/local/bin/")
        yield machines


@contextmanager
def _booted(addresses, debian, mounts, logs):
    with ExitStack() as stack:
        machines = {}
        for address, name in stack.enter_context(network(addresses)).items():
            root = stack.enter_context(writable_copy(debian, logs / f"{address}-disk"))
            machine = Machine(name, root, mounts, logs / f"{address}.log")
            stack.callback(_save_journal, root, logs / f"{address}.journal")
            stack.callback(machine.shut_down)
            machine.boot()
            machines[address] = machine
        for machine in machines.values():
            machine.wait_for_boot()
        yield machines


def _save_journal(root, file):
    """Keep the nodes' logs, which are needed to investigate a failure, when the disk is gone."""
    file.write_text(run("journalctl", "--directory", root / "var/log/journal", "-u", "dynamo"))
