"""The command `dynamo demo` and its subcommands (verbs). Each sends one request to the demo."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Final

import click

from chaos.demo import address
from chaos.errors import LabError

_DATA_DIR_DEFAULT: Final = Path("dynamo-demo")
_ANSWER_S_MAX: Final = 240.0  # HTTP timeout; longer than all deadlines of one subcommand together


class _VerbCommand(click.Command):
    """A command that sends its words to the demo, so its function needs no body."""

    def __init__(self, *args: Any, **extra: Any) -> None:  # noqa: ANN401  as click has them
        super().__init__(*args, **extra)
        text = "The directory of the demo; by default the one that was started here."
        self.params.append(click.Option(["--data-dir"], type=click.Path(path_type=Path), help=text))

    def invoke(self, ctx: click.Context) -> None:
        url = address.find(ctx.params.pop("data_dir") or ctx.obj)
        host = url.removeprefix("http://")
        try:
            with closing(HTTPConnection(host, timeout=_ANSWER_S_MAX)) as connection:
                connection.request("POST", "/verbs", json.dumps({"words": [*self._words(ctx)]}))
                answer = json.load(connection.getresponse())
        except (OSError, HTTPException, ValueError) as error:
            raise LabError(
                f"the demo at {url} gave no answer ({error}); see its terminal"
            ) from None
        if "error" in answer:
            raise LabError(answer["error"])
        click.echo(answer["said"])

    def _words(self, ctx: click.Context) -> Iterator[str]:
        yield str(self.name)
        for param in self.params:
            value = ctx.params.get(param.name or "")
            if value is None or value is False:
                continue
            if isinstance(param, click.Option):
                yield param.opts[0]
            if value is not True:
                yield from value if isinstance(value, tuple) else [str(value)]


class _Verbs(click.Group):
    command_class = _VerbCommand

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)

    def invoke(self, ctx: click.Context) -> object:
        try:
            return super().invoke(ctx)
        except LabError as error:
            raise click.ClickException(str(error)) from error


def _examples(*lines: str) -> str:
    return "\b\nExamples:" + "".join(f"\n  dynamo demo {line}".rstrip() for line in lines)


@click.group(
    cls=_Verbs,
    invoke_without_command=True,
    subcommand_metavar="[VERB [ARGS]...]",
    epilog=_examples("", "split n1,n2 n3,n4,n5", "heal"),
)
@click.option(
    "--nodes",
    type=click.IntRange(min=1),
    help="Number of nodes, up to 20; by default as many as the directory has, 5 if it is new.",
)
@click.option(
    "--base-port",
    type=click.IntRange(1, 65535),
    help="The HTTP port of n1, as for `dynamo up`. The page is one port lower.  [default: 8098]",
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    help=f"Directory for the settings, logs and data of the nodes.  [default: {_DATA_DIR_DEFAULT}]",
)
@click.option("--fresh", is_flag=True, help="Delete an earlier cluster in that directory.")
@click.pass_context
def demo(
    ctx: click.Context, nodes: int | None, base_port: int | None, data_dir: Path | None, fresh: bool
) -> None:
    """Start a cluster that you can split, with a live page.

    The nodes are real processes behind Toxiproxy or a built-in relay, and their buckets keep
    siblings. Give the verbs in a second terminal in the same directory. Each returns once the nodes
    have noticed, and says what that means. A group of nodes is written as n1,n2.
    """
    if ctx.invoked_subcommand:
        if nodes or base_port or fresh:
            raise click.UsageError("--nodes, --base-port and --fresh are for the start, not a verb")
        ctx.obj = data_dir
        return
    # Imported here, so that the subcommands need not load aiohttp.
    from chaos.demo.run import run_until_signal
    from chaos.demo.server import running_demo
    from dynamo.local.cluster import BASE_PORT_DEFAULT

    data_dir, base_port = data_dir or _DATA_DIR_DEFAULT, base_port or BASE_PORT_DEFAULT
    starting = running_demo(data_dir, nodes=nodes, base_port=base_port, fresh=fresh, say=_say)
    asyncio.run(run_until_signal(starting, _say))


def _say(line: str) -> None:
    with suppress(OSError):  # a closed stdout must not fail subcommands run in other terminals
        click.echo(line)


@demo.command(epilog=_examples("split n1,n2 n3,n4,n5", "split n1"))
@click.argument("sides", nargs=-1, required=True)
def split() -> None:
    """Partition the network into sides.

    The nodes that are not named are one more side. A split replaces all earlier cuts.
    """


@demo.command(epilog=_examples("cut n1 n3", "cut n1 n2,n3 --one-way"))
@click.argument("source")
@click.argument("target")
@click.option("--one-way", is_flag=True, help="Drop only what SOURCE sends, requests and replies.")
def cut() -> None:
    """Cut the links between two nodes or groups."""


@demo.command(epilog=_examples("delay n1 n3 --ms 50", "delay n2"))
@click.argument("source")
@click.argument("target", default="")
@click.option("--ms", "delay_ms", default=200, show_default=True, help="The delay each way.")
def delay() -> None:
    """Slow the links between two groups, or all of one."""


@demo.command(epilog=_examples("heal", "heal n1 n3"))
@click.argument("source", default="")
@click.argument("target", default="")
def heal() -> None:
    """End cuts, delays and wrong clocks; report conflicts.

    It heals all links, those of SOURCE, or those between SOURCE and TARGET. It starts no node.
    """


@demo.command(epilog=_examples("kill n2", "kill n4,n5"))
@click.argument("nodes")
def kill() -> None:
    """Crash nodes with SIGKILL; their data stays."""


@demo.command(epilog=_examples("pause n2", "pause n4,n5"))
@click.argument("nodes")
def pause() -> None:
    """Freeze nodes, while their connections stay open."""


@demo.command(
    epilog=_examples("clock n2 +30", "clock n4,n5 -2.5"),
    context_settings={"ignore_unknown_options": True},  # so that -2.5 is not taken for an option
)
@click.argument("nodes")
@click.argument("offset_s", metavar="SECONDS", type=float)
def clock() -> None:
    """Restart nodes with a clock that is ahead or behind."""


@demo.command(epilog=_examples("start", "start n2"))
@click.argument("nodes", default="")
def start() -> None:
    """Bring back killed or paused nodes; by default all."""


@demo.command(epilog=_examples("add"))
def add() -> None:
    """Add a node, and wait until it has its partitions."""


@demo.command(epilog=_examples("leave n6", "leave n4,n5"))
@click.argument("nodes")
def leave() -> None:
    """Retire nodes, which first hand over their data."""


@demo.command(epilog=_examples("show"))
def show() -> None:
    """Show the nodes, what is broken, and what works."""
