"""`dynamo cert`: makes and renews the certificates of a cluster."""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path

import click

from dynamo.commands.prepare.texts import INSTALL
from dynamo.core.ids import PROCESSES_MAX, is_node_id, process_node_id
from dynamo.errors import ConfigError
from dynamo.tls.authority import (
    CA_KEY_FILE,
    CertificateAuthority,
    subject_alt_name_of,
    why_invalid_cluster_name,
)
from dynamo.tls.names import CA_FILE


@click.group()
def cert() -> None:
    """Create and renew TLS certificates."""


@cert.command(
    epilog="""\b
Examples:
  dynamo cert create certs --cluster shop n1=10.0.0.1,db.example n2=10.0.0.2,db.example
  dynamo cert create certs n3=10.0.0.3      # add a node
  dynamo cert create certs                  # renew all certificates"""
)
@click.option(
    "--cluster",
    metavar="NAME",
    help="Cluster name, as set in the [cluster] settings. Required on the first run.",
)
@click.option(
    "--processes",
    type=click.IntRange(1, PROCESSES_MAX),
    default=1,
    metavar="N",
    help="Also create certificates for the additional nodes of `dynamo serve --processes N`, in"
    " each node's subdirectory.",
)
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path))
@click.argument("nodes", nargs=-1, metavar="[NODE[=HOST,...]]...")
def create(cluster: str | None, processes: int, directory: Path, nodes: Sequence[str]) -> None:
    """Create or renew node certificates, creating a CA if needed.

    Creates a subdirectory of DIRECTORY for each NODE. Copy it to that node and point the certs_dir
    setting at it. Running nodes reload their certificates automatically.

    Each HOST is a host name or IP address that clients use to reach the node, including that of a
    load balancer. If you omit a node's hosts, its certificate keeps the existing ones.
    """
    wanted = dict(map(_node, nodes))
    if long := [node for node in wanted if not is_node_id(process_node_id(node, processes))]:
        raise click.BadParameter(f"{long[0]!r} is too long for --processes", param_hint="NODE")
    if not (wanted or (directory / CA_FILE).exists()):
        raise click.UsageError(f"{directory} has no certificates to renew: name the nodes")
    try:
        authority = CertificateAuthority(directory, cluster, datetime.now(UTC))
        issued = wanted or {node: [] for node in authority.nodes()}
        for node, hosts in issued.items():
            named = hosts or authority.hosts_of(node)
            until = authority.issue(node, named, processes)
            click.echo(
                f"{directory / node}: for {', '.join([*named, 'localhost'])}, until {until:%F}"
            )
        _warn(authority, wanted)
    except OSError as error:
        raise ConfigError(f"{error.filename or directory}: {error.strerror}") from error
    how = f"and run its {INSTALL}" if any(directory.glob(f"*/{INSTALL}")) else "as its certs_dir"
    click.echo(f"Copy each of these folders to its node, {how}.")
    if authority.is_new:
        click.echo(f"Give clients {directory / CA_FILE}.")
        click.echo(f"Keep {directory / CA_KEY_FILE} off the nodes: whoever has it can add a node.")
    elif authority.replaced_until:
        others = ", ".join(node for node in authority.nodes() if node not in issued)
        click.echo(
            f"The authority was renewed too. Give {f'{others} and ' if others else ''}all clients"
            f" the new {directory / CA_FILE}: theirs expires on {authority.replaced_until:%F}."
        )
        click.echo(
            "Linked regions take it up by themselves. One that runs 0.3.0 needs a new card, from"
            " `dynamo region card`."
        )


def _warn(authority: CertificateAuthority, issued: Iterable[str]) -> None:
    if flaw := why_invalid_cluster_name(authority.cluster):
        click.echo(f"Warning: {flaw}; show them another with [node] http_cert.", err=True)
    hosts = {node: set(authority.hosts_of(node)) for node in authority.nodes()}
    for node in issued:
        others = [named for other, named in hosts.items() if other != node]
        # Warn of hosts that all other certificates name, such as a load balancer. This needs at
        # least two other certificates: a host in only one may be that node's own address.
        if len(others) > 1 and (lacking := set.intersection(*others) - hosts[node]):
            click.echo(
                f"Warning: all other certificates are also for {', '.join(sorted(lacking))}. If"
                f" clients reach {node} by that, as through a load balancer, run this again with"
                f" {node}={','.join(sorted(hosts[node] | lacking))}",
                err=True,
            )


def _node(given: str) -> tuple[str, list[str]]:
    node, equals, listed = given.partition("=")
    if not is_node_id(node):
        raise click.BadParameter(f"{node!r} is not the name of a node", param_hint="NODE")
    hosts = listed.split(",") if equals else []
    for host in hosts:
        subject_alt_name_of(host)
    return node, hosts
