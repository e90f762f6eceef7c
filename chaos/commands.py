"""The commands `dynamo chaos exec` and `new`, which work without the lab's optional packages."""

import asyncio
import random
import shlex
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from chaos.clusters.real.cluster import why_not_real
from chaos.clusters.real.startup import NODES_MAX
from chaos.errors import LabError, SettingError
from chaos.experiments.file_format import TEMPLATE
from chaos.faults.fault import Fault
from chaos.testing.exec_command import CommandRun, draw_schedule
from dynamo.errors import DynamoError
from dynamo.local.cluster_directory import NODES_DEFAULT

SEED_MAX: Final = 10**6

# The same exit codes as `env` and `docker run` use, which the user's command is unlikely to return.
_CANNOT_WORK, _CANNOT_START, _NOT_FOUND = 125, 126, 127


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def commands_without_extras() -> None:
    """Holds the commands, so that they can run without `cli.py`."""


@commands_without_extras.command()
@click.argument("file", type=click.Path(path_type=Path), default="experiment.toml")
def new(file: Path) -> None:
    """Write an experiment of your own into FILE, to edit and run."""
    file = file if file.suffix else Path(f"{file}.toml")
    try:
        with file.open("x", encoding="utf-8") as opened:
            opened.write(TEMPLATE)
    except OSError as error:
        raise click.UsageError(f"cannot write {file}: {error.strerror}; name another") from error
    click.echo(f"Edit {file}, and then: dynamo chaos run {shlex.quote(str(file))}")


@commands_without_extras.command("exec", context_settings={"allow_interspersed_args": False})
@click.option("--seed", type=click.IntRange(0, SEED_MAX), help="Seeds the faults and their times.")
@click.option(
    "--fault",
    "words",
    multiple=True,
    metavar="WORDS",
    help="Repeat this fault, such as 'split n1,n2', instead of drawing. Several take turns.",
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
    """Run COMMAND against a real cluster, while faults come and go.

    DYNAMO_NODES and DYNAMO_REDIS_URLS give it the nodes' addresses, with commas between them. A
    request to DYNAMO_RECOVER_URL ends the faults, and is answered when all replicas are equal.

    The exit status is that of COMMAND, or 125 if the cluster could not be run.
    """
    names = [f"n{number}" for number in range(1, nodes + 1)]
    try:
        faults = [Fault.parse(one).resolve_nodes(names) for one in words]
    except SettingError as error:
        hint = "" if all(" " in one for one in words) else "; put its words in quotes"
        raise click.BadParameter(f"{error}{hint}", param_hint="--fault") from None
    for reason in filter(None, (why_not_real(fault, tracks_syncs=False) for fault in faults)):
        raise click.BadParameter(reason, param_hint="--fault")
    if shutil.which(command[0]) is None:
        _say(f"there is no program {command[0]!r}; for a line of the shell, use sh -c '...'")
        raise SystemExit(_NOT_FOUND)
    seed = random.randrange(SEED_MAX) if seed is None else seed
    options = ["--seed", str(seed), *(["--nodes", str(nodes)] if nodes != NODES_DEFAULT else [])]
    options += [word for fault in faults for word in ("--fault", str(fault))]
    _say(f"to repeat this run: {shlex.join(['dynamo', 'chaos', 'exec', *options, '--', *command])}")
    try:
        status = asyncio.run(
            CommandRun(command, draw_schedule(seed, names, faults), _say).run(nodes)
        )
    except (LabError, DynamoError) as error:
        _say(f"the cluster could not be run: {error}")
        status = _CANNOT_WORK
    except OSError as error:
        _say(f"cannot run {command[0]}: {error}")
        status = _CANNOT_START
    raise SystemExit(status)


def _say(line: str) -> None:
    with suppress(OSError):
        click.echo(f"dynamo chaos: {line}", err=True)
