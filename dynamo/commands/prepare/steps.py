"""The shell commands that put the files of one `dynamo prepare` run into effect.

New nodes wait for a plan if joining on their own would move data twice. Cores are added to one
machine at a time, so the first machine would otherwise take over its peers' data and then return
it. A step sets `join = "ask"` for this purpose. The generated files do not, because scripts that
install them without committing a plan rely on the nodes joining automatically.
"""

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from dynamo.commands.machine_names import MACHINE_PREFIX
from dynamo.commands.prepare.directory import WrittenFiles
from dynamo.commands.prepare.site import PreparedCluster
from dynamo.commands.prepare.texts import (
    ADMIN_FILE,
    BALANCER_LOGIN_FILE,
    BALANCER_USER,
    DATA_DIRECTORY,
    INSTALL,
    SETTINGS_FILE,
)
from dynamo.core.ids import Address
from dynamo.errors import ConfigError
from dynamo.settings.toml_files import load
from dynamo.shell import shell_command
from dynamo.storage.disk.directory import PROCESSES

_DELETE_JOIN: Final = "'/^join *=/d'"
_INSERT_JOIN: Final = r"""'/^\[node]/a join = "ask"'"""
_WAIT_FOR_REBALANCE: Final = "dynamo cluster status --wait-s 3600"


def new_cluster_steps(directory: Path, site: PreparedCluster, written: WrittenFiles) -> list[str]:
    """The steps that start a new cluster."""
    return [
        *(_install_machine(directory, site, machine) for machine in site.nodes),
        shell_command(directory / "logins" / INSTALL),
        *_install_services(directory, written),
        _load_environment(directory),
    ]


class ChangeSteps:
    """The steps that take a running cluster from the deployment `before` to `site`."""

    def __init__(
        self, directory: Path, before: PreparedCluster, site: PreparedCluster, written: WrittenFiles
    ) -> None:
        self._directory = directory
        self._before = before
        self._site = site
        self._written = written
        self._dropped = [machine for machine in before.nodes if machine not in site.nodes]

    def notes(self) -> Iterator[str]:
        """What to do about dropped nodes, since only the cluster knows whether they have left."""
        dropped = [self._machine_argument(machine) for machine in self._dropped]
        leaving = [node for node in self._site.retired if node not in self._before.retired]
        if dropped and self._written.nodes:
            added = ",".join(map(self._machine_argument, self._written.nodes))
            yield (
                f"If the cluster no longer includes {', '.join(self._dropped)}, use --join {added}"
                " instead of --replace below."
            )
        else:
            leaving += dropped
        if leaving:
            names = shell_command(",".join(leaving))
            yield (
                "--without changes only the node lists. If you have not done so yet, first run"
                f" `dynamo cluster change --leave {names}` (or --dead for failed nodes), and commit"
                " the plan."
            )

    def commands(self) -> list[str]:
        """The steps in order; none if there is nothing to install."""
        written = self._written
        steps = [*map(self._reduce_processes, written.reduced), *self._start_new_nodes()]
        if BALANCER_LOGIN_FILE in written.files:
            login = shell_command(self._directory / BALANCER_LOGIN_FILE)
            steps.append(f"cut -d: -f2- {login} | dynamo user add {BALANCER_USER} --choose")
        steps += _install_services(self._directory, written)
        if written.nodes or written.expanded or self._dropped:
            steps.append(_WAIT_FOR_REBALANCE)
        for machine in self._dropped:
            # This does not stop the service, whose nodes exit on their own once they have left.
            steps.append(
                f"ssh {self._before.nodes[machine].host} systemctl disable dynamo"
                "  # skip this if the machine is unreachable"
            )
        return [_load_environment(self._directory), *steps] if steps else []

    def _start_new_nodes(self) -> Iterator[str]:
        added = self._written.nodes
        expanded = self._written.expanded
        if added and self._dropped:
            yield from self._admit_by_plan(added, self._replacement_options())
            if expanded:  # restarts require a healthy cluster, and the old machine may be dead
                yield _WAIT_FOR_REBALANCE
                yield from self._join_together(expanded)
        elif expanded:
            yield from self._join_together([*expanded, *added])
        elif added:
            for machine in added:
                yield _install_machine(self._directory, self._site, machine)
            newest = Address(self._site.nodes[added[-1]].host, self._site.fixed["http_port"])
            yield f"dynamo status --wait-s 60 --node {shell_command(f'https://{newest}')}"

    def _replacement_options(self) -> list[str]:
        old = list(map(self._machine_argument, self._dropped))
        new = list(map(self._machine_argument, self._written.nodes))
        options = ["--replace", ",".join(map("=".join, zip(old, new, strict=False)))]
        if len(new) > len(old):
            options += ["--join", ",".join(new[len(old) :])]
        if len(old) > len(new):
            options += ["--leave", ",".join(old[len(new) :])]
        return options

    def _join_together(self, machines: Sequence[str]) -> Iterator[str]:
        # Unlike machine:NAME, a list of nodes is rejected if one of them has not started yet.
        if nodes := self._new_nodes(machines):
            yield from self._admit_by_plan(machines, ["--join", ",".join(nodes)])

    def _admit_by_plan(self, machines: Sequence[str], options: Sequence[str]) -> Iterator[str]:
        editable = []
        for machine in machines:
            path = self._directory / machine / SETTINGS_FILE
            settings = self._written.existing_settings.get(machine)
            if settings and settings.node.join == "ask":
                continue
            argument = shell_command(path)
            if _is_editable_with_sed(path):
                editable.append(argument)
            else:
                yield f'# Before you continue, set join = "ask" under [node] in {argument}'
        if editable:
            yield f"sed -i -e {_DELETE_JOIN} -e {_INSERT_JOIN} {' '.join(editable)}"
        for machine in machines:
            yield _install_machine(self._directory, self._site, machine)
            if machine in self._before.nodes:
                yield (
                    "dynamo status --wait-s 600 && dynamo hints wait"
                    f" && ssh {self._site.nodes[machine].host} systemctl restart dynamo"
                )
        if editable:  # or a cluster that is later recreated from these files would lack nodes
            yield f"sed -i {_DELETE_JOIN} {' '.join(editable)}"
        nodes = ",".join(self._new_nodes(machines))
        yield f"dynamo cluster status  # repeat until it lists {nodes} as not joined"
        yield f"dynamo cluster change {shell_command(*options)}"
        yield "dynamo cluster change --commit PLAN  # the ID that the previous command printed"

    def _reduce_processes(self, machine: str) -> str:
        """Install the unit, unless it would fail to start because a dropped process has data."""
        settings = self._written.existing_settings.get(machine)
        data_dir = settings.node.data_dir if settings else Path(DATA_DIRECTORY)
        kept = self._site.process_count(machine)
        numbers = range(kept + 1, self._before.process_count(machine) + 1)
        folders = " ".join(shell_command(data_dir / PROCESSES / str(number)) for number in numbers)
        check = f'! ls -d {folders} 2>/dev/null | sed "s/^/Error: still in use: /" | grep .'
        install = _install_machine(self._directory, self._site, machine)
        return f"ssh {self._site.nodes[machine].host} {shell_command(check)} && {install}"

    def _new_nodes(self, machines: Sequence[str]) -> list[str]:
        hosts = {self._site.nodes[machine].host for machine in machines}
        new = set(self._site.members) - set(self._before.members)
        return sorted(process.node_id for process in new if process.host in hosts)

    def _machine_argument(self, machine: str) -> str:
        """How membership commands refer to a machine, which its settings may have renamed."""
        name = machine
        with suppress(ConfigError):  # a dropped machine's folder may have been deleted
            name = load(self._directory / machine / SETTINGS_FILE).node.machine or machine
        return f"{MACHINE_PREFIX}{name}"


def _is_editable_with_sed(path: Path) -> bool:
    """Whether `[node]` and any `join` setting are spelled as the `sed` scripts expect."""
    try:
        content = re.sub(rb"(?m)^join *=.*", b"", path.read_bytes())
    except OSError:
        return False
    has_table = re.search(rb"(?m)^\[node]", content) is not None
    return has_table and not re.search(rb"""(?m)^[ \t"']*join\b""", content)


def _install_machine(directory: Path, site: PreparedCluster, machine: str) -> str:
    host = site.nodes[machine].host
    target = shell_command(f"[{host}]:" if ":" in host else f"{host}:")
    return f"scp -r {shell_command(directory / machine)} {target} && ssh {host} {machine}/{INSTALL}"


def _install_services(directory: Path, written: WrittenFiles) -> list[str]:
    touched = {Path(file).parent.name for file in (*written.files, *written.edited)}
    folders = ("haproxy", "prometheus", "dump")
    return [shell_command(directory / folder / INSTALL) for folder in folders if folder in touched]


def _load_environment(directory: Path) -> str:
    return f". {shell_command(os.path.abspath(directory / ADMIN_FILE))}"
