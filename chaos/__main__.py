"""Starts the lab, as `dynamo chaos` or `python -m chaos`."""

import sys
import warnings
from collections.abc import Sequence

import click

from chaos.clusters.local.packages import missing_packages
from chaos.report.encoding import enable_ascii_fallback
from dynamo.process.installation import install_command_for_extra
from dynamo.system import IS_WINDOWS, explain_unix_requirement
from dynamo.terminal.text import unescaped_stream

_HELP = """\
Usage: {name} COMMAND [ARGS]...

  Inject network partitions, crashes and slow links into a local test cluster,
  and check the responses that clients receive.

  The lab {lack}.
  Install them to see all commands:
    {remedy}

  Then run:
    {name} run half-split

  These commands work without them. The first prints the CAP map as a table:
    {name} matrix --simulated --fault split
    {name} run quick --simulated
    {name} doctor
    {name} new
    {name} search -- COMMAND
    {name} exec -- COMMAND
"""


def run(arguments: Sequence[str], *, prog_name: str) -> None:
    """Run a lab command and exit, or report which required packages are missing."""
    enable_ascii_fallback()
    if IS_WINDOWS:
        raise SystemExit(f"Error: {explain_unix_requirement(f'`{prog_name}`')}")
    if list(arguments[:1]) in (["exec"], ["new"], ["search"]):
        from chaos.commands import commands_without_extras

        commands_without_extras(arguments, prog_name=prog_name)
    needs_extra = "--simulated" not in arguments and "doctor" not in arguments[:1]
    if needs_extra and (names := missing_packages()):
        lack = f"needs packages that are not installed ({', '.join(names)})"
        remedy = install_command_for_extra("chaos")
        if arguments and {"-h", "--help"}.isdisjoint(arguments):
            sys.stderr.write(f"Error: the lab {lack}: {remedy}\n")
            raise SystemExit(2)
        sys.stdout.write(_HELP.format(name=prog_name, lack=lack, remedy=remedy))
        raise SystemExit(0)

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
