"""The command `dynamo`: its subcommands, options and help.

Commands import their modules when they run, because imports take most of a short command's time. A
node should also use little memory, and it needs neither terminal tables nor an HTTP client.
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
from click.shell_completion import CompletionItem

from dynamo.core.ids import PROCESSES_MAX
from dynamo.errors import DynamoError
from dynamo.system import IS_WINDOWS, explain_unix_requirement
from dynamo.terminal.repeated_options import RootGroup
from dynamo.terminal.streams import InputError, discard_output, prepare_standard_streams
from dynamo.terminal.suggestions import ClusterStartCommand, SuggestingGroup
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
    "disk": "dynamo.commands.disk:disk",
    "divergence": "dynamo.commands.divergence:divergence",
    "dump": "dynamo.features.dumps.commands.dump:dump",
    "export": "dynamo.features.dumps.commands.transfer.commands:export",
    "get": "dynamo.commands.key_commands:get",
    "gossip": "dynamo.commands.gossip:gossip",
    "grant": "dynamo.commands.users:grant",
    "hints": "dynamo.commands.hints:hints",
    "hll": "dynamo.commands.datatypes:hll",
    "import": "dynamo.features.dumps.commands.transfer.commands:import_",
    "keys": "dynamo.commands.buckets:keys",
    "locate": "dynamo.commands.key_commands:locate",
    "map": "dynamo.commands.datatypes:map_",
    "prepare": "dynamo.commands.prepare.command:prepare",
    "put": "dynamo.commands.key_commands:put",
    "region": "dynamo.features.regions.commands.regions:region",
    "remove": "dynamo.commands.remove:remove",
    "restore": "dynamo.features.dumps.commands.restore:restore",
    "revoke": "dynamo.commands.users:revoke",
    "set": "dynamo.commands.datatypes:set_",
    "status": "dynamo.commands.status:status",
    "tombstones": "dynamo.commands.tombstones:tombstones",
    "top": "dynamo.commands.top:top",
    "touch": "dynamo.commands.key_commands:touch",
    "user": "dynamo.commands.users:user",
    "watch": "dynamo.features.watches.commands.watch:watch",
}
"""Lazily loaded commands, as "module:attribute". A module is imported when its command runs."""

_UNIX_COMMANDS = {"backup", "chaos", "compact", "demo", "detach", "disk", "prepare", "serve", "up"}
"""Commands that run nodes or handle their files. Their modules cannot be imported on Windows."""

_HELP_SECTIONS = {
    "Commands": {  # scripts look for click's usual heading
        "demo": "Start a cluster with fault injection and a dashboard.",
        "up": "Start a local cluster, with one process per node.",
        "put": "Store a value under a key.",
        "get": "Print the value of a key.",
        "delete": "Delete a key.",
        "status": "Show node health, data safety and the impact on clients.",
        "chaos": "Inject faults into a test cluster and check its guarantees.",
    },
    "Diagnostics": {
        "top": "Show the busiest keys, buckets and clients.",
        "locate": "Show which nodes store a key.",
        "hints": "Show writes that are waiting for hinted handoff.",
        "gossip": "Show each node's view of its peers, and recent gossip.",
        "divergence": "Check whether the replicas of each partition are in sync.",
        "tombstones": "Show deleted and expired keys that await collection.",
    },
    "Keys and buckets": {
        "keys": "List or search the keys in a bucket.",
        "watch": "Print keys as they change.",
        "touch": "Change the TTL of a key.",
        "buckets": "List non-empty buckets.",
        "bucket": "Configure, count or flush a bucket.",
        "bucket-type": "Manage bucket types.",
    },
    "Data types": {
        "counter": "Read and update counters.",
        "set": "Read and update sets and grow-only sets (gset).",
        "map": "Read and update maps of registers, flags, counters and sets.",
        "hll": "Estimate distinct counts with HyperLogLog.",
    },
    "Cluster administration": {
        "prepare": "Generate deployment files with TLS and authentication.",
        "config": "Print a sample configuration or deployment file.",
        "serve": "Run a node in the foreground.",
        "cluster": "Add, replace, remove and upgrade nodes without downtime.",
        "remove": "Permanently remove a failed node from the cluster.",
        "region": "Manage active-active replication between clusters.",
        "bench": "Measure throughput, latency and CPU time per operation.",
    },
    "Users and certificates": {
        "user": "Manage users.",
        "grant": "Grant permissions globally, or on a bucket type or bucket.",
        "revoke": "Revoke permissions from a user.",
        "cert": "Create and renew TLS certificates.",
    },
    "Backup, migration and storage": {
        "dump": "Back up a running cluster to a single file.",
        "restore": "Restore a dump into a running cluster.",
        "import": "Import keys from a JSON Lines or CSV file, or from Redis.",
        "export": "Export a bucket as JSON Lines or CSV.",
        "backup": "Take a snapshot of a local data directory.",
        "detach": "Make a copied data directory independent of its cluster.",
        "disk": "Show what uses the space in a data directory.",
        "compact": "Reclaim unused disk space on a stopped node.",
    },
}
"""The sections of `dynamo --help`, each with its commands and the first sentence of their help.

The sentences are repeated here so that listing the commands imports none of them.
"""

_ADVICE: dict[tuple[str, ...], str] = {
    ("start", "run"): (
        "To start a local cluster, use `dynamo up`, or `dynamo demo` for fault injection."
        " To run a single node, use `dynamo serve`."
    ),
    ("stop", "down"): (
        "To stop a cluster or a node, press Ctrl-C in its terminal, or send it SIGTERM."
        " To crash one node of the demo, use `dynamo demo kill NODE`."
    ),
    ("ring",): (
        "To show ring ownership, use `dynamo cluster status`."
        " To find the nodes that store a key, use `dynamo locate BUCKET KEY`."
    ),
    ("health", "members", "nodes"): "To show the nodes and their health, use `dynamo status`.",
    ("partition", "split", "heal"): (
        "To partition the demo's network, use `dynamo demo split n1,n2 n3,n4,n5`."
        " To restore it, use `dynamo demo heal`."
    ),
    ("list", "ls"): "To list data, use `dynamo buckets` or `dynamo keys BUCKET`.",
    ("flush",): "To remove all keys, use `dynamo bucket flush`.",
}


class LazyCommandGroup(RootGroup, SuggestingGroup):
    """The top-level command group, which imports each subcommand only when it is needed.

    A `DynamoError` becomes a message on standard error and exit status 1.
    """

    advice = _ADVICE

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted([*super().list_commands(ctx), *_DECLARED_IN])

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if IS_WINDOWS and cmd_name in _UNIX_COMMANDS:
            return _make_unavailable_command(cmd_name)
        if cmd_name in _DECLARED_IN:
            from dynamo.terminal.system_certificates import system_certificates_postponed

            with _gc_paused_for_imports(), system_certificates_postponed():
                return cast(click.Command, pkgutil.resolve_name(_DECLARED_IN[cmd_name]))
        return super().get_command(ctx, cmd_name)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.list_commands(ctx)))
        for heading, summaries in _HELP_SECTIONS.items():
            rows = [
                (name.ljust(width), _make_listed_command(name).get_short_help_str(sys.maxsize))
                for name in summaries
            ]
            with formatter.section(heading):
                formatter.write_dl(rows)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        commands = [
            CompletionItem(name, help=_make_listed_command(name).get_short_help_str())
            for name in self.list_commands(ctx)
            if name.startswith(incomplete)
        ]
        options = click.Command.shell_complete(self, ctx, incomplete)
        return commands + options

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        with _errors_with_journal_priority():
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> object:
        with _errors_with_journal_priority():
            return self._invoke_with_advice(ctx)

    def _invoke_with_advice(self, ctx: click.Context) -> object:
        try:
            return super().invoke(ctx)
        except DynamoError as error:
            from dynamo.terminal.options import error_with_advice

            raise click.ClickException(error_with_advice(ctx, error)) from error

    def main(self, *args: Any, **extra: Any) -> Any:  # noqa: ANN401  click's signature
        prepare_standard_streams()
        escape_terminal_output()
        # On Windows, click would expand variables, `~` and wildcards even in quoted arguments.
        extra["windows_expand_args"] = False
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
            discard_output()
            click.echo(f"Error: cannot write the output: {error.strerror}", err=True)
            raise SystemExit(1) from error


@contextmanager
def _errors_with_journal_priority() -> Iterator[None]:
    """If standard error is systemd's journal, report an error there with its priority."""
    try:
        yield
    except (click.ClickException, ImportError) as error:
        import logging

        from dynamo.process.journal import is_journal, with_priority

        if not is_journal(os.environ):
            raise
        if isinstance(error, ImportError):
            text, status = f"the installation is incomplete: {error}; reinstall dynamo", 1
        else:
            text, status = error.format_message(), error.exit_code
        click.echo(with_priority(f"Error: {text}", logging.ERROR), err=True)
        raise SystemExit(status) from error


def _make_listed_command(name: str) -> click.Command:
    """A placeholder for a command in a list, which has only its name and summary."""
    if IS_WINDOWS and name in _UNIX_COMMANDS:
        return _make_unavailable_command(name)
    summary = next(section[name] for section in _HELP_SECTIONS.values() if name in section)
    return click.Command(name, help=summary)


def _make_unavailable_command(name: str) -> click.Command:
    """A command that accepts any arguments, and explains how to run the real one on Windows."""

    def fail() -> None:
        raise click.ClickException(explain_unix_requirement(f"`dynamo {name}`"))

    return click.Command(
        name,
        callback=fail,
        short_help="Not available on Windows; run it in WSL 2.",
        add_help_option=False,
        context_settings={"ignore_unknown_options": True, "allow_extra_args": True},
    )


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

    `dynamo demo` starts a local cluster into which you can inject network partitions and other
    faults. `dynamo up` starts an ordinary local cluster, and `dynamo prepare` generates the files
    for a deployment on several machines. Most other commands connect to a running cluster.
    """


# -- running nodes -------------------------------------------------------------------------------


@main.command(
    cls=ClusterStartCommand,
    epilog=_examples(
        "dynamo up",
        "dynamo up --nodes 3 --base-port 18098 --data-dir scratch --fresh",
        "dynamo config cluster > cluster.toml; dynamo up --config cluster.toml",
        "dynamo up --regions eu,us --delay-ms 40",
    ),
)
@click.option(
    "--nodes",
    type=click.IntRange(1, 100),
    metavar="N",
    help="Number of nodes. Defaults to the size of the existing cluster, or 5 for a new cluster. A"
    " larger number adds nodes to an existing cluster. A cluster created with fewer than 3"
    " nodes defaults to one replica for each of its initial nodes.",
)
@click.option(
    "--base-port",
    type=click.IntRange(1, 65535),
    default=8098,
    show_default=True,
    metavar="PORT",
    help="HTTP port of n1. The other nodes use consecutive ports. A node's RPC port is its HTTP"
    " port plus 1000, and its Redis port is its HTTP port plus 2000.",
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    default=DATA_DIR_DEFAULT,
    show_default=True,
    help="Directory for the nodes' settings, logs and data.",
)
@click.option(
    "--fresh",
    is_flag=True,
    help="Delete any existing cluster in the data directory, including its settings.",
)
@click.option(
    "--config",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="TOML file with settings for all nodes, such as bucket types. The settings are saved in"
    " the data directory and apply until you specify new ones.",
)
@click.option(
    "--secure",
    is_flag=True,
    help="Enable TLS and require authentication. Generates certificates and a user named admin."
    " The cluster remains secured on later starts.",
)
@click.option(
    "--regions",
    metavar="NAMES",
    help="Start and link one cluster per region, such as eu,us. Each region has its own"
    " subdirectory and 3 nodes by default. Its ports are 25 higher than those of the previous"
    " region.",
)
@click.option(
    "--delay-ms",
    type=click.IntRange(0, 400),
    default=0,
    metavar="MS",
    help="One-way network delay between regions, in milliseconds. Requires --regions.",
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
    """Start a local cluster, with one process per node.

    The nodes listen on 127.0.0.1 unless configured otherwise. Ctrl-C or SIGTERM stops all nodes,
    and the command exits with status 0. Data is kept for the next start. A node that crashes is not
    restarted automatically; the command prints instructions for restarting it.
    """
    import asyncio

    from dynamo.commands.up import run_up
    from dynamo.local.cluster import LocalCluster
    from dynamo.settings.toml_files import load_shared

    shared = None if config is None else load_shared(config)
    cluster = partial(LocalCluster, fresh=fresh, shared=shared, serves_redis=True, secure=secure)
    if regions is not None:
        up_regions = pkgutil.resolve_name("dynamo.features.regions.commands.up_regions:up_regions")

        raise SystemExit(
            up_regions(
                data_dir, regions, nodes, base_port, cluster, delay_ms, _console(fitted=True)
            )
        )
    if delay_ms:
        raise click.UsageError("--delay-ms requires --regions")
    local_cluster = cluster(data_dir, nodes=nodes, base_port=base_port)
    raise SystemExit(asyncio.run(run_up(local_cluster, _console(fitted=True))))


@main.command(
    epilog=_examples(
        "dynamo config > node.toml; dynamo serve --config node.toml",
        "dynamo serve --config /etc/dynamo/n1.toml",
        'dynamo serve --config node.toml --processes "$(nproc)"',
        "dynamo serve --config node.toml --check",
    ),
)
@click.option(
    "--config",
    type=click.Path(path_type=Path),
    metavar="FILE",
    required=True,
    help="The node's settings file (TOML).",
)
@click.option(
    "--stop-on-eof",
    is_flag=True,
    help="Also stop when standard input is closed, so that the node exits with its parent process.",
)
@click.option(
    "--processes",
    type=click.IntRange(1, PROCESSES_MAX),
    metavar="N",
    help="Run N nodes, ideally one per CPU core, and restart any that exit. The first uses the"
    " configured node ID and ports. The others are named ID-2, ID-3 and so on, and use"
    " consecutive ports.",
)
@click.option(
    "--check",
    is_flag=True,
    help="Report every problem with the settings, environment and files that would prevent the"
    " start, and exit with status 1 if there is one. Changes nothing, and works while the node is"
    " running. Use the account, environment and options of a real start.",
)
@click.option(
    "--process",
    type=click.IntRange(1),
    hidden=True,
    help="Index of this process. Set by the supervisor.",
)
def serve(
    config: Path, stop_on_eof: bool, processes: int | None, check: bool, process: int | None
) -> None:
    """Run a node in the foreground.

    The node runs until it receives SIGTERM or Ctrl-C. It prints one line to standard output when it
    is ready to accept requests, and logs to standard error. Use --processes to run one node per CPU
    core.
    """
    from dynamo.process.service import reporting_to_systemd

    if process is not None and process > (processes or 0):
        raise click.UsageError("--process is for internal use; did you mean --processes?")
    if check:
        from dynamo.local.startup_checks import check_startup

        settings, advice = check_startup(
            config, os.environ, processes=processes, may_be_running=True
        )
        for sentence in advice:
            _show_warning(sentence)
        click.echo(f"{settings.node.node_id} passes the startup checks of dynamo {VERSION}")
        return
    if processes is not None and process is None:
        from dynamo.local.supervisor import supervise

        with reporting_to_systemd(os.environ):
            supervise(config, processes, stop_on_eof=stop_on_eof)
        return
    with _gc_paused_for_imports():
        from dynamo.serve import serve as run_node
        from dynamo.serve import serve_supervised

    if process and processes:
        with reporting_to_systemd(os.environ, is_main_process=False):
            raise SystemExit(serve_supervised(config, process, processes))
    # A launcher, such as the chaos lab, may pass a `SwitchFactory` as the context's object.
    with reporting_to_systemd(os.environ):
        run_node(config, stop_on_eof=stop_on_eof, make_switches=click.get_current_context().obj)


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
    help="Directory to copy: a node's `data_dir`, or the data directory of `dynamo up`.",
)
@click.option(
    "--compact", is_flag=True, help="Omit unused space from the copied files. This takes longer."
)
@click.argument("directory", type=click.Path(path_type=Path))
def backup(data_dir: Path, compact: bool, directory: Path) -> None:
    """Take a snapshot of a local data directory.

    Writes the snapshot to DIRECTORY. The nodes can keep running. To restore the snapshot, use it as
    the data directory of a node or of `dynamo up`. Do not use `cp` on the data directory of a
    running node, because the copy would be corrupt.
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
    help="The copy of a node's `data_dir`, or of the data directory of `dynamo up`.",
)
def detach(data_dir: Path) -> None:
    """Make a copied data directory independent of its cluster.

    A node cannot start from a copy of a data directory while the original cluster is running. To
    run both clusters, detach the copy of every node. Snapshots taken with `dynamo backup` are
    already detached.
    """
    from dynamo.commands.detach import detach as run

    run(data_dir, _console())


def _console(*, stderr: bool = False, fitted: bool = False) -> "Console":
    from dynamo.terminal.console import plain_console

    return plain_console(stderr=stderr, fitted=fitted)
