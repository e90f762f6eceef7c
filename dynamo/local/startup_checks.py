"""The checks that a node passes before it starts. `dynamo serve --check` runs the same ones.

They change nothing, and all problems are reported together, so that an operator can resolve them
while the previous release is still running. A risk of losing or leaking data is a problem, and
prevents the start. Anything else is a warning.
"""

import errno
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from dynamo.core.cluster.levels import describe_old_node
from dynamo.errors import AddressUnavailable, ConfigError, DynamoError, StartupError
from dynamo.files.private_files import require_private_key
from dynamo.local.processes import configs_of_processes, require_enough_processes
from dynamo.net.ports import ports_of
from dynamo.process import limits
from dynamo.settings import advice, variables
from dynamo.settings.schema import ClusterConfig, NodeConfig, is_loopback
from dynamo.settings.toml_files import Settings, load_valid_settings
from dynamo.storage.disk import reserve
from dynamo.storage.disk.backup_file import read_backup
from dynamo.storage.disk.directory import (
    ENGINE,
    FORMAT_FILE,
    FORMAT_VERSION,
    inspect_directory,
    is_in_use,
    level_of_format,
)
from dynamo.storage.disk.emptying import explain_how_to_empty
from dynamo.storage.disk.lineage import LineageFile
from dynamo.storage.disk.mounts import network_file_system
from dynamo.storage.disk.privacy import require_privacy_possible
from dynamo.system.files import read_mount_table
from dynamo.tls.certificates import certificates_of
from dynamo.tls.contexts import certificate_files_of
from dynamo.tls.names import CA_KEY_FILE

# fmt: off
_CHECKED_SETTINGS: Final = frozenset({
    "name", "partitions", "http_host", "http_port", "rpc_host", "rpc_port", "logins", "certs_dir",
    "peer_tls", "allow_open_access", "allow_network_file_system", "allow_conversion",
})
# fmt: on
"""If one of these is invalid, checking its default instead would report imaginary problems."""


@dataclass
class _Findings:
    problems: list[DynamoError] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    @contextmanager
    def collecting(self) -> Iterator[None]:
        try:
            yield
        except (ConfigError, StartupError) as error:
            self.problems.append(error)

    def as_error(self) -> DynamoError:
        texts = dict.fromkeys(
            "\n  ".join([str(problem), *getattr(problem, "__notes__", ())])
            for problem in self.problems
        )
        if len(texts) == 1:
            return self.problems[0]
        # While the machine is still booting, the other problems may be temporary too.
        is_early = any(isinstance(problem, AddressUnavailable) for problem in self.problems)
        kind = AddressUnavailable if is_early else StartupError
        return kind("\n* ".join([f"{len(texts)} problems prevent the node from starting:", *texts]))


def check_startup(
    path: Path,
    environment: Mapping[str, str],
    *,
    processes: int | None = None,
    only_process: int | None = None,
    may_be_running: bool = False,
) -> tuple[Settings, list[str]]:
    """Check a node's settings, environment and files. Returns its settings and the warnings.

    Args:
        path: the settings file.
        environment: the node's environment variables.
        processes: the value of `dynamo serve --processes`.
        only_process: the number of the process to check and return; None for the whole machine.
        may_be_running: accept that a running node holds the data directory and the ports.

    Raises:
        ConfigError, StartupError: the node must not start; the message lists every problem.
    """
    found = _Findings()
    settings, errors, invalid = load_valid_settings(path, environment)
    found.problems += errors
    found.problems += map(ConfigError, variables.misspelled_variables(environment))
    if settings is None or invalid & _CHECKED_SETTINGS:
        raise found.as_error()

    configs = [settings.node]
    _check_stray_characters(found, path, settings.node, environment)
    if processes is not None:
        with found.collecting():
            configs = configs_of_processes(settings.node, processes)
    if only_process is None:
        with found.collecting():
            require_enough_processes(settings.node, processes or 1)
    elif not found.problems:
        configs = [configs[only_process - 1]]
        settings = Settings(cluster=settings.cluster, node=configs[0])
    found.problems += map(ConfigError, advice.refusals_of_open_ports(settings.node))
    with found.collecting():
        limits.require_sufficient_limits(settings.node)
    with found.collecting():
        reserve.require_map_above_reserve(settings.node.map_bytes_max, settings.cluster.partitions)
    is_running = may_be_running and any(is_in_use(config.data_dir) for config in configs)
    for config in configs:
        _check_connections(found, settings.cluster, config, is_running=is_running)
        _check_data_directory(found, settings.cluster, config, is_running=is_running)
    _check_file_systems(found, configs)
    if found.problems:
        raise found.as_error()
    return settings, [
        *advice.warnings_about_settings(settings.cluster, settings.node),
        *limits.limit_warnings(settings.node),
        *variables.variable_warnings(environment),
        *found.warnings,
    ]


def _check_stray_characters(
    found: _Findings, path: Path, config: NodeConfig, environment: Mapping[str, str]
) -> None:
    """A node without data must not start with a mistyped directory, zone or list of seeds.

    A node that has data only gets a warning, because its cluster may depend on the odd value.
    """
    if os.path.exists(config.data_dir / FORMAT_FILE):  # `Path.exists` can raise
        return
    for sentence in variables.mistyped_values(environment):
        found.problems.append(ConfigError(f"{sentence}; correct the value"))
    if "~" in config.data_dir.parts and "~" not in path.parts:
        found.problems.append(ConfigError(advice.describe_unexpanded_home(config)))


def _check_connections(
    found: _Findings, cluster: ClusterConfig, config: NodeConfig, *, is_running: bool
) -> None:
    for port in ports_of(config):
        with found.collecting():
            port.require_free(may_be_in_use=is_running)
    for files in certificate_files_of(config).values():  # loading stops at the first problem
        with found.collecting():
            require_private_key(files.key)
    with found.collecting():
        certificates_of(config, cluster.name, lambda: time.time_ns() // 1_000_000)
    if config.certs_dir and os.path.exists(key := Path(config.certs_dir, CA_KEY_FILE)):
        found.problems.append(
            ConfigError(
                f"[node] certs_dir contains {key}, with which anyone can add a node; move that file"
                " to a machine that runs no node"
            )
        )
    if config.link_port and not (config.certs_dir or is_loopback(config.rpc_host)):
        from dynamo.rpc.region_wire import region_wire  # a supervisor needs no other part of `rpc`

        with found.collecting():
            region_wire(config, None)


def _check_data_directory(
    found: _Findings, cluster: ClusterConfig, config: NodeConfig, *, is_running: bool
) -> None:
    path = config.data_dir
    with found.collecting(), explain_how_to_empty(path):
        version = inspect_directory(
            path, cluster=cluster.name, node_id=config.node_id, partitions=cluster.partitions
        )
        if version is not None:
            LineageFile(path).read()
            read_backup(path)
        if version is not None and version < FORMAT_VERSION:
            # The format is ahead of the level only if an operator has already accepted its changes.
            level = level_of_format(version)
            if not advice.is_conversion_allowed(config, level):
                refusal = advice.refusal_to_convert(cluster, config, level)
                found.problems.append(StartupError(refusal))
            if is_running:
                raise StartupError(describe_old_node("the running node", level))
    with found.collecting():
        require_privacy_possible(path)


def _check_file_systems(found: _Findings, configs: list[NodeConfig]) -> None:
    if configs[0].allow_network_file_system:
        return
    try:
        mounts = read_mount_table()
    except OSError as error:
        if error.errno != errno.ENOENT:  # not every system has this file
            found.warnings.append(
                f"cannot check whether the store is on a network file system: {error.strerror};"
                " let the node read /proc/self/mountinfo"
            )
        return
    for config in configs:
        for path in (config.data_dir, config.data_dir / ENGINE):
            if kind := network_file_system(Path(os.path.realpath(path)), mounts):
                remedy = advice.describe_how_to_allow("allow_network_file_system")
                found.problems.append(
                    ConfigError(
                        f"{path} is on a network file system ({kind}), which can corrupt the store;"
                        f" move [node] data_dir to a local disk or, to accept the risk, {remedy}"
                    )
                )
                return
