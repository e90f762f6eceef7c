"""The description of a prepared cluster, and how later runs of `prepare` may change it. No IO."""

import ipaddress
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dynamo.core.ids import Address, is_node_id, process_node_id
from dynamo.errors import ConfigError

MACHINES_MIN: Final = 3
"""The fewest machines in a new cluster: one for each replica of a key."""

PROCESSES_MAX: Final = 256

PORTS: Final = {"http_port": 8098, "redis_port": 6379, "rpc_port": 9098, "link_port": 9198}

EXPORTER_PORT: Final = 9100
"""The default port of Prometheus's node exporter, which many machines run."""

ALTERNATIVE_RPC_PORT: Final = 19098
"""The first peer port of a new deployment whose default range would include `EXPORTER_PORT`."""

_LABEL: Final = r"[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?"
_HOST_NAME: Final = re.compile(rf"(?=.{{1,253}}\Z)({_LABEL}\.)*(?!\d+\Z){_LABEL}")


class SiteMachine(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Where one or more nodes run. `zone` is empty in a cluster without zones."""

    host: str
    zone: str = ""


class SiteNode(NamedTuple):
    """One node of a machine. `number` counts from 1."""

    node_id: str
    host: str
    number: int

    def address(self, first_port: int) -> Address:
        """The address of this process, given the port of the machine's first process."""
        return Address(self.host, first_port + self.number - 1)


class PreparedCluster(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The accumulated arguments of all runs of `dynamo prepare`.

    Attributes:
        name: of the cluster.
        fixed: `partitions` and the ports, which only the first run chooses.
        nodes: the machines, oldest first. A machine is named after its first node.
        named: how many node ids were ever assigned. A removed node's id cannot be reused.
        balancers: the hosts of the load balancers.
        digests: by path, the SHA-256 of each shared file as it was last generated.
        processes: by machine, its process count, if that was ever set.
        retired: the additional nodes, such as n1-2, that have left the cluster.
        route_by_key: whether HAProxy terminates TLS and routes HTTP requests by key.
    """

    name: str
    fixed: dict[str, Annotated[int, msgspec.Meta(ge=1)]]
    nodes: dict[str, SiteMachine] = {}
    named: Annotated[int, msgspec.Meta(le=100_000)] = 0
    balancers: tuple[str, ...] = ()
    digests: dict[str, str] = {}
    processes: dict[str, Annotated[int, msgspec.Meta(ge=1, le=PROCESSES_MAX)]] = {}
    retired: tuple[str, ...] = ()
    route_by_key: bool = False

    def process_count(self, machine: str) -> int:
        """The number of processes that a machine starts."""
        return self.processes.get(machine, 1)

    @property
    def members(self) -> list[SiteNode]:
        """All nodes. The machines alternate, so a retry on the next node avoids a dead machine."""
        processes = [
            SiteNode(process_node_id(name, number), machine.host, number)
            for name, machine in self.nodes.items()
            for number in range(1, self.process_count(name) + 1)
        ]
        processes.sort(key=lambda process: process.number)
        return [process for process in processes if process.node_id not in self.retired]

    @property
    def assigned_node_ids(self) -> set[str]:
        """The ids of all nodes, also of those that have left."""
        return {f"n{number + 1}" for number in range(self.named)}


class PrepareArguments(NamedTuple):
    """The arguments of one run.

    `fixed` has the partition count and the ports that the user gave. They cannot change after the
    first run. `processes` applies to `machines`, or to every machine if none is listed. It can be
    lower than before only with `may_reduce`.
    """

    machines: Sequence[SiteMachine] = ()
    balancers: Sequence[str] = ()
    without: Sequence[str] = ()
    fixed: Mapping[str, int] = {}
    processes: int | None = None
    route_by_key: bool | None = None
    may_reduce: bool = False


def parse_host(text: str) -> str:
    """A host in canonical form, safe to put into any generated file. Raises `ConfigError`."""
    with suppress(ValueError):
        # An IPv6 address in brackets, as in URLs and scp.
        in_brackets = re.fullmatch(r"\[(.*:.*)\]", text)
        address = ipaddress.ip_address(in_brackets[1] if in_brackets else text)
        if not (address.is_unspecified or address.is_multicast or "%" in text):
            return str(address)
    if not _HOST_NAME.fullmatch(name := text.lower().removesuffix(".")):
        raise ConfigError(
            f"{text!r:.80} is not a valid IP address or host name for a machine; omit the scheme,"
            " user and port, and separate machines with spaces"
        )
    return name


def parse_machine(text: str) -> SiteMachine:
    """Parse `HOST` or `HOST=ZONE`. Raises `ConfigError`."""
    host, equals, zone = text.partition("=")
    if equals and not re.fullmatch(r"[\w-]{1,64}", zone, re.ASCII):
        raise ConfigError(
            f"expected HOST=ZONE, such as 10.0.0.1=rack1, got {text!r:.80}; a zone may contain"
            " only letters, digits, _ and -, and nodes are named n1, n2, ... automatically"
        )
    return SiteMachine(parse_host(host), zone)


def validate_deployment(site: PreparedCluster) -> PreparedCluster:
    """Validate a deployment from a file that a user may have edited. Raises `ConfigError`."""
    if not site.nodes or site.fixed.keys() != {"partitions", *PORTS}:
        raise ConfigError("nodes, ports or partitions are missing")
    if (highest := max(site.fixed[port] for port in PORTS)) > 65535:
        raise ConfigError(f"{highest} is not a valid port")
    if not site.nodes.keys() <= site.assigned_node_ids:
        raise ConfigError(f"it lists nodes outside the {site.named} assigned node IDs")
    if not site.processes.keys() <= site.nodes.keys():
        raise ConfigError("it has a process count for an unknown machine")
    if site.nodes.keys() & site.retired:
        raise ConfigError("it lists a machine's first node as retired")
    if site.route_by_key and not site.balancers:
        raise ConfigError("it enables routing by key without a load balancer")
    if not is_node_id(site.name):
        raise ConfigError(f"{site.name!r:.80} is not a valid cluster name")
    nodes = {
        node: parse_machine(f"{machine.host}={machine.zone}")
        if machine.zone
        else SiteMachine(parse_host(machine.host))
        for node, machine in site.nodes.items()
    }
    return replace(site, nodes=nodes, balancers=tuple(map(parse_host, site.balancers)))


def new_deployment(name: str, wish: PrepareArguments, partitions: int) -> PreparedCluster:
    """A new deployment. `partitions` applies unless `wish` sets it. Raises `ConfigError`."""
    if not is_node_id(name) or re.fullmatch(r"[\d.]+", name):
        raise ConfigError(
            f"{name!r:.80} is not a valid cluster name. The first argument must be a name of 1 to"
            " 64 characters from a-z 0-9 . _ -, for example: dynamo prepare shop 10.0.0.1 10.0.0.2"
            " 10.0.0.3"
        )
    if len(wish.machines) < MACHINES_MIN:
        raise ConfigError(
            f"no prepared cluster {name} was found here, and a new cluster requires at least"
            f" {MACHINES_MIN} machines. To add a node, specify the directory that the first run"
            " created"
        )
    fixed = {"partitions": partitions, **_default_ports(wish), **wish.fixed}
    if len({fixed[port] for port in PORTS}) < len(PORTS):
        raise ConfigError(f"the ports must differ: {_options_text({p: fixed[p] for p in PORTS})}")
    return update_deployment(PreparedCluster(name=name, fixed=fixed), wish)


def _default_ports(wish: PrepareArguments) -> dict[str, int]:
    processes = wish.processes or 1
    chosen = [port for name, port in wish.fixed.items() if name in PORTS]
    is_alternative_free = all(abs(port - ALTERNATIVE_RPC_PORT) >= processes for port in chosen)
    if PORTS["rpc_port"] + processes > EXPORTER_PORT and is_alternative_free:
        return PORTS | {"rpc_port": ALTERNATIVE_RPC_PORT}
    return PORTS


def update_deployment(site: PreparedCluster, wish: PrepareArguments) -> PreparedCluster:
    """Apply one run's arguments to a deployment. Existing machines may be repeated or omitted.

    Raises:
        ConfigError: the arguments contradict the deployment or each other.
    """
    if kept := {
        key: site.fixed[key] for key, value in wish.fixed.items() if value != site.fixed[key]
    }:
        raise ConfigError(
            f"{site.name} was prepared with {_options_text(kept)}, which cannot be changed"
        )
    retired = _retired_processes(site, wish.without)
    nodes = {node: machine for node, machine in site.nodes.items() if node not in wish.without}
    if site.nodes and not nodes:
        raise ConfigError("cannot remove every node from the cluster")
    hosts = [machine.host for machine in wish.machines]
    if twice := [host for host in hosts if hosts.count(host) > 1]:
        raise ConfigError(f"{twice[0]} is listed twice; each node requires its own machine")

    known = {machine.host: node for node, machine in site.nodes.items()}
    named = site.named
    for machine in wish.machines:
        node = known.get(machine.host)
        if node is None:
            named += 1
            nodes[f"n{named}"] = machine
        elif node in wish.without:
            raise ConfigError(
                f"cannot both add and remove {machine.host} ({node}); omit either the address or"
                " --without"
            )
        elif machine.zone not in ("", nodes[node].zone):
            where = f"in zone {nodes[node].zone}" if nodes[node].zone else "without a zone"
            raise ConfigError(
                f"{machine.host} was prepared as node {node} {where}; to"
                f" change the zone, run `dynamo cluster change --zone {node}={machine.zone}`"
            )
    if len({bool(machine.zone) for machine in nodes.values()}) > 1:
        raise ConfigError(
            "specify a zone for all machines or for none, for example 10.0.0.4=rack1. If zones"
            " were added to the cluster later, omit the zone here and set it in the new node's"
            " node.toml"
        )
    balancers = tuple(dict.fromkeys([*site.balancers, *wish.balancers]))
    if both := [machine.host for machine in nodes.values() if machine.host in balancers]:
        raise ConfigError(
            f"{both[0]} cannot be both a node and a load balancer, because they use the same ports"
        )
    route_by_key = site.route_by_key if wish.route_by_key is None else wish.route_by_key
    if route_by_key and not balancers:
        raise ConfigError("--route-by-key requires a load balancer; add --balancer HOST")
    processes = _process_counts(site, nodes, wish)
    _require_port_ranges(site, max(processes.values(), default=1))
    return replace(
        site,
        nodes=nodes,
        named=named,
        balancers=balancers,
        processes=processes,
        retired=retired,
        route_by_key=route_by_key,
    )


def _retired_processes(site: PreparedCluster, without: Sequence[str]) -> tuple[str, ...]:
    members = [process.node_id for process in site.members]
    retired = list(site.retired)
    for node in without:
        if node in site.assigned_node_ids or node in retired:
            continue
        if node not in members:
            raise ConfigError(f"unknown node {node!r:.80}; the nodes are {', '.join(members)}")
        retired.append(node)
    return tuple(retired)


def _process_counts(
    before: PreparedCluster, machines: Mapping[str, SiteMachine], wish: PrepareArguments
) -> dict[str, int]:
    """The counts after this run. By default, a new machine has that of the newest existing one."""
    listed_hosts = {machine.host for machine in wish.machines}
    newest = next(reversed(before.nodes), "")
    counts = {}
    for name, machine in machines.items():
        count = before.processes.get(name if name in before.nodes else newest)
        if wish.processes and (machine.host in listed_hosts or not listed_hosts):
            if wish.processes < before.process_count(name) and not wish.may_reduce:
                last = process_node_id(name, before.process_count(name))
                raise ConfigError(
                    f"{machine.host} has {count} processes, and --processes {wish.processes} would"
                    " abandon the data of the others. To run fewer, retire them with `dynamo"
                    f" cluster change --leave {last}`, then use --without {last} instead. If they"
                    " have never started, add --reduce"
                )
            count = wish.processes
        if count is not None:
            counts[name] = count
    return counts


def _require_port_ranges(site: PreparedCluster, processes: int) -> None:
    ports = {name: site.fixed[name] for name in PORTS}
    starts = sorted({*ports.values(), 65536})
    available = min(following - start for start, following in pairwise(starts))
    if processes > available:
        raise ConfigError(
            f"{processes} processes require {processes} consecutive ports of each kind, but"
            f" {_options_text(ports)} leave room for {available}. Use fewer processes, or choose"
            " other ports for a new cluster"
        )


def _options_text(values: Mapping[str, int]) -> str:
    return " ".join(f"--{name.replace('_', '-')} {value}" for name, value in values.items())
