"""Rejects an option that takes one value but is given several, of which Click would keep the last.

The root of a command tree checks the whole command line, so no subcommand has to opt in.
"""

from collections import Counter

import click


class RootGroup(click.Group):
    """A top-level group, which rejects repeated options for all commands below it."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not ctx.resilient_parsing:  # shell completion
            reject_repeated_options(ctx, args)
        return super().parse_args(ctx, args)


def reject_repeated_options(ctx: click.Context, args: list[str]) -> None:
    """Check the arguments of `ctx.command` and its subcommands, without processing any value.

    Raises:
        click.UsageError: an option that takes one value is repeated.
    """
    counts = Counter[str]()
    while True:
        command = ctx.command
        try:
            _, rest, given = command.make_parser(ctx).parse_args(list(args))
        except click.UsageError:
            return  # the command reports it, perhaps with advice
        counts.update(
            option.opts[0]
            for option in given
            if isinstance(option, click.Option) and not (option.multiple or option.is_flag)
        )
        for name, count in counts.items():
            if count > 1:
                ctx.fail(f"{name} was given {count} times, but takes one value; specify it once")
        if not (isinstance(command, click.Group) and rest):
            return
        name, *args = rest
        if (subcommand := command.get_command(ctx, name)) is None:
            return
        ctx = click.Context(subcommand, ctx, name, **subcommand.context_settings)
