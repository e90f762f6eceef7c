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
        raise click.UsageError(
            f"no certificates to renew in {directory}; specify the nodes to create them for"
        )
    try:
        authority = CertificateAuthority(directory, cluster, datetime.now(UTC))
        issued = wanted or {node: [] for node in authority.nodes()}
        for node, hosts in issued.items():
            named = hosts or authority.hosts_of(node)
            until = authority.issue(node, named, processes)
            click.echo(
                f"{directory / node}: valid for {', '.join([*named, 'localhost'])} until {until:%F}"
            )
        _warn(authority, wanted)
    except OSError as error:
        raise ConfigError(f"{error.filename or directory}: {error.strerror}") from error
    how = (
        f"and run its {INSTALL} there"
        if any(directory.glob(f"*/{INSTALL}"))
        else "and set certs_dir to its path"
    )
    click.echo(f"Copy each directory to its node, {how}.")
    if authority.is_new:
        click.echo(f"Distribute {directory / CA_FILE} to clients.")
        click.echo(
            f"Do not copy {directory / CA_KEY_FILE} to the nodes: anyone who has it can add a node."
        )
    elif authority.replaced_until:
        others = ", ".join(node for node in authority.nodes() if node not in issued)
        click.echo(
            f"The CA certificate was also renewed. Distribute the new {directory / CA_FILE} to"
            f" {f'{others} and ' if others else ''}all clients: the old one expires on"
            f" {authority.replaced_until:%F}."
        )
        click.echo(
            "Linked regions pick it up automatically, except that regions running 0.3.0 need a new"
            " card from `dynamo region card`."
        )


def _warn(authority: CertificateAuthority, issued: Iterable[str]) -> None:
    if flaw := why_invalid_cluster_name(authority.cluster):
        click.echo(
            f"Warning: {flaw}; set [node] http_cert to present a different certificate to clients.",
            err=True,
        )
    hosts = {node: set(authority.hosts_of(node)) for node in authority.nodes()}
    for node in issued:
        others = [named for other, named in hosts.items() if other != node]
        # Warn of hosts that all other certificates name, such as a load balancer. This needs at
        # least two other certificates: a host in only one may be that node's own address.
        if len(others) > 1 and (lacking := set.intersection(*others) - hosts[node]):
            click.echo(
                f"Warning: all other certificates also include {', '.join(sorted(lacking))}. If"
                f" clients connect to {node} that way, for example through a load balancer, rerun"
                f" this command with {node}={','.join(sorted(hosts[node] | lacking))}",
                err=True,
            )


def _node(given: str) -> tuple[str, list[str]]:
    node, equals, listed = given.partition("=")
    if not is_node_id(node):
        raise click.BadParameter(f"{node!r} is not a valid node ID", param_hint="NODE")
    hosts = listed.split(",") if equals else []
    for host in hosts:
        subject_alt_name_of(host)
    return node, hosts
