"""Option types shared by all commands: finite numbers, quorums, lists of nodes.

Imports only click, because `dynamo serve` loads this module too.
"""

import math
from collections.abc import Sequence
from typing import cast

import click
from click.core import ParameterSource

NODES_VARIABLE = "DYNAMO_NODES"
"""The environment variable with the default for `--node`."""


URL_DEFAULT = "http://127.0.0.1:8098"


class FiniteRange(click.FloatRange):
    """A number in a range. Unlike click's own range, refuses `nan` and `inf`."""

    def convert(
        self, value: str | float, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        number = float(super().convert(cast("float", value), param, ctx))
        if not math.isfinite(number):
            self.fail(f"{value!r} is not a finite number.", param, ctx)
        return number


def quorum_text(ctx: click.Context, param: click.Parameter, given: str | None) -> str | None:
    """Click callback for a number of replicas or a word such as `quorum`."""
    if given is None or (given.isascii() and given.isdecimal()):
        return given
    if given in ("one", "quorum", "all", "default"):
        return given
    raise click.BadParameter(f"{given!r} is neither a number nor one, quorum, all or default.")


def node_list(given: Sequence[str]) -> list[str]:
    """The URLs in an option that may be repeated and may contain commas.

    Raises:
        click.BadParameter: a URL is empty.
    """
    urls = [url.strip() for several in given for url in several.split(",")]
    if not urls or not all(urls):
        raise click.BadParameter("empty node URL (should look like http://127.0.0.1:8098)")
    return [url if "//" in url else f"http://{url}" for url in urls]


def _node_urls(ctx: click.Context, param: click.Parameter, given: Sequence[str]) -> list[str]:
    if ctx.get_parameter_source("urls") is not ParameterSource.ENVIRONMENT:
        return node_list(given)
    try:
        urls = ctx.meta[NODES_VARIABLE] = node_list(given)
    except click.BadParameter as error:
        error.param_hint = NODES_VARIABLE
        raise
    return urls


def blames_variable(ctx: click.Context, message: str) -> bool:
    """Whether an error is about a URL from the environment, which users may have forgotten."""
    return any(url in message for url in ctx.meta.get(NODES_VARIABLE, ()))


asks_nodes = click.option(
    "--node",
    "urls",
    multiple=True,
    metavar="URL",
    envvar=NODES_VARIABLE,
    default=(URL_DEFAULT,),
    callback=_node_urls,
    help="The node to ask. Several, separated by commas, are tried in turn. The variable"
    f" {NODES_VARIABLE} sets the default.  [default: {URL_DEFAULT}]",
)
"""The option of all commands that ask a cluster."""
