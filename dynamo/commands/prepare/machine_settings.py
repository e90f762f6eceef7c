"""Reads the machines' settings files in a prepared directory, which a user may have edited."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import fields, replace
from pathlib import Path
from typing import Final

from dynamo.commands.prepare.site import PreparedCluster
from dynamo.commands.prepare.texts import SETTINGS_FILE
from dynamo.errors import ConfigError
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings, load, read_toml

_NOT_INHERITED: Final = frozenset(
    {"node_id", "machine", "zone", "seeds", "join", "advertise_host", "redis_advertise_host"}
)
"""Settings that a new machine should not copy, even if the existing machines agree on them."""


def read_machine_settings(directory: Path, machines: Iterable[str]) -> dict[str, Settings]:
    """The settings of each machine whose file still exists. Raises `ConfigError`."""
    paths = {machine: directory / machine / SETTINGS_FILE for machine in machines}
    return {machine: load(path) for machine, path in paths.items() if path.exists()}


def common_cluster_settings(
    directory: Path, site: PreparedCluster, settings: Mapping[str, Settings]
) -> ClusterConfig:
    """The `[cluster]` table for a new machine.

    Peers do not compare `quorum_unit`, so it may differ. It is `machine` if all files say so.

    Raises:
        ConfigError: another setting differs between two machines.
    """
    if not settings:
        return ClusterConfig(name=site.name, partitions=site.fixed["partitions"])
    first = next(iter(settings))
    common = settings[first].cluster
    for machine, other in settings.items():
        if replace(other.cluster, quorum_unit=common.quorum_unit) != common:
            raise ConfigError(
                f"[cluster] differs between {directory / first / SETTINGS_FILE} and"
                f" {directory / machine / SETTINGS_FILE}; it must be identical on all nodes"
            )
        if other.cluster.quorum_unit == "node":
            common = other.cluster
    return common


def missing_node_settings(
    directory: Path, site: PreparedCluster, existing: Sequence[str], new: str
) -> dict[str, object]:
    """The `[node]` settings that all existing machines share, and that the new one lacks."""
    if not existing:
        return {}
    first, *others = (_node_table(directory, machine) for machine in existing)
    defaults = {setting.name: setting.default for setting in fields(NodeConfig)}
    generated = defaults | _node_table(directory, new)
    missing = {}
    for name, value in first.items():
        if name in _NOT_INHERITED or value == site.nodes[existing[0]].host:
            continue
        if generated[name] != value and all(table.get(name) == value for table in others):
            missing[name] = value
    return missing


def _node_table(directory: Path, machine: str) -> dict[str, object]:
    """The table as it is written, because `load` resolves relative paths for each machine."""
    _, tables = read_toml(directory / machine / SETTINGS_FILE)
    table = tables.get("node")
    return table if isinstance(table, dict) else {}
