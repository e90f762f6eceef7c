"""Starts the lab, as `dynamo chaos` or `python -m chaos`."""

import os
import sys
import warnings
from collections.abc import Sequence
from pathlib import Path

import click

from chaos.errors import SettingError
from chaos.report.encoding import enable_ascii_fallback
from dynamo.system import IS_WINDOWS, explain_unix_requirement
from dynamo.terminal.text import unescaped_stream


def run(arguments: Sequence[str], *, prog_name: str) -> None:
    """Run a lab command and exit."""
    enable_ascii_fallback()
    if IS_WINDOWS:
        raise SystemExit(f"Error: {explain_unix_requirement(f'`{prog_name}`')}")
    if list(arguments[:1]) in (["exec"], ["new"], ["search"]):
        from chaos.commands import standalone_commands

        standalone_commands(arguments, prog_name=prog_name)

    match arguments:
        case ["run", name, *_] if not name.startswith("-"):
            _reject_invalid_file(name)

    from chaos.cli import main
    from dynamo.client.usage_warnings import StandInWarning

    # The lab makes primaries unreachable on purpose.
    warnings.simplefilter("ignore", StandInWarning)
    main(arguments, prog_name=prog_name)


def _reject_invalid_file(name: str) -> None:
    """Report a mistake in an experiment file at once, because loading the lab takes seconds."""
    from chaos.experiments.file_reader import is_path, read_experiment_file

    try:
        if is_path(name) and os.path.isfile(name):  # a pipe can be read only once
            read_experiment_file(Path(name))
    except SettingError as error:
        click.ClickException(str(error)).show()
        raise SystemExit(2) from None


@click.command(
    add_help_option=False,
    # Passes `--` on to the subcommand.
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def chaos(arguments: tuple[str, ...]) -> None:
    """Inject faults into a test cluster and check its guarantees."""
    # The lab needs unfiltered streams for its colours, and sanitises quoted text itself.
    sys.stdout, sys.stderr = unescaped_stream(sys.stdout), unescaped_stream(sys.stderr)
    run(arguments, prog_name="dynamo chaos")


if __name__ == "__main__":
    run(sys.argv[1:], prog_name="python -m chaos")
