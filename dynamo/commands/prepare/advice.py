"""Warnings about a prepared deployment that is valid, but probably not what the user wants."""

from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from dynamo.commands.prepare.directory import WrittenFiles
from dynamo.commands.prepare.machine_settings import missing_node_settings, read_machine_settings
from dynamo.commands.prepare.seeds import is_founder
from dynamo.commands.prepare.site import EXPORTER_PORT, PORTS, PreparedCluster
from dynamo.commands.prepare.texts import SETTINGS_FILE
from dynamo.commands.printing import escape_unprintable
from dynamo.settings.toml_files import toml_value
from dynamo.shell import shell_command

_PARTITIONS_PER_NODE_MIN: Final = 20


def deployment_warnings(
    directory: Path, before: PreparedCluster | None, site: PreparedCluster, written: WrittenFiles
) -> Iterator[str]:
    """The warnings for one run. `before` is None for a new cluster."""
    for path in (*written.edited, *written.unmerged):
        yield (
            f"{directory / path} has local edits and was not changed. Merge"
            f" {directory / path}.new into it, then delete the .new file."
        )
    yield from _seed_warnings(directory, site, written)
    if site.processes and (written.nodes or written.expanded):
        yield from _partition_warnings(site)
    if written.nodes:
        yield from _zone_warnings(site)
    yield from _missing_setting_warnings(directory, site, written)
    yield from _exporter_port_warnings(directory, before, site)


def _seed_warnings(directory: Path, site: PreparedCluster, written: WrittenFiles) -> Iterator[str]:
    for machine, seeds in written.outdated_seeds.items():
        yield (
            f"could not update the seeds in {directory / machine / SETTINGS_FILE}. Set this under"
            f" [node]:\n  seeds = {toml_value(seeds)}"
        )
    settings = read_machine_settings(directory, site.nodes)
    if written.outdated_seeds or len(settings) < len(site.nodes):
        return
    founders = [machine for machine in settings if is_founder(settings[machine].node)]
    remedy = f"List the same seeds, with their IDs, in the {SETTINGS_FILE} of every machine."
    if not founders:
        yield (
            f"{directory} cannot start an empty cluster, because no machine has the lowest ID among"
            f" its own seeds. {remedy}"
        )
    elif len(founders) > 1:
        yield (
            f"with their current seeds, {' and '.join(founders)} could each create a separate"
            f" cluster when started without data. {remedy}"
        )


def _partition_warnings(site: PreparedCluster) -> Iterator[str]:
    partitions = site.fixed["partitions"]
    nodes = len(site.members)
    if partitions < _PARTITIONS_PER_NODE_MIN * nodes:
        yield (
            f"{partitions} partitions are fewer than {_PARTITIONS_PER_NODE_MIN} for each"
            f" of {nodes} nodes, so the load may be uneven. More partitions require a new cluster."
        )


def _zone_warnings(site: PreparedCluster) -> Iterator[str]:
    spellings = defaultdict[str, set[str]](set)
    for machine in site.nodes.values():
        spellings[machine.zone.lower()].add(machine.zone)
    for zones in spellings.values():
        if len(zones) > 1:
            yield (
                f"the zones {' and '.join(sorted(zones))} differ only in case, but count as"
                " separate failure domains. If they are the same zone, correct it in"
                f" {SETTINGS_FILE} before you install the machine."
            )


def _missing_setting_warnings(
    directory: Path, site: PreparedCluster, written: WrittenFiles
) -> Iterator[str]:
    existing = list(written.existing_settings)
    for machine in written.nodes:
        if missing := missing_node_settings(directory, site, existing, machine):
            lines = [f"  {name} = {toml_value(value)}" for name, value in missing.items()]
            yield (
                f"all existing machines have the following [node] settings, but {machine} does not."
                f" If it needs them, edit {directory / machine / SETTINGS_FILE} before you install"
                " it:\n" + "\n".join(map(escape_unprintable, lines))
            )


def _exporter_port_warnings(
    directory: Path, before: PreparedCluster | None, site: PreparedCluster
) -> Iterator[str]:
    lower_ports = [site.fixed[name] for name in PORTS if site.fixed[name] <= EXPORTER_PORT]
    if not lower_ports:
        return
    processes_max = EXPORTER_PORT - max(lower_ports)
    hosts_by_safe_count = defaultdict[int, list[str]](list)
    for name, machine in site.nodes.items():
        count = before.process_count(name) if before and name in before.nodes else processes_max
        if count <= processes_max < site.process_count(name):
            hosts_by_safe_count[count].append(machine.host)
    for count, hosts in hosts_by_safe_count.items():
        warning = (
            f"a node on {', '.join(hosts)} needs port {EXPORTER_PORT}, the default of Prometheus's"
            " node exporter. If that port is in use, none of the machine's nodes will start."
            " Before you follow the steps, move any exporter with its --web.listen-address option."
        )
        if before and count:
            command = shell_command("dynamo", "prepare", directory, *hosts)
            warning += f" To run fewer processes instead:\n  {command} --processes {count} --reduce"
        yield warning
