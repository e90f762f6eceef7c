"""The commands `dynamo chaos exec`, `search` and `new`, which do not load the experiments."""

import asyncio
import random
import shlex
import shutil
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import click

from chaos.clusters.real.cluster import why_impossible_on_real_nodes
from chaos.clusters.real.startup import NODES_MAX
from chaos.errors import LabError, SettingError
from chaos.experiments.file_format import TEMPLATE
from chaos.experiments.file_reader import built_in_files
from chaos.faults.fault import Fault
from chaos.testing.exec_command import CommandRun, draw_schedule
from chaos.testing.runs.cases import parse_replay
from chaos.testing.runs.forks import read_real_clock_s
from chaos.testing.runs.ports import BASE_PORTS
from chaos.testing.search import settings
from chaos.testing.search.report import format_progress
from chaos.testing.search.search import SearchCoverage
from chaos.testing.search_command import CommandTest, search_commands
from dynamo.core.support.typos import probably_meant_name
from dynamo.errors import DynamoError
from dynamo.local.cluster_directory import NODES_DEFAULT
from dynamo.terminal.repeated_options import RootGroup

SEED_MAX: Final = 10**6

# The same exit codes as `env` and `docker run` use, which the user's command is unlikely to return.
_CANNOT_WORK = 125
_CANNOT_START = 126
_NOT_FOUND = 127

_SEARCH_DEFAULTS: Final = settings.SearchSettings()
_PROGRESS_INTERVAL_S: Final = 5.0
"""How often a search prints its progress when stderr is not a terminal."""


@click.group(cls=RootGroup, context_settings={"help_option_names": ["-h", "--help"]})
def standalone_commands() -> None:
    """Holds the commands, so that they can run without `cli.py`."""


@standalone_commands.command()
@click.argument("file", type=click.Path(path_type=Path), default="experiment.toml")
@click.option("--from", "name", metavar="NAME", help="Copy this built-in experiment, such as cap.")
def new(file: Path, name: str | None) -> None:
    """Create an experiment file to edit."""
    text = TEMPLATE if name is None else _read_built_in(name)
    file = file if file.suffix else Path(f"{file}.toml")
    try:
        with file.open("x", encoding="utf-8") as opened:
            opened.write(text)
    except OSError as error:
        raise click.UsageError(
            f"cannot create {file}: {error.strerror}; choose another path"
        ) from error
    click.echo(f"Edit {file}, then run: dynamo chaos run {shlex.quote(str(file))}")


def _read_built_in(name: str) -> str:
    files = built_in_files()
    if name.lower() not in files:
        meant = probably_meant_name(name[:40], files)
        hint = f"did you mean {meant!r}?" if meant else "give an experiment's name, not its ID."
        raise click.BadParameter(
            f"no built-in file is named {name!r}; {hint} Only these experiments have a file:"
            f" {', '.join(sorted(files))}",
            param_hint="--from",
        )
    return files[name.lower()].read_text(encoding="utf-8")


@standalone_commands.command("exec", context_settings={"allow_interspersed_args": False})
@click.option(
    "--seed", type=click.IntRange(0, SEED_MAX), help="Random seed for the faults and their timing."
)
@click.option(
    "--fault",
    "words",
    multiple=True,
    metavar="WORDS",
    help="Inject this fault, such as 'split n1,n2', instead of random ones."
    " Repeat the option to cycle through several faults.",
)
@click.option(
    "--nodes",
    type=click.IntRange(2, NODES_MAX),
    default=NODES_DEFAULT,
    show_default=True,
    help="Number of nodes.",
)
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def exec_(seed: int | None, words: tuple[str, ...], nodes: int, command: tuple[str, ...]) -> None:
    """Run COMMAND against a real cluster while injecting faults.

    The environment variables DYNAMO_NODES and DYNAMO_REDIS_URLS contain the nodes' comma-separated
    addresses. A request to DYNAMO_RECOVER_URL ends all faults, and returns once the replicas have
    converged.

    Exits with the status of COMMAND, or with 125 if the cluster fails.
    """
    names = [f"n{number}" for number in range(1, nodes + 1)]
    try:
        faults = [Fault.parse(word).resolve_nodes(names) for word in words]
    except SettingError as error:
        hint = (
            "" if all(" " in word for word in words) else "; quote the whole fault as one argument"
        )
        raise click.BadParameter(f"{error}{hint}", param_hint="--fault") from None
    for reason in filter(
        None, (why_impossible_on_real_nodes(fault, tracks_syncs=False) for fault in faults)
    ):
        raise click.BadParameter(reason, param_hint="--fault")
    _require_program(command[0])
    seed = random.randrange(SEED_MAX) if seed is None else seed
    options = ["--seed", str(seed), *(["--nodes", str(nodes)] if nodes != NODES_DEFAULT else [])]
    options += [word for fault in faults for word in ("--fault", str(fault))]
    _say(f"to repeat this run: {shlex.join(['dynamo', 'chaos', 'exec', *options, '--', *command])}")
    try:
        status = asyncio.run(
            CommandRun(command, draw_schedule(seed, names, faults), _say).run(nodes)
        )
    except (LabError, DynamoError) as error:
        _say(f"the cluster failed: {error}")
        status = _CANNOT_WORK
    except OSError as error:
        _say(f"cannot run {command[0]}: {error}")
        status = _CANNOT_START
    raise SystemExit(status)


@standalone_commands.command(context_settings={"allow_interspersed_args": False})
@click.option("--setup", default="", metavar="CMD", help="Shell command to run before COMMAND.")
@click.option(
    "--check",
    default="",
    metavar="CMD",
    help="Shell command to run after the cluster recovers. A nonzero exit status fails the run.",
)
@click.option(
    "--fault",
    "faults",
    multiple=True,
    type=click.Choice(settings.POSSIBLE_KINDS),
    metavar="KIND",
    help="Try only this kind of fault, such as split. May be repeated.",
)
@click.option("--kill-caller", is_flag=True, help="Also kill COMMAND at each request.")
@click.option(
    "--nodes",
    type=click.IntRange(3, settings.NODES_MAX),
    default=_SEARCH_DEFAULTS.nodes,
    show_default=True,
    help="Number of nodes.",
)
@click.option(
    "--base-port",
    type=click.IntRange(BASE_PORTS[0], BASE_PORTS[-1]),
    help="Use fixed ports, as `dynamo up --base-port` does. By default, free ports are chosen.",
)
@click.option(
    "--pairs",
    type=click.IntRange(0),
    default=_SEARCH_DEFAULTS.pairs,
    show_default=True,
    help="Number of fault pairs to try. Up to this many caller interleavings are also tried.",
)
@click.option(
    "--seeds",
    type=click.IntRange(0),
    help="Number of random cases to try, regardless of the budget."
    f" By default, up to {settings.SEEDS_DEFAULT} are tried within the budget.",
)
@click.option(
    "--budget",
    "budget_s",
    type=click.IntRange(1, 10**6),
    default=round(_SEARCH_DEFAULTS.budget_s),
    show_default=True,
    help="Time budget in seconds, after which no new run starts.",
)
@click.option(
    "--require-complete/--allow-incomplete",
    default=None,
    help="Whether to exit with 125, instead of warning, if the time budget cuts the search short."
    " This is the default if the variable CI is set.",
)
@click.option(
    "--timeout",
    "timeout_s",
    type=click.IntRange(1, 10**6),
    default=round(_SEARCH_DEFAULTS.timeout_s),
    show_default=True,
    help="Time limit for each run, in seconds.",
)
@click.option("--replay", metavar="RUN", help="Replay only this run, copied from a failure report.")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def search(
    setup: str,
    check: str,
    replay: str | None,
    command: tuple[str, ...],
    **options: Any,  # noqa: ANN401
) -> None:
    """Search for faults that make COMMAND fail.

    Runs COMMAND repeatedly, each time against a new simulated cluster, injecting each kind of fault
    at each request. The environment variables DYNAMO_NODES and DYNAMO_REDIS_URLS contain the nodes'
    addresses, and a request to DYNAMO_RECOVER_URL ends the faults early. Without --check, the exit
    status of COMMAND determines whether a run passes.

    Exits with 1 if a fault makes a run fail, and with 125 if the search is inconclusive.
    """
    if options["kill_caller"] and not check:
        raise click.UsageError(
            "--kill-caller requires --check, because a killed COMMAND cannot report a result"
        )
    _require_program(command[0])
    try:
        chosen = settings.SearchSettings(
            **{k: v for k, v in options.items() if v not in (None, ())}
        )
        if replay is not None:
            parse_replay(replay, chosen.node_names)
    except SettingError as error:
        raise click.UsageError(str(error)) from None
    given = {
        "--setup": setup,
        "--check": check,
        "--nodes": chosen.nodes != _SEARCH_DEFAULTS.nodes and chosen.nodes,
        "--base-port": chosen.base_port,
        "--timeout": chosen.timeout_s != _SEARCH_DEFAULTS.timeout_s and chosen.timeout_s,
    }
    words = ["dynamo", "chaos", "search"]
    words += [word for flag, value in given.items() if value for word in (flag, str(value))]
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    try:
        with _ProgressLine() as progress:
            verdict = search_commands(
                CommandTest(work=command, setup=setup, check=check),
                chosen,
                replay=replay,
                format_command=lambda run: shlex.join([*words, "--replay", run, "--", *command]),
                show_progress=progress.show,
            )
    except LabError as error:
        _say(f"the search is inconclusive: {error}")
        raise SystemExit(_CANNOT_WORK) from None
    except KeyboardInterrupt:
        _say("interrupted; the search is inconclusive")
        raise SystemExit(128 + signal.SIGINT) from None
    click.echo(verdict.text)
    if verdict.failed:
        raise SystemExit(1 if verdict.failed.case.faults else _CANNOT_WORK)
    if verdict.shortfall and chosen.require_complete:
        _say(f"the search is inconclusive: {verdict.shortfall}; increase --budget")
        raise SystemExit(_CANNOT_WORK)
    if verdict.shortfall:
        warning = (
            f"\nWARNING: incomplete fault search: {verdict.shortfall}.\n"
            "Increase --budget, or pass --require-complete to treat this as an error."
        )
        click.secho(warning, err=True, fg="yellow", bold=True)


class _ProgressLine:
    """Shows a search's progress: rewrites one line on a terminal, else prints one now and then."""

    def __init__(self) -> None:
        self._is_terminal = sys.stderr.isatty()
        self._next_s = 0.0

    def __enter__(self) -> "_ProgressLine":
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_terminal:
            click.echo("\r\x1b[K", nl=False, err=True)

    def show(self, coverage: SearchCoverage) -> None:
        if self._is_terminal:
            click.echo(f"\r\x1b[K{format_progress(coverage)}", nl=False, err=True)
        elif coverage.failed or read_real_clock_s() >= self._next_s:
            self._next_s = read_real_clock_s() + _PROGRESS_INTERVAL_S
            _say(format_progress(coverage))


def _require_program(name: str) -> None:
    if shutil.which(name) is None:
        _say(f"command not found: {name!r}; to run a shell command, use sh -c '...'")
        raise SystemExit(_NOT_FOUND)


def _say(line: str) -> None:
    with suppress(OSError):
        click.echo(f"dynamo chaos: {line}", err=True)
