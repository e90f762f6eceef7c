"""The commands of `dynamo chaos`."""

import asyncio
import random
import shlex
import signal
import time
import traceback
from collections.abc import Callable, Coroutine, Iterator, Sequence
from pathlib import Path
from typing import Final, TypedDict, Unpack

import click
from rich.console import Console
from rich.table import Column, Table

from chaos.checkers.history.entries import BYTES_MAX
from chaos.checkers.history.judging import LEVELS, judge_history, verdict_for_level
from chaos.checkers.history.reading import is_lab_history, read_history
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import write_file
from chaos.clusters.local.packages import CHART_PACKAGES, missing_packages, require_packages
from chaos.commands import SEED_MAX, exec_, new, search
from chaos.errors import LabError, RecordingError, SettingError
from chaos.experiments.catalogue.index import (
    ALL_CUTS,
    EXPERIMENTS,
    LESSONS,
    NUMPY_EXPERIMENTS,
    SETS,
    find_experiments,
)
from chaos.experiments.catalogue.matrix import FAULTS, ChosenMatrix, Matrix
from chaos.experiments.catalogue.soak import Soak
from chaos.experiments.chosen_quorums import choose_quorums
from chaos.experiments.experiment import Experiment
from chaos.experiments.file_reader import built_in_files, is_path
from chaos.experiments.paper import run as paper
from chaos.experiments.runner import batch, files
from chaos.experiments.runner.doctor import check_machine
from chaos.experiments.runner.real_run import RunRequest
from chaos.experiments.trial.deployments.deployment import ClusterOverrides
from chaos.faults.links import CutKind, Link
from chaos.report.checked import show_history_verdict
from dynamo.process.installation import install_command_for_extra
from dynamo.terminal.repeated_options import RootGroup

EXIT_STATUS: Final = {LabVerdict.PASS: 0, LabVerdict.FAIL: 1, LabVerdict.INVALID: 3}
"""The exit status for each result. Status 2 means a usage error or an error in the lab itself."""

_SOAK_S_MAX: Final = 3600.0
"""The maximum length of a soak test. Its recording stays in memory until it is checked, and grows
by 8 MB per minute.
"""


class _CannotWork(click.ClickException):
    exit_code = 2


class _Group(RootGroup):
    """Turns every error into exit status 2, because Python's own status 1 would mean FAIL."""

    def invoke(self, context: click.Context) -> object:
        try:
            return super().invoke(context)
        except LabError as error:
            raise _CannotWork(str(error)) from error
        except (KeyboardInterrupt, asyncio.CancelledError) as error:
            raise _CannotWork("interrupted before a result was available") from error
        except (click.ClickException, click.exceptions.Exit, click.Abort):
            raise
        except Exception as error:
            traceback.print_exc()
            raise _CannotWork("internal error in the lab; please report it") from error


@click.group(cls=_Group, context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """Inject faults into a local test cluster and measure their effects.

    Nodes run as real processes connected through Toxiproxy, or in a simulation with --simulated.
    Each run checks the store's guarantees and writes an HTML report.

    \b
    Exit status: 0 PASS, 1 FAIL, 2 usage or lab error, 3 INVALID.

    \b
    To get started:
      dynamo chaos doctor
      dynamo chaos run cap
      dynamo chaos run quick
    """  # noqa: D301 - the backslashes are click's


main.add_command(exec_)
main.add_command(new)
main.add_command(search)

_out = click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path("chaos-runs"),
    show_default=True,
    help="Directory in which to save runs.",
)
_seed = click.option(
    "--seed",
    type=click.IntRange(0, SEED_MAX),
    help="Random seed. By default, a new seed is generated and shown in the report.",
)
_cut = click.option(
    "--cut",
    "cuts",
    type=click.Choice([str(kind) for kind in CutKind]),
    multiple=True,
    help="Method of cutting links, for experiments that support several. Can be repeated.",
)
_node_command = click.option(
    "--node-command",
    default="",
    help="Command that starts a node, such as a different release. [default: python -m dynamo]",
)
_secure = click.option(
    "--secure", is_flag=True, help="Enable authentication, and TLS for all connections."
)
_simulated_option = click.option(
    "--simulated",
    is_flag=True,
    help="Run in a deterministic simulation, with virtual time and without Toxiproxy.",
)
_config = click.option(
    "--config",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Compare the bucket types in this settings file, such as config/cluster.toml.",
)
_quorum = click.option(
    "--quorum",
    "quorums",
    multiple=True,
    metavar="N/R/W[,OPTION]",
    help="Compare this quorum, such as 3/1/1 or 3/2/2,strict,lww. The options are sloppy (default)"
    " or strict, and causal (default), siblings, lww, latest or consistent. Can be repeated.",
)
_details = click.option(
    "--details", is_flag=True, help="Also print every invariant, measurement and prediction."
)
_bypass = click.option(
    "--bypass",
    "bypassed",
    multiple=True,
    metavar="LINK",
    help="Bypass the proxy for a link, such as n1>n2, to verify that the lab detects the leak.",
)


class _Options(TypedDict):
    """The options shared by all commands that run clusters."""

    seed: int | None
    cuts: tuple[str, ...]
    out: Path
    node_command: str
    bypassed: tuple[str, ...]
    secure: bool
    details: bool


def _cluster_options(command: Callable[..., None]) -> Callable[..., None]:
    return _cut(_out(_node_command(_bypass(_secure(_details(command))))))


@main.command("list")
@click.option("--all", "lists_all", is_flag=True, help="Also list the regression experiments.")
def list_(lists_all: bool) -> None:
    """List the built-in experiments."""
    from chaos.experiments.runner.simulated_run import find_real_requirement  # imports the store

    lessons = [experiment for name in LESSONS for experiment in find_experiments(name)]
    others = [experiment for experiment in EXPERIMENTS if experiment not in lessons]
    listed = [*lessons, *others] if lists_all else lessons
    columns: list[Column | str] = [Column("name", no_wrap=True), "simulated", "description"]
    table = Table(*(["ID"] if lists_all else []), *columns, box=None, pad_edge=False)
    for experiment in listed:
        table.add_row(
            *([experiment.id] if lists_all else []),
            experiment.name,
            "no" if find_real_requirement(experiment) else "yes",
            LESSONS.get(experiment.name, experiment.title),
        )
    console = Console()
    console.print(table)
    click.echo('\nRun one with `dynamo chaos run NAME`. Those marked "yes" accept --simulated.')
    editable = [experiment.name for experiment in listed if experiment.name in built_in_files()]
    click.echo(f"To edit one, use `dynamo chaos new --from NAME` with: {', '.join(editable)}")
    if not lists_all:
        click.echo(f"`dynamo chaos list --all` adds {len(others)} regression experiments.")
        return
    if "numpy" in missing_packages():
        names = ", ".join(NUMPY_EXPERIMENTS.values())
        click.echo(f"To add {names}, install numpy: {install_command_for_extra('chaos')}")
    for name, those in SETS.items():
        console.print(f"\n{name}: {' '.join(those.ids)}", highlight=False)
    console.print(f"\n{paper.NAME}: the evaluation in the Dynamo paper", highlight=False)


@main.command()
@click.argument("name")
@_seed
@_config
@_quorum
@_simulated_option
@_cluster_options
@click.option(
    "--section",
    "sections",
    type=click.Choice(list(paper.SECTIONS)),
    multiple=True,
    help="With paper, run only this section. Can be repeated.",
)
@click.option(
    "--short", is_flag=True, help="With paper, take only enough samples to check the setup."
)
def run(
    name: str,
    *,
    config: Path | None,
    quorums: tuple[str, ...],
    simulated: bool,
    sections: tuple[str, ...],
    short: bool,
    **options: Unpack[_Options],
) -> None:
    """Run an experiment or a set of experiments.

    NAME is an experiment's name or ID (such as E1), a set (such as quick), or the path of an
    experiment file. With --simulated, a set skips the experiments that need real nodes.

    The name "paper" repeats the evaluation in section 6 of the Dynamo paper, in about ten minutes.

    With --config or --quorum, the experiments cap and matrix compare your own settings.
    """
    chosen = choose_quorums(config, quorums)
    with_quorums = [files.resolve_with_quorums(name, chosen)] if chosen else []
    if name.lower() == paper.NAME:
        _reject_options_for_paper(options, simulated=simulated)
        seed, directory = _choose_seed_and_directory(paper.NAME, options)
        verdict = paper.run_sections(sections, directory, Console(), seed=seed, is_short=short)
        raise SystemExit(EXIT_STATUS[verdict])
    if sections or short:
        raise SettingError("--section and --short apply only to `dynamo chaos run paper`")
    options["cuts"] = options["cuts"] or (SETS[name].cuts if name in SETS else ALL_CUTS)
    experiments = with_quorums or files.resolve_experiments(name)
    title = experiments[0].name if is_path(name) else name
    _perform(title, experiments, options, simulated=simulated)


@main.command()
@_seed
@click.option(
    "--fault",
    "faults",
    type=click.Choice(FAULTS),
    multiple=True,
    help="Fault to inject. Can be repeated. [default: all]",
)
@click.option(
    "--light", is_flag=True, help="Halve the load and skip the fault-free trial, for busy machines."
)
@click.option(
    "--rounds",
    type=click.IntRange(1, 50),
    default=1,
    show_default=True,
    help="Number of rounds, each with different keys. Quadrupling it halves the confidence"
    " intervals.",
)
@_config
@_quorum
@_simulated_option
@_cluster_options
def matrix(
    *,
    faults: tuple[str, ...],
    light: bool,
    rounds: int,
    config: Path | None,
    quorums: tuple[str, ...],
    simulated: bool,
    **options: Unpack[_Options],
) -> None:
    """Compare quorum settings under faults and draw the CAP map."""
    chosen = choose_quorums(config, quorums)
    experiment = (ChosenMatrix if chosen else Matrix)(
        faults or FAULTS, light=light, calm=not (light or simulated), rounds=rounds, chosen=chosen
    )
    _perform("matrix", [experiment], options, simulated=simulated)


@main.command()
@_seed
@click.option(
    "--duration-s",
    type=click.FloatRange(10, _SOAK_S_MAX),
    default=60.0,
    show_default=True,
    help="Test duration in seconds. Faults are generated in one-minute rounds.",
)
@_cluster_options
def soak(duration_s: float, **options: Unpack[_Options]) -> None:
    """Run a soak test with random faults.

    The seed determines the faults, and the recording is checked after the last round. To test for
    more than an hour, run the command again with a different seed.
    """
    _perform("soak", [Soak(duration_s)], options)


@main.command()
@click.argument("directory", type=click.Path(exists=True, file_okay=False, path_type=Path))
@_details
def report(directory: Path, details: bool) -> None:
    """Recheck a saved run and regenerate its report.

    DIRECTORY contains a single run or a set of experiments.
    """
    if paper.is_saved_in(directory):  # its report always includes the details
        raise SystemExit(EXIT_STATUS[paper.rebuild_report(directory, Console())])
    raise SystemExit(EXIT_STATUS[batch.rebuild_reports(directory, Console(), details=details)])


@main.command()
@click.argument("directory", type=click.Path(exists=True, file_okay=False, path_type=Path))
@_details
def replay(directory: Path, details: bool) -> None:
    """Repeat the run saved in DIRECTORY with the same seed.

    The load and faults are identical, but timing varies on real nodes.
    """
    read = paper.replay_arguments if paper.is_saved_in(directory) else batch.replay_arguments
    main([*read(directory), *(["--details"] if details else [])])


@main.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True))
@click.option(
    "--expect",
    "level",
    type=click.Choice(list(LEVELS)),
    default="eventual",
    show_default=True,
    help="Consistency model that the history must satisfy. Determines the exit status.",
)
def check(file: str, level: str) -> None:
    """Check an operation history against a consistency model.

    FILE contains operations from any store as JSON lines, in the format described in
    docs/reference/histories.md. Use - to read from standard input. The exit status is 3 if the
    history is inconclusive.
    """
    with click.open_file(file, "rb") as opened:
        content = opened.read(BYTES_MAX + 1)
    try:
        history = read_history(content)
    except RecordingError as error:
        if is_lab_history(content):
            directory = Path(file).parent
            argument = str(directory) if (directory / "take.json").exists() else "RUN_DIRECTORY"
            raise RecordingError(
                f"{file} is part of a lab run, and is checked together with the run's faults and"
                f" final state. Run: dynamo chaos report {shlex.quote(argument)}"
            ) from None
        raise RecordingError(f"{file}: {error}") from None
    judged = judge_history(history)
    show_history_verdict(Console(highlight=False), file, history, judged, level)
    raise SystemExit(EXIT_STATUS[verdict_for_level(judged, level)])


@main.command()
@_out
def ring(out: Path) -> None:
    """Compare data movement under hash mod N and the ring.

    Computes the percentage of replicas that move when a node is added or lost, and writes the chart
    ring.png. Does not start a cluster.
    """
    require_packages("ring", *CHART_PACKAGES)
    from chaos.report.rebalancing import draw_rebalancing
    from chaos.report.svg import render_png

    chart, tables = draw_rebalancing()
    write_file(path := out / f"{chart.name}.png", render_png(chart))
    for found in tables:
        table = Table(*(Column(name, justify="right") for name in found.columns), box=None)
        for row in found.rows:
            table.add_row(*row)
        Console().print(found.title, table, "")
    click.echo(f"chart  {path}")


@main.command()
def doctor() -> None:
    """Check prerequisites and install Toxiproxy if necessary."""
    console = Console(highlight=False)
    probes = asyncio.run(check_machine(lambda line: console.print(line, markup=False)))
    failed = [probe for probe in probes if not probe.passed]
    for probe in failed:
        console.print(f"✘ {probe.name}: {probe.description}", markup=False)
    passed = {probe.name: probe.description for probe in probes if probe.passed}
    server = f", with Toxiproxy {passed['Toxiproxy']}" if "Toxiproxy" in passed else ""
    console.print(f"✔ {len(passed)} of {len(probes)} checks pass{server}", markup=False)
    if missing := missing_packages():
        click.echo(
            f"Charts and a few experiments also need {', '.join(missing)}:"
            f" {install_command_for_extra('chaos')}"
        )
    if failed:
        raise SystemExit(2)


def _reject_options_for_paper(options: _Options, *, simulated: bool) -> None:
    unsupported = {
        "--simulated": (simulated, "latencies must be measured on real nodes"),
        "--cut": (options["cuts"], "its faults are fixed"),
        "--bypass": (options["bypassed"], "it uses no proxies"),
        "--node-command": (options["node_command"], "it also simulates this release's own code"),
        "--secure": (options["secure"], "it measures nodes without TLS or authentication"),
    }
    for flag, (value, reason) in unsupported.items():
        if value:
            raise SettingError(f"paper does not support {flag}, because {reason}; omit the option")


def _choose_seed_and_directory(title: str, options: _Options) -> tuple[int, Path]:
    seed = random.randrange(SEED_MAX) if options["seed"] is None else options["seed"]
    return seed, options["out"] / f"{time.strftime('%Y%m%d-%H%M%S')}-{title}"


def _perform(
    title: str, experiments: Sequence[Experiment], options: _Options, *, simulated: bool = False
) -> None:
    seed, directory = _choose_seed_and_directory(title, options)
    wiring = ClusterOverrides(
        node_command=_program(options["node_command"]),
        bypassed=frozenset(map(_link, options["bypassed"])),
        secure=options["secure"],
    )
    flags = ["--simulated"] if simulated else []
    typed = shlex.join(["--seed", str(seed), *flags, *_words_of(options)])
    runs = [
        RunRequest(
            experiment=experiment,
            seed=seed,
            cuts=tuple(dict.fromkeys(options["cuts"])) or ALL_CUTS,
            command=f"{experiment.command} {typed}",
            directory=directory / experiment.name if len(experiments) > 1 else directory,
            wiring=wiring,
        )
        for experiment in experiments
    ]
    order = batch.ExperimentBatch(title, directory, runs, options["details"])
    if simulated:
        raise SystemExit(EXIT_STATUS[batch.simulate_batch(order, Console())])
    raise SystemExit(EXIT_STATUS[asyncio.run(_until_told(batch.run_batch(order, Console())))])


async def _until_told(work: Coroutine[None, None, LabVerdict]) -> LabVerdict:
    """Let SIGTERM cancel `work` like Ctrl-C, so that nodes and proxies are stopped."""
    main = asyncio.current_task()
    assert main is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, main.cancel)
    return await work


def _words_of(options: _Options) -> Iterator[str]:
    """The command-line arguments that reproduce these options, for the replay command."""
    if options["cuts"] != ALL_CUTS:
        for cut in dict.fromkeys(options["cuts"]):
            yield from ("--cut", cut)
    for link in options["bypassed"]:
        yield from ("--bypass", link)
    if options["node_command"]:
        yield from ("--node-command", options["node_command"])
    if options["secure"]:
        yield "--secure"


def _program(text: str) -> tuple[str, ...]:
    try:
        return tuple(shlex.split(text))
    except ValueError as error:
        raise SettingError(f"cannot parse --node-command {text!r}: {error}") from error


def _link(text: str) -> Link:
    source, arrow, target = text.partition(">")
    if not (source and arrow and target):
        raise SettingError(f"{text!r} is not a valid link; use the form n1>n2")
    return Link(source, target)
