"""Options shared by all commands: finite numbers, quorums, nodes, credentials."""

import math
import os
import re
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypeVar, cast
from urllib.parse import urlsplit

import click
from click.core import ParameterSource

from dynamo.credentials import PASSWORD_VARIABLE, CredentialOptions
from dynamo.errors import DynamoError
from dynamo.local.discovery import node_urls, only_running_cluster, running_clusters
from dynamo.shell import shell_command
from dynamo.terminal.streams import is_output_closed

NODES_VARIABLE = "DYNAMO_NODES"
"""The environment variable with the default for `--node`."""


URL_DEFAULT = "http://127.0.0.1:8098"

STANDARD_OUTPUT = Path("-")

_START_CLUSTER_ADVICE = "To start a local cluster, run `dynamo demo` or `dynamo up`."

# Keys of `Context.meta`.
_ARGUMENTS_META_KEY = "dynamo.arguments"
_CREDENTIALS = "dynamo.credentials"
_LOCAL_URL = "dynamo.local_url"
_TYPED = "dynamo.typed"

_QUOTED_COMMAND = re.compile(
    r"`(dynamo (?:bucket|cluster|dump|gossip|hints|region|restore|status|user)\b"
    r"(?:(?!--config|--node)[^`])*)`(?! there| in )"
)
"""Matches a `dynamo` command in backticks in a message, if that command contacts a cluster.

It does not match one that names its node or settings file, or is followed by "there" or "in": those
are for another region or another user.
"""

_F = TypeVar("_F", bound=Callable[..., object])


class FiniteRange(click.FloatRange):
    """A number in a range. Unlike click's own range, refuses `nan` and `inf`."""

    def convert(
        self, value: str | float, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        number = float(super().convert(cast("float", value), param, ctx))
        if not math.isfinite(number):
            self.fail(f"{value!r} is not a finite number.", param, ctx)
        return number


class OutputPath(click.Path):
    """The click type of an output file.

    Any name for standard output, such as /dev/stdout, is converted to `STANDARD_OUTPUT`.
    """

    def __init__(self, *, dir_okay: bool = False) -> None:
        super().__init__(dir_okay=dir_okay, allow_dash=True, readable=False)

    def convert(
        self,
        value: str | os.PathLike[str],
        param: click.Parameter | None,
        ctx: click.Context | None,
    ) -> Path:
        path = Path(os.fsdecode(super().convert(value, param, ctx)))
        with suppress(OSError):
            if os.path.samestat(path.stat(), os.fstat(1)):
                path = STANDARD_OUTPUT
        if path == STANDARD_OUTPUT and is_output_closed():
            raise click.ClickException("cannot write the output: standard output is closed")
        return path


def validate_quorum(ctx: click.Context, param: click.Parameter, given: str | None) -> str | None:
    """Click callback for a number of replicas or a word such as `quorum`."""
    if given is None or (given.isascii() and given.isdecimal()):
        return given
    if given in ("one", "quorum", "all", "default"):
        return given
    raise click.BadParameter(
        f"{given!r} is not a valid quorum; expected a number, one, quorum, all or default."
    )


def parse_node_urls(given: Sequence[str]) -> list[str]:
    """The URLs in an option that may be repeated and may contain commas.

    A name such as `n3` means that node of the local cluster if there is one, and otherwise a host
    name. A number such as `8099` means that port on this machine.

    Raises:
        click.BadParameter: a URL is empty.
        ConfigError: a node is named while several local clusters run.
    """
    urls = [url.strip() for several in given for url in several.split(",")]
    if not urls or not all(urls):
        raise click.BadParameter("empty node URL (should look like http://127.0.0.1:8098)")
    local = _local_nodes({url for url in urls if url.isalnum()})
    return [local.get(url) or _complete_url(url) for url in urls]


def _complete_url(address: str) -> str:
    if port := re.fullmatch(r":?([0-9]+)", address):
        return f"http://127.0.0.1:{port[1]}"
    return address if "//" in address else f"http://{address}"


def _local_nodes(names: set[str]) -> dict[str, str]:
    """The URLs of the local cluster's nodes, if it has any of these names."""
    is_local = names and any(
        names & node_urls(directory).keys() for directory in running_clusters()
    )
    return node_urls(directory) if is_local and (directory := only_running_cluster()) else {}


def connection_advice(error: str) -> list[str]:
    """Lines of advice to print after an error message; empty if there is none.

    There is advice if `error` says that the default node, or a name such as `n3`, is unreachable.
    """
    if error.startswith(f"cannot connect to {URL_DEFAULT}:"):
        advice = ["If that node is down, connect to a different one with --node URL."]
        if len(clusters := running_clusters()) > 1:
            advice.append(
                f"Or change to the directory of a running cluster: {', '.join(map(str, clusters))}."
            )
        return advice if clusters else [*advice, _START_CLUSTER_ADVICE]
    if named := re.match(r"cannot connect to http://(n\d+):? ", error):
        if names := dict.fromkeys(
            name for directory in running_clusters() for name in node_urls(directory)
        ):
            return [f"{named[1]} is not a local node. The local nodes are {', '.join(names)}."]
        return [
            f"No local cluster is running in this directory, so {named[1]} was treated as a host"
            " name.",
            f"Change to the directory in which you started the cluster. {_START_CLUSTER_ADVICE}",
        ]
    return []


def _default_urls() -> list[str]:
    """The URLs to use if `--node` is not given: normally `URL_DEFAULT`.

    If its port is closed and exactly one local cluster runs, the URLs of that cluster's nodes.
    """
    if len(clusters := running_clusters()) == 1:
        default = urlsplit(URL_DEFAULT)
        try:
            socket.create_connection((default.hostname, default.port or 80), timeout=1).close()
        except ConnectionRefusedError:
            return list(node_urls(clusters[0]).values()) or [URL_DEFAULT]
        except OSError:
            pass  # the request itself will report this error
    return [URL_DEFAULT]


def _node_urls(ctx: click.Context, param: click.Parameter, given: Sequence[str]) -> list[str]:
    source = ctx.get_parameter_source("urls")
    if source is ParameterSource.COMMANDLINE:
        if _LOCAL_URL in ctx.meta:
            raise click.UsageError(
                "--node cannot be combined with --config, which already selects the node"
            )
        _remember_option(ctx, param, ",".join(given))
    if _LOCAL_URL in ctx.meta:
        return [ctx.meta[_LOCAL_URL]]
    if source is ParameterSource.DEFAULT:
        return _default_urls()
    if source is not ParameterSource.ENVIRONMENT:
        return parse_node_urls(given)
    try:
        urls = ctx.meta[NODES_VARIABLE] = parse_node_urls(given)
    except click.BadParameter as error:
        error.param_hint = NODES_VARIABLE
        raise
    return urls


def error_with_advice(ctx: click.Context, error: DynamoError) -> str:
    """The text of an error and its notes, with advice if it concerns the node's address."""
    lines = [str(error), *getattr(error, "__notes__", ())]
    # Users may have forgotten a URL that comes from the environment.
    if any(url in lines[0] for url in ctx.meta.get(NODES_VARIABLE, ())):
        lines.append(
            f"The address was set by {NODES_VARIABLE}; change the variable, or pass --node."
        )
    else:
        lines += connection_advice(lines[0])
    return with_connection_options("\n".join(lines))


def given_credential_options() -> CredentialOptions:
    """The login and CA options on the command line. Missing ones come from the environment."""
    ctx = click.get_current_context(silent=True)
    given: CredentialOptions = ctx.meta.get(_CREDENTIALS, {}) if ctx else {}
    return given


def typed_connection_options() -> list[str]:
    """The connection options that the user typed, such as `--node`, for a suggested command.

    They never include a password.
    """
    ctx = click.get_current_context(silent=True)
    words: list[str] = ctx.meta.get(_TYPED, []) if ctx else []
    return words


def suggested_command_line(*arguments: str) -> str:
    """A `dynamo` command line for the user to paste, with the current connection options."""
    return shell_command("dynamo", *arguments, *typed_connection_options())


class RepeatableCommand(click.Command):
    """A command that keeps its arguments for `current_command_with_option`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[_ARGUMENTS_META_KEY] = list(args)
        return super().parse_args(ctx, args)


def current_command_with_option(*options: str) -> str:
    """The command line of the running `RepeatableCommand` with `options` added, for a shell."""
    ctx = click.get_current_context()
    return shell_command("dynamo", str(ctx.command.name), *options, *ctx.meta[_ARGUMENTS_META_KEY])


def with_connection_options(advice: str) -> str:
    """Add the current connection options to each `dynamo` command that `advice` quotes.

    The advice may also come from a node. See `typed_connection_options`.
    """
    options = shell_command(*typed_connection_options())
    return (
        _QUOTED_COMMAND.sub(lambda found: f"`{found[1]} {options}`", advice) if options else advice
    )


def _remember_option(ctx: click.Context, param: click.Parameter, text: object) -> None:
    ctx.meta.setdefault(_TYPED, []).extend([param.opts[0], str(text)])


def _store_credential(ctx: click.Context, param: click.Parameter, given: str | Path | None) -> None:
    if given is None:
        return
    kept = ctx.meta.setdefault(_CREDENTIALS, {})
    _remember_option(ctx, param, given)
    if param.name != "ca_file" and kept.keys() & {"user", "login_file"}:
        raise click.UsageError("specify only one of --user, --login-file and --config")
    if param.name == "config":
        from dynamo.local.admin_login import local_admin_of

        ctx.meta[_LOCAL_URL], kept["login_file"] = local_admin_of(Path(given))
        return
    kept[param.name] = given
    if param.name == "user" and _may_ask_for_password(str(given)):
        kept["password"] = click.prompt("Password", hide_input=True, err=True)


def _may_ask_for_password(user: str) -> bool:
    is_needed = user and ":" not in user and not os.environ.get(PASSWORD_VARIABLE)
    return bool(is_needed and sys.stdin and sys.stdin.isatty())


_CREDENTIAL_HELP = {
    "--user": "Authenticate as this user. Prompts for the password unless DYNAMO_PASSWORD is set."
    "  [env var: DYNAMO_USER]",
    "--login-file": "Read credentials (user:password) from this file."
    "  [env var: DYNAMO_LOGIN_FILE]",
    "--ca-file": "CA certificate for verifying HTTPS connections.  [env var: DYNAMO_CA_FILE]",
    "--config": "Connect to the local node that uses this settings file, and authenticate as its"
    " local-admin user.",
}


def with_node_options(command: _F, *, several: str = "are tried in order") -> _F:
    """Add `--node` and the login options.

    The command gets `urls`, and calls `given_credential_options`.
    """
    for flag, text in reversed(_CREDENTIAL_HELP.items()):
        is_name = flag == "--user"
        command = click.option(
            flag,
            type=str if is_name else click.Path(path_type=Path, readable=False),
            metavar="NAME" if is_name else "FILE",
            callback=_store_credential,
            expose_value=False,
            is_eager=True,  # before --node, which --config replaces
            help=text,
        )(command)
    return click.option(
        "--node",
        "urls",
        multiple=True,
        metavar="URL",
        envvar=NODES_VARIABLE,
        default=(URL_DEFAULT,),
        callback=_node_urls,
        help="Node to connect to: a URL, HOST:PORT, a local port, or the name of a node in the"
        f" local cluster, such as n3. Multiple comma-separated nodes {several}."
        f"  [env var: {NODES_VARIABLE}; default: {URL_DEFAULT},"
        " falling back to the local cluster]",
    )(command)
