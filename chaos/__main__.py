"""Starts the lab, as `dynamo chaos` or `python -m chaos`."""

import sys
import warnings
from collections.abc import Sequence

import click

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

    from chaos.cli import main
    from dynamo.client.usage_warnings import StandInWarning

    # The lab makes primaries unreachable on purpose.
    warnings.simplefilter("ignore", StandInWarning)
    main(arguments, prog_name=prog_name)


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
