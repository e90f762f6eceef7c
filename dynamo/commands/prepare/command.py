"""`dynamo prepare`: its options, its prompt for the partition count, and the advice it prints."""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, TypeVar

import click

from dynamo.commands.prepare.advice import deployment_warnings
from dynamo.commands.prepare.directory import (
    WrittenFiles,
    create_cluster_directory,
    open_deployment,
    update_cluster_directory,
)
from dynamo.commands.prepare.site import (
    ALTERNATIVE_RPC_PORT,
    PORTS,
    PROCESSES_MAX,
    PrepareArguments,
    PreparedCluster,
    new_deployment,
    parse_host,
    parse_machine,
    update_deployment,
)
from dynamo.commands.prepare.steps import ChangeSteps, new_cluster_steps
from dynamo.commands.prepare.texts import (
    USERS,
)
from dynamo.core.cluster.ring import PARTITIONS_MAX
from dynamo.errors import ConfigError
from dynamo.settings.schema import PARTITIONS_MIN, ClusterConfig

_PORT_OF: Final = {
    "http_port": "HTTP clients",
    "redis_port": "Redis clients",
    "rpc_port": "other nodes",
    "link_port": "other regions",
}
_PARTITIONS_ADVICE: Final = (
    "The number of partitions cannot be changed later, and must be the same in linked regions."
    " Choose a power of two close to 50 per expected node: 256 for up to 10 nodes, or 1024 for 20."
)
_PARTITIONS_PER_NODE: Final = 50
_DERIVED_PARTITIONS_MAX: Final = 4096

_F = TypeVar("_F", bound=Callable[..., object])


def _parse_partitions(text: object) -> int:
    number = int(click.IntRange(PARTITIONS_MIN, PARTITIONS_MAX)(text) or 0)
    if number.bit_count() != 1:
        raise click.BadParameter(f"must be a power of two, got {number}.")
    return number


def _port_options(command: _F) -> _F:
    for port, default in reversed(PORTS.items()):
        shown = str(default)
        if port == "rpc_port":
            shown += f", or {ALTERNATIVE_RPC_PORT} for a new cluster with three or more processes"
        command = click.option(
            f"--{port.replace('_', '-')}",
            type=click.IntRange(1024, 65535),
            metavar="PORT",
            help=f"Port for connections from {_PORT_OF[port]}.  [default: {shown}]",
        )(command)
    return command


@click.command(
    epilog="""\b
Examples:
  dynamo prepare shop 10.0.0.1 10.0.0.2 10.0.0.3 --balancer 10.0.0.10 --processes 4
  dynamo prepare shop db1=rack1 db2=rack2 db3=rack3 --partitions 1024
  dynamo prepare shop 10.0.0.4       # add a machine
  dynamo prepare shop --processes 8  # use more cores
  dynamo prepare shop --without n2   # after n2 has left the cluster"""
)
@click.option(
    "--balancer",
    "balancers",
    multiple=True,
    metavar="HOST",
    help="Host name or address of a load balancer, to include in every certificate. Can be"
    " repeated.",
)
@click.option(
    "--partitions",
    type=_parse_partitions,
    metavar="NUMBER",
    help="Number of ring partitions. It cannot be changed later, and must be the same in linked"
    " regions. Choose a power of two close to 50 per expected node: 256 for up to 10 nodes, or 1024"
    " for 20. If omitted for a new cluster, the command prompts for it, or derives it from"
    " --processes.",
)
@click.option(
    "--processes",
    type=click.IntRange(1, PROCESSES_MAX),
    metavar="N",
    help="Run N nodes, ideally one per CPU core, on each HOST, or on all machines if none is"
    " listed. By default, an added machine runs as many as the previous one.",
)
@click.option(
    "--reduce",
    "may_reduce",
    is_flag=True,
    help="Allow a lower --processes. The dropped nodes must never have started, or must have left"
    " the cluster and had their data directories deleted.",
)
@click.option(
    "--route-by-key/--no-route-by-key",
    default=None,
    help="Make HAProxy terminate TLS and send each HTTP request to a primary of its key. Requires"
    " a load balancer. Later runs keep this choice.",
)
@click.option(
    "--without",
    multiple=True,
    metavar="NODE",
    help="Remove a machine (n2) or an additional node (n2-4) that has left the cluster from the"
    " node lists. With a new HOST, the printed steps replace the machine. Can be repeated.",
)
@_port_options
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path), metavar="NAME")
@click.argument("machines", nargs=-1, metavar="[HOST[=ZONE]]...")
def prepare(
    balancers: Sequence[str],
    processes: int | None,
    may_reduce: bool,
    route_by_key: bool | None,
    without: Sequence[str],
    directory: Path,
    machines: Sequence[str],
    **fixed: int | None,
) -> None:
    """Generate deployment files with TLS and authentication.

    Creates the directory NAME, which contains a subdirectory for each HOST, the initial
    credentials, and configuration for HAProxy, Prometheus and a nightly dump. The command does not
    connect to any machine. A ZONE is a failure domain, such as a rack.

    To add machines or cores, run the command again with the new HOST or a higher --processes. This
    updates the node lists and seeds, and leaves all other settings and all secrets unchanged. To
    renew the certificates, run `dynamo cert create NAME`.
    """
    if may_reduce and processes is None:
        raise click.UsageError("--reduce requires --processes")
    wish = PrepareArguments(
        machines=list(map(parse_machine, machines)),
        balancers=list(map(parse_host, balancers)),
        without=without,
        fixed={name: value for name, value in fixed.items() if value is not None},
        processes=processes,
        route_by_key=route_by_key,
        may_reduce=may_reduce,
    )
    try:
        with open_deployment(directory) as before:
            if before is None:
                site = _new_site(directory, wish)
                written = create_cluster_directory(directory, site)
            else:
                site = update_deployment(before, wish)
                written = update_cluster_directory(directory, before, site)
    except OSError as error:
        named = error.filename if error.filename and ".draft" not in str(error) else directory
        raise ConfigError(f"{named}: {error.strerror}") from error
    if before is None:
        lines = list(_new_cluster_lines(directory, site))
        steps = new_cluster_steps(directory, site, written)
    else:
        change = ChangeSteps(directory, before, site, written)
        lines = [*_change_lines(directory, before, site, written), *change.notes()]
        steps = change.commands()
    if steps:
        lines += ["", "Next steps (run as root):", *(f"  {step}" for step in steps)]
    click.echo(os.fsencode("\n".join(lines)))  # a path need not be UTF-8
    for warning in deployment_warnings(directory, before, site, written):
        click.echo(os.fsencode(f"Warning: {warning}"), err=True)


def _partitions_for(nodes: int) -> int:
    """A partition count that leaves room for the cluster to grow."""
    partitions = ClusterConfig().partitions
    while partitions < min(_PARTITIONS_PER_NODE * nodes, _DERIVED_PARTITIONS_MAX):
        partitions *= 2
    return partitions


def _new_site(directory: Path, wish: PrepareArguments) -> PreparedCluster:
    name = Path(os.path.abspath(directory)).name
    usual = ClusterConfig().partitions
    site = new_deployment(name, wish, usual)
    if "partitions" in wish.fixed:
        return site
    if wish.processes:
        return new_deployment(name, wish, _partitions_for(len(site.members)))
    if not (sys.stdin and sys.stdin.isatty()):
        raise click.UsageError(f"a new cluster requires --partitions. {_PARTITIONS_ADVICE}")
    shown = [f"Preparing new cluster {name}. The cluster and node names cannot be changed later."]
    shown += [*_node_lines(site, list(site.nodes)), _PARTITIONS_ADVICE]
    click.echo("\n".join(map(click.wrap_text, shown)), err=True)
    return new_deployment(
        name, wish, click.prompt("Partitions", usual, value_proc=_parse_partitions, err=True)
    )


def _node_lines(
    site: PreparedCluster, nodes: Sequence[str], directory: Path = Path()
) -> Iterator[str]:
    for node in nodes:
        machine = site.nodes[node]
        line = f"  {directory / node}: for {machine.host}{machine.zone and f' in {machine.zone}'}"
        if site.process_count(node) > 1:
            line += f", {site.process_count(node)} processes"
        yield line


def _ports_line(site: PreparedCluster) -> str:
    processes = max(map(site.process_count, site.nodes))
    uses = []
    for name, users in _PORT_OF.items():
        first = site.fixed[name]
        ports = f"{first}-{first + processes - 1}" if processes > 1 else str(first)
        uses.append(f"{ports} for {users}")
    return f"Ports: {', '.join(uses)}."


def _new_cluster_lines(directory: Path, site: PreparedCluster) -> Iterator[str]:
    yield f"Prepared cluster {site.name} with {site.fixed['partitions']} partitions."
    yield from _node_lines(site, list(site.nodes), directory)
    yield f"  {directory / 'logins'}: credentials for the users {', '.join(USERS)}"
    yield _ports_line(site)
    yield f"Applications need {directory / 'logins/app.login'} and {directory / 'ca.pem'}."
    yield f"For Redis clients in Sentinel mode, the master name is {site.name}."
    yield (
        f"Store {directory} securely, and not on the nodes: its ca.key and credentials give full"
        " access to the cluster."
    )


def _change_lines(
    directory: Path, before: PreparedCluster, site: PreparedCluster, written: WrittenFiles
) -> Iterator[str]:
    yield f"Nodes in cluster {site.name}: {', '.join(member.node_id for member in site.members)}."
    changed = [*written.reduced, *written.expanded, *written.nodes]
    yield from _node_lines(site, changed, directory)
    if site.processes and changed:
        yield _ports_line(site)
    if written.files:
        yield f"Updated in {directory}: {', '.join(written.files)}."
    for host in site.balancers[len(before.balancers) :]:
        yield f"Install {directory / 'haproxy'} on {host}."
    if written.reseeded:
        yield (
            f"Updated the seeds of {', '.join(written.reseeded)}. Running nodes do not need this"
            " change. Their other settings, the credentials and the CA are unchanged."
        )
    elif site != before or written.files or written.edited:
        yield "The other nodes' directories, the credentials and the CA are unchanged."
    else:
        yield "Nothing has changed."
