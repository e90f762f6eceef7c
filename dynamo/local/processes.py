"""Derives the settings of the N nodes of `dynamo serve --processes N` from one settings file.

    process   node_id   ports     data_dir               certs_dir
    1         n1        as set    as set                 as set
    2         n1-2      each + 1  DATA_DIR/processes/2   CERTS_DIR/2

Process 1 keeps the configured id, ports and directory. So seed lists stay valid when a machine with
one node gets more processes.
"""

from dataclasses import replace
from itertools import combinations
from pathlib import Path
from typing import Final, NamedTuple

from dynamo.core.ids import is_node_id, process_node_id
from dynamo.errors import ConfigError, StartupError
from dynamo.settings.schema import NodeConfig, Seed
from dynamo.storage.disk.directory import PROCESSES, other_process_directories

REMOVED_STATUS: Final = 3
"""The exit status with which a process tells its supervisor that its node is no member any more."""

_PORTS: Final = ("http_port", "rpc_port", "redis_port", "link_port")


class MachineProcess(NamedTuple):
    """One of a machine's node processes: `number` counts from 1, and `among` is their total."""

    number: int
    among: int


def configs_of_processes(config: NodeConfig, processes: int) -> list[NodeConfig]:
    """The settings of each process.

    Raises:
        ConfigError: the node ids would be too long, or the ports would overlap or be too high.
    """
    _check_fit(config, processes)
    configs = [_config_of_process(config, number) for number in range(1, processes + 1)]
    seeds = config.seeds or tuple(
        Seed(process.node_id, process.advertised_rpc) for process in configs
    )
    return [
        replace(process, machine=config.machine or config.node_id, seeds=seeds)
        for process in configs
    ]


def _config_of_process(config: NodeConfig, number: int) -> NodeConfig:
    if number == 1:
        return config
    advertised_port = config.redis_advertise_port
    return replace(
        config,
        node_id=process_node_id(config.node_id, number),
        data_dir=config.data_dir / PROCESSES / str(number),
        certs_dir=config.certs_dir and str(Path(config.certs_dir, str(number))),
        http_port=config.http_port + number - 1,
        rpc_port=config.rpc_port + number - 1,
        redis_port=config.redis_port and config.redis_port + number - 1,
        link_port=config.link_port and config.link_port + number - 1,
        redis_advertise_port=advertised_port and advertised_port + number - 1,
    )


def _check_fit(config: NodeConfig, processes: int) -> None:
    if not is_node_id(last := process_node_id(config.node_id, processes)):
        raise ConfigError(f"[node] node_id is too long: {last} exceeds 64 characters")
    ports = {name: port for name in _PORTS if (port := getattr(config, name))}
    need = f"{processes} processes require {processes} consecutive ports"
    for name, port in (*ports.items(), ("redis_advertise_port", config.redis_advertise_port)):
        if port + processes - 1 > 65535:
            raise ConfigError(f"[node] {name} is {port}, but {need}, and the highest port is 65535")
    for port_name, other in combinations(ports, 2):
        if 0 < abs(ports[port_name] - ports[other]) < processes:
            raise ConfigError(
                f"[node] {port_name} is {ports[port_name]} and {other} is {ports[other]},"
                f" but {need} for each; set them further apart"
            )


def require_enough_processes(config: NodeConfig, processes: int) -> None:
    """Refuse to start fewer processes than have data here, which would silently lose replicas.

    Raises:
        StartupError: the directory has data of more processes.
    """
    found = other_process_directories(config.data_dir)
    if left_out := [number for number in found if number > processes]:
        names = ",".join(process_node_id(config.node_id, number) for number in left_out)
        raise StartupError(
            f"{config.data_dir} contains the data of {max(left_out)} processes; start with"
            f" --processes {max(left_out)}. To run fewer, first decommission the extra nodes with"
            f" `dynamo cluster change --leave {names}`, and after they have left, delete"
            f" {', '.join(str(found[number]) for number in left_out)}"
        )
