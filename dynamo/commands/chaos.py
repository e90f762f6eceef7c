"""`dynamo chaos`: runs the fault-injection lab through the `dynamo` command."""

import sys

import click

from dynamo.terminal.text import unguarded_stream


@click.command(add_help_option=False, context_settings={"ignore_unknown_options": True})
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def chaos(arguments: tuple[str, ...]) -> None:
    """Break a test cluster on this machine, and check its promises."""
    from chaos.__main__ import run

    # The lab needs unfiltered streams for its colours, and sanitises quoted text itself.
    sys.stdout, sys.stderr = unguarded_stream(sys.stdout), unguarded_stream(sys.stderr)
    run(arguments, prog_name="dynamo chaos")
