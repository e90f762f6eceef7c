"""`dynamo cert`: makes and renews the certificates of a cluster."""

from collections.abc import Collection, Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import click

from dynamo.commands.key_options import help_examples
from dynamo.commands.prepare.directory import (
    dropped_nodes,
    renew_balancer_certificate,
)
from dynamo.commands.prepare.texts import INSTALL
from dynamo.core.ids import PROCESSES_MAX, is_node_id, process_node_id
from dynamo.errors import ConfigError
from dynamo.tls.authority import (
    CertificateAuthority,
    subject_alt_name_of,
    why_invalid_cluster_name,
)
from dynamo.tls.names import CA_FILE, CA_KEY_FILE, NODE_FILE

_ROTATION_STEPS: Final = {
    "start": (
        CertificateAuthority.start_rotation,
        "Give {ca} to all clients, and a new card to linked regions.\n"
        "Python clients reload the file; restart all other clients.\n"
        "The file contains two certificates. Java's keytool imports only the first certificate of"
        " a file, so import each one separately.\n"
        "Then run the `switch` step.",
    ),
    "switch": (CertificateAuthority.switch_to_new_ca, "Then run the `finish` step."),
    "finish": (
        CertificateAuthority.finish_rotation,
        "Give {ca} to all clients, and a new card to linked regions, to complete the rotation.\n"
        "Running clients may trust the old CA until you restart them.",
    ),
}


@click.group(
    epilog=help_examples("dynamo cert create certs --cluster shop n1=10.0.0.1 n2=10.0.0.2")
)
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
        has_authority = any((directory / name).exists() for name in (CA_FILE, CA_KEY_FILE))
        for path in (directory / node / name for node in wanted for name in (NODE_FILE, CA_FILE)):
            if not has_authority and path.exists():
                raise ConfigError(
                    f"{path} already exists, but {directory} has no CA, and a new one would replace"
                    f" it; specify the directory with {CA_KEY_FILE}, or a new directory"
                )
        authority = CertificateAuthority(directory, cluster, datetime.now(UTC))
        dropped = dropped_nodes(directory)
        current = [node for node in authority.nodes() if node not in dropped]
        for node in sorted(dropped & wanted.keys()):
            click.echo(
                f"Warning: {node} was dropped by `dynamo prepare --without`, and a removed node"
                " cannot rejoin. To add a machine, use `dynamo prepare`.",
                err=True,
            )
        issued = wanted or {node: [] for node in current}
        for node, hosts in issued.items():
            named = hosts or authority.hosts_of(node)
            until = authority.issue(node, named, processes)
            click.echo(
                f"{directory / node}: valid for {', '.join([*named, 'localhost'])} until {until:%F}"
            )
        if issued.keys() >= set(current):
            _renew_balancer(directory, authority)
        _warn(authority, wanted, current)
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
        others = ", ".join(node for node in current if node not in issued)
        click.echo(
            f"The CA certificate was also renewed. Distribute the new {directory / CA_FILE} to"
            f" {f'{others} and ' if others else ''}all clients: the old one expires on"
            f" {authority.replaced_until:%F}."
        )
        click.echo("Linked regions pick it up automatically.")


@cert.command(
    epilog="""\b
Examples:
  dynamo cert rotate certs start   # trust a new CA as well as the old one
  dynamo cert rotate certs switch  # use certificates from the new CA
  dynamo cert rotate certs finish  # stop trusting the old CA"""
)
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path))
@click.argument("step", type=click.Choice(list(_ROTATION_STEPS)), metavar="STEP")
def rotate(directory: Path, step: str) -> None:
    """Replace the CA without downtime.

    STEP is start, switch or finish, in that order. Each step rewrites the nodes' subdirectories of
    DIRECTORY. Install them on all nodes before you run the next step.
    """
    advance, advice = _ROTATION_STEPS[step]
    try:
        if not (directory / CA_FILE).exists():
            raise ConfigError(f"{directory} has no CA; specify the directory with {CA_KEY_FILE}")
        authority = CertificateAuthority(directory, None, datetime.now(UTC))
        dropped = dropped_nodes(directory)
        hosts = {
            node: authority.hosts_of(node) for node in authority.nodes() if node not in dropped
        }
        if step == "finish" and not authority.is_rotating:
            click.echo("Warning: no CA rotation is in progress, so the CA is unchanged.", err=True)
        advance(authority)
        for node, named in hosts.items():
            authority.issue(node, named)
            click.echo(f"{directory / node}: updated")
        _renew_balancer(directory, authority)
    except OSError as error:
        raise ConfigError(f"{error.filename or directory}: {error.strerror}") from error
    click.echo(
        'Install each directory on its node, and wait for "certificates reloaded" in its log.'
    )
    click.echo(advice.format(ca=directory / CA_FILE))


def _renew_balancer(directory: Path, authority: CertificateAuthority) -> None:
    if folder := renew_balancer_certificate(directory, authority):
        click.echo(f"{folder}: updated; run its {INSTALL} on each load balancer")


def _warn(authority: CertificateAuthority, issued: Collection[str], current: Iterable[str]) -> None:
    if flaw := why_invalid_cluster_name(authority.cluster):
        click.echo(
            f"Warning: {flaw}; set [node] http_cert to present a different certificate to clients.",
            err=True,
        )
    hosts = {node: set(authority.hosts_of(node)) for node in (*current, *issued)}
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
