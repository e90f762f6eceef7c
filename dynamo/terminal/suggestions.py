"""Tells users what to type when they guess a command or an option that does not exist."""

from collections.abc import Mapping
from difflib import get_close_matches
from typing import ClassVar, Final

import click

_PROPERTY_BY_GUESS: Final = {
    "n": "n_val",
    "n-val": "n_val",
    "n_val": "n_val",
    "replicas": "n_val",
    "r": "r",
    "w": "w",
}


class ClusterStartCommand(click.Command):
    """A command with `--nodes` and `--config`, whose users may expect options for N, R and W."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            name = _PROPERTY_BY_GUESS.get(error.option_name.lstrip("-").lower())
            if name is None:
                raise
            ctx.fail(
                f"No such option {error.option_name!r}. The replica count (N) and the quorums (R"
                f" and W) are bucket properties: set {name} under [cluster.bucket_defaults] in a"
                " TOML file, and pass the file with --config. To set the number of nodes, use"
                " --nodes."
            )


class SuggestingGroup(click.Group):
    """Adds advice, or else the most similar command, to the error for an unknown command."""

    advice: ClassVar[Mapping[tuple[str, ...], str]] = {}
    """Maps likely guesses to a sentence that names the right command."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        is_unknown = name not in self.list_commands(ctx) and not ctx.resilient_parsing
        if is_unknown and (suggestion := self._suggest(ctx, name)):
            ctx.fail(f"No such command {name!r}. {suggestion}")
        return super().resolve_command(ctx, args)

    def _suggest(self, ctx: click.Context, name: str) -> str | None:
        for guesses, sentence in self.advice.items():
            if name in guesses:
                return sentence
        # Click's own suggestions omit the commands that are imported lazily.
        similar = get_close_matches(name, self.list_commands(ctx), n=1)
        return f"Did you mean {similar[0]!r}?" if similar else None
