"""The command `dynamo`: its subcommands, options and help.

Commands import their modules when they run. A node should serve within two seconds and use little
memory, and it needs neither terminal tables nor an HTTP client.
"""

import errno
import gc
import os
import pkgutil
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import click

from dynamo.core.ids import PROCESSES_MAX
from dynamo.errors import DynamoError
from dynamo.terminal.options import (
    NODES_VARIABLE,
    connection_advice,
    is_error_about_env_url,
    with_connection_options,
)
from dynamo.terminal.streams import InputError, prepare_standard_streams
from dynamo.terminal.text import escape_terminal_output
from dynamo.version import VERSION

if TYPE_CHECKING:
    from rich.console import Console

DATA_DIR_DEFAULT = Path("dynamo-data")
"""The default data directory: visible in the working directory, so users can find and delete it."""

_OUTPUT_ERRORS = frozenset(
    {errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EPIPE, errno.EBADF}
)

_DECLARED_IN = {
    "bench": "dynamo.bench.command:bench",
    "bucket": "dynamo.commands.buckets:bucket",
    "bucket-type": "dynamo.commands.bucket_type:bucket_type",
    "buckets": "dynamo.commands.buckets:buckets",
    "chaos": "chaos.__main__:chaos",
    "cert": "dynamo.commands.cert:cert",
    "cluster": "dynamo.commands.cluster:cluster",
    "compact": "dynamo.commands.compact:compact",
    "config": "dynamo.commands.samples:config",
    "counter": "dynamo.commands.datatypes:counter",
    "delete": "dynamo.commands.key_commands:delete",
    "demo": "chaos.demo.cli:demo",
    "divergence": "dynamo.commands.divergence:divergence",
    "dump": "dynamo.commands.dump:dump",
    "export": "dynamo.commands.transfer.commands:export",
    "get": "dynamo.commands.key_commands:get",
    "gossip": "dynamo.commands.gossip:gossip",
    "grant": "dynamo.commands.users:grant",
    "hints": "dynamo.commands.hints:hints",
    "hll": "dynamo.commands.datatypes:hll",
    "import": "dynamo.commands.transfer.commands:import_",
    "keys": "dynamo.commands.buckets:keys",
    "locate": "dynamo.commands.key_commands:locate",
    "map": "dynamo.commands.datatypes:map_",
    "prepare": "dynamo.commands.prepare.command:prepare",
    "put": "dynamo.commands.key_commands:put",
    "region": "dynamo.commands.regions:region",
    "remove": "dynamo.commands.remove:remove",
    "restore": "dynamo.commands.restore:restore",
    "revoke": "dynamo.commands.users:revoke",
    "set": "dynamo.commands.datatypes:set_",
    "status": "dynamo.commands.status:status",
    "tombstones": "dynamo.commands.tombstones:tombstones",
    "touch": "dynamo.commands.key_commands:touch",
    "user": "dynamo.commands.users:user",
}
"""Lazily loaded commands, as "module:attribute". A module is imported when its command runs."""

_HELP_SECTIONS = {
    "Commands": "demo up put get delete status chaos",  # scripts look for click's usual heading
    "Watch the mechanisms": "locate hints gossip divergence tombstones",
    "Keys and buckets": "keys touch buckets bucket bucket-type",
    "Data types": "counter set map hll",
    "Run a cluster": "prepare config serve cluster remove region bench",
    "Users and certificates": "user grant revoke cert",
    "Back up and move data": "dump restore import export backup detach compact",
}
"""The section headings of `dynamo --help`, each with the names of its commands."""


class LazyCommandGroup(click.Group):
    """The top-level command group, which imports each subcommand only when it is needed.

    A `DynamoError` becomes a message on standard error and exit status 1.
    """

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted([*super().list_commands(ctx), *_DECLARED_IN])

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in _DECLARED_IN:
            with _gc_paused_for_imports():
                return cast(click.Command, pkgutil.resolve_name(_DECLARED_IN[cmd_name]))
        if cmd_name == "flush" and not ctx.resilient_parsing:
            ctx.fail("No such command 'flush'. To remove all keys, use `dynamo bucket flush`.")
        return super().get_command(ctx, cmd_name)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.list_commands(ctx)))
        limit = formatter.width - width - 6  # 6 columns are click's indent and gap
        for heading, names in _HELP_SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl(
                    [
                        (name.ljust(width), command.get_short_help_str(limit))
                        for name in names.split()
                        if (command := self.get_command(ctx, name))
                    ]
                )

    def invoke(self, ctx: click.Context) -> object:
        try:
            return super().invoke(ctx)
        except DynamoError as error:
            error_lines = [str(error), *getattr(error, "__notes__", ())]
            if is_error_about_env_url(ctx, error_lines[0]):
                error_lines.append(
                    f"The address is from {NODES_VARIABLE}; change that, or give --node."
                )
            else:
                error_lines += connection_advice(error_lines[0])
            raise click.ClickException(with_connection_options("\n".join(error_lines))) from error

    def main(self, *args: Any, **extra: Any) -> Any:  # noqa: ANN401  click's signature
        prepare_standard_streams()
        escape_terminal_output()
        try:
            with warnings.catch_warnings():
                # The client's warnings are part of a command's output, so PYTHONWARNINGS must
                # neither hide them nor turn them into exceptions.
                warnings.simplefilter("default", UserWarning)
                warnings.showwarning = _show_warning
                return super().main(*args, **extra)
        except InputError as error:
            click.echo(f"Error: cannot read standard input: {error.strerror}", err=True)
            raise SystemExit(1) from error
        except OSError as error:
            # Errors of named files are handled where those files are used. An error without a file
            # name comes from standard output.
            if error.errno not in _OUTPUT_ERRORS or error.filename is not None:
                raise
            _discard_output()
            click.echo(f"Error: cannot write the output: {error.strerror}", err=True)
            raise SystemExit(1) from error


@contextmanager
def _gc_paused_for_imports() -> Iterator[None]:
    """Pause garbage collection during imports, and exclude what was imported from later runs.

    Modules last as long as the process, so scanning them would be wasted time.
    """
    modules = len(sys.modules)
    gc.disable()
    try:
        yield
    finally:
        if len(sys.modules) > modules:
            gc.freeze()
        gc.enable()


def _show_warning(message: Warning | str, *where: object, **more: object) -> None:
    """Print a warning from the client or a node, without Python's file name and source line."""
    with suppress(OSError):
        click.echo(f"Warning: {message}", err=True)


def _discard_output() -> None:
    """Discard buffered output, or the interpreter would report another error when it exits."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, sys.stdout.fileno())
    os.close(nowhere)


def _examples(*lines: str) -> str:
    """Format example command lines for the end of a command's `--help`.

    The leading backspace character tells click not to rewrap the lines.
    """
    return "\b\n" + "\n  ".join(["Examples:" if len(lines) > 1 else "Example:", *lines])


@click.group(
    cls=LazyCommandGroup,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=_examples(
        "dynamo demo",
        "dynamo put fruit apple red",
        "dynamo get fruit apple",
        "curl http://127.0.0.1:8098/buckets/fruit/keys/apple",
    ),
)
@click.version_option(VERSION, prog_name="dynamo")
def main() -> None:
    """A leaderless, highly available key-value store based on Amazon's Dynamo, with a chaos lab.

    `dynamo demo` starts a cluster that you can split, and `dynamo up` a plain one. `dynamo prepare`
    writes the files for a cluster on several machines. Most other commands use a running cluster.
    """


# -- running nodes -------------------------------------------------------------------------------


@main.command(
    epilog=_examples(
        "dynamo up",
        "dynamo up --nodes 3 --base-port 18098 --data-dir scratch --fresh",
        "dynamo config cluster > cluster.toml; dynamo up --config cluster.toml",
        "dynamo up --regions eu,us --delay-ms 40",
    )
)
@click.option(
    "--nodes",
    type=click.IntRange(1, 100),
    help="Number of nodes; by default as many as the data directory has, 5 if it is new. More than"
    " it has are added to the cluster. A cluster that begins with fewer than 3 has as many replicas"
    " of each key as it has nodes then, unless the settings say otherwise.",
)
@click.option(
    "--base-port",
    type=click.IntRange(1, 65535),
    default=8098,
    show_default=True,
    help="The HTTP port of n1; the other nodes take the next ones. Each node serves its peers 1000"
    " ports higher, and Redis clients 2000.",
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    default=DATA_DIR_DEFAULT,
    show_default=True,
    help="Directory for the settings, logs and data of the nodes.",
)
@click.option(
    "--fresh", is_flag=True, help="Delete an earlier cluster in that directory, settings included."
)
@click.option(
    "--config",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Settings shared by all nodes, such as bucket types (TOML). They are stored in the data"
    " directory and stay in force until others are given.",
)
@click.option(
    "--secure",
    is_flag=True,
    help="Use TLS and require logins: makes certificates and the user admin. The cluster stays"
    " secure at later starts.",
)
@click.option(
    "--regions",
    metavar="NAMES",
    help="Start a cluster for each of these names, such as eu,us, and link them. Each has a"
    " directory of its name, ports 25 above those of the one before, and by default 3 nodes.",
)
@click.option(
    "--delay-ms",
    type=click.IntRange(0, 400),
    default=0,
    help="With --regions: the time that bytes take from one to another.",
)
def up(
    nodes: int | None,
    base_port: int,
    data_dir: Path,
    fresh: bool,
    config: Path | None,
    secure: bool,
    regions: str | None,
    delay_ms: int,
) -> None:
    """Start a cluster of node processes on this machine.

    The nodes listen on 127.0.0.1 unless the settings say otherwise. Ctrl-C or SIGTERM stops them
    all, with exit status 0, and the next start continues with their data. A node that dies is not
    restarted; the command that starts it again is shown.
    """
    import asyncio

    from dynamo.commands.up import run_up
    from dynamo.local.cluster import LocalCluster
    from dynamo.settings.toml_files import load_shared

    shared = None if config is None else load_shared(config)
    cluster = partial(LocalCluster, fresh=fresh, shared=shared, serves_redis=True, secure=secure)
    if regions is not None:
        from dynamo.commands.up_regions import up_regions

        raise SystemExit(
            up_regions(
                data_dir, regions, nodes, base_port, cluster, delay_ms, _console(fitted=True)
            )
        )
    if delay_ms:
        raise click.UsageError("--delay-ms needs --regions")
    one = cluster(data_dir, nodes=nodes, base_port=base_port)
    raise SystemExit(asyncio.run(run_up(one, _console(fitted=True))))


@main.command(
    epilog=_examples(
        "dynamo config > node.toml; dynamo serve --config node.toml",
        "dynamo serve --config /etc/dynamo/n1.toml",
        'dynamo serve --config node.toml --processes "$(nproc)"',
    )
)
@click.option(
    "--config",
    type=click.Path(path_type=Path),
    metavar="FILE",
    required=True,
    help="The node's settings (TOML).",
)
@click.option(
    "--stop-on-eof",
    is_flag=True,
    help="Also stop when standard input ends, so that the node ends with its parent process.",
)
@click.option(
    "--processes",
    type=click.IntRange(1, PROCESSES_MAX),
    help="Run so many nodes, best one for each core, and restart those that exit. The first is the"
    " node of the settings; the others are named ID-2, ID-3, ... and take the next ports.",
)
@click.option(
    "--process", type=click.IntRange(1), hidden=True, help="For the supervisor: which one this is."
)
def serve(config: Path, stop_on_eof: bool, processes: int | None, process: int | None) -> None:
    """Run one node, or one per core, until SIGTERM or Ctrl-C.

    Each prints one line on standard output when it is ready to serve. The log goes to standard
    error.
    """
    if process is not None and process > (processes or 0):
        raise click.UsageError("the option is called --processes")
    if processes is not None and process is None:
        from dynamo.local.supervisor import supervise

        supervise(config, processes, stop_on_eof=stop_on_eof)
        return
    with _gc_paused_for_imports():
        from dynamo.serve import serve as run_node
        from dynamo.serve import serve_supervised

    if process and processes:
        raise SystemExit(serve_supervised(config, process, processes))
    run_node(config, stop_on_eof=stop_on_eof)


@main.command(
    epilog=_examples(
        "dynamo backup /backups/monday",
        "dynamo backup /backups/n1-monday --data-dir /var/lib/dynamo/n1 --compact",
    )
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    default=DATA_DIR_DEFAULT,
    show_default=True,
    help="Directory to copy: that of `dynamo up`, or the `data_dir` of one node.",
)
@click.option("--compact", is_flag=True, help="Leave out unused space in the files; takes longer.")
@click.argument("directory", type=click.Path(path_type=Path))
def backup(data_dir: Path, compact: bool, directory: Path) -> None:
    """Copy the data of nodes on this machine, which may be running.

    DIRECTORY gets a snapshot of the data directory. To restore it, start a node or `dynamo up` on
    it. Do not copy with `cp` while a node runs: that copy would be damaged.
    """
    from dynamo.commands.backup import back_up

    back_up(data_dir, directory, _console(), compact=compact)


@main.command(
    epilog=_examples(
        "dynamo detach --data-dir copy",
        "dynamo detach --data-dir /srv/copy-of-n1",
    )
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    required=True,
    help="The copy: of the directory of `dynamo up`, or of one node's `data_dir`.",
)
def detach(data_dir: Path) -> None:
    """Make a copy of a cluster's data independent of the original.

    A node does not start on a copy of a data directory while the original cluster runs. Detach the
    copies of all nodes to run both clusters. Copies made by `dynamo backup` are detached already.
    """
    from dynamo.commands.detach import detach as run

    run(data_dir, _console())


def _console(*, stderr: bool = False, fitted: bool = False) -> "Console":
    from dynamo.terminal.console import plain_console

    return plain_console(stderr=stderr, fitted=fitted)
