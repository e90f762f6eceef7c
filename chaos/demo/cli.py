"""The command `dynamo demo` and its subcommands. Each sends one request to the demo."""

import asyncio
import json
import re
from collections.abc import Iterator
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Final

import click

from chaos.demo import address
from chaos.errors import LabError
from chaos.faults.kinds import KINDS, OPTIONS, REPETITION_OPTIONS, FaultKind, FaultScope
from dynamo.terminal.suggestions import ClusterStartCommand, SuggestingGroup

_DATA_DIR_DEFAULT: Final = Path("dynamo-demo")
_ANSWER_S_MAX: Final = 240.0  # HTTP timeout; longer than all deadlines of one subcommand together

_REFUSED_KINDS: Final = ("lose-replies", "power-cut")
"""Faults that the demo cannot inject. It rejects them with the reason, and its help omits them."""

_NOTES: Final[dict[str | FaultScope, str]] = {
    "split": "Unlisted nodes form an additional side. A split replaces all earlier cuts. ",
    "throttle": "A single group selects all links from that group to other nodes. Repair adapts to"
    " any speed from 30 kB/s, but requests with large values may time out. A slower link may behave"
    " as if it were cut. ",
    FaultScope.TRAFFIC: "A single group selects all links from that group to other nodes. ",
}
_OPTION_HELP: Final = {
    "one_way": "Affect only the requests and replies that the first group sends.",
    "only": "Affect only `requests` or only `replies`.",
    "how": "Instead of dropping traffic, `refuse` connections or `stall` them until healed.",
    "every_s": "Repeat the fault with this period, in seconds, until it is ended.",
    "lasts_s": "Duration of each occurrence of a repeating fault, in seconds.",
}
_ADVICE: Final[dict[tuple[str, ...], str]] = {
    ("status",): "To show the nodes and the active faults, use `dynamo demo show`.",
    ("partition", "isolate"): "To partition the network, use `dynamo demo split n1,n2 n3,n4,n5`.",
    ("stop", "down", "crash"): (
        "To stop the demo, press Ctrl-C in its terminal."
        " To crash one node, use `dynamo demo kill NODE`."
    ),
    ("up", "run"): "To start the demo, use `dynamo demo` without a subcommand.",
}


class _VerbCommand(click.Command):
    """A command that sends its words to the demo, so its function needs no body."""

    def __init__(self, *args: Any, **extra: Any) -> None:  # noqa: ANN401  matches click
        super().__init__(*args, **extra)
        text = "The demo's data directory. Defaults to the demo that was started here."
        self.params.append(click.Option(["--data-dir"], type=click.Path(path_type=Path), help=text))

    def invoke(self, ctx: click.Context) -> None:
        url = address.find_demo_url(ctx.params.pop("data_dir") or ctx.obj)
        host = url.removeprefix("http://")
        try:
            with closing(HTTPConnection(host, timeout=_ANSWER_S_MAX)) as connection:
                connection.request("POST", "/verbs", json.dumps({"words": list(self._words(ctx))}))
                answer = json.load(connection.getresponse())
        except (OSError, HTTPException, ValueError) as error:
            raise LabError(
                f"the demo at {url} did not respond ({error}); check its terminal for errors"
            ) from None
        if "error" in answer:
            raise LabError(answer["error"])
        click.echo(answer["message"])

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


class _Verbs(ClusterStartCommand, SuggestingGroup):
    advice = _ADVICE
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
    subcommand_metavar="[COMMAND [ARGS]...]",
    epilog=_examples("", "split n1,n2 n3,n4,n5", "heal"),
)
@click.option(
    "--nodes",
    type=click.IntRange(min=1),
    help="Number of nodes, up to 20. Defaults to the existing cluster's size, or 5.",
)
@click.option(
    "--base-port",
    type=click.IntRange(1, 65535),
    help="HTTP port of n1. The dashboard uses the port below it.  [default: 8098]",
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    help=f"Directory for the nodes' settings, logs and data.  [default: {_DATA_DIR_DEFAULT}]",
)
@click.option("--fresh", is_flag=True, help="Delete any existing cluster in the data directory.")
@click.option(
    "--config",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="TOML file with settings for all nodes, such as N, R and W. The settings are saved in"
    " the data directory and apply until you specify new ones.",
)
@click.pass_context
def demo(
    ctx: click.Context,
    nodes: int | None,
    base_port: int | None,
    data_dir: Path | None,
    fresh: bool,
    config: Path | None,
) -> None:
    """Start a cluster with fault injection and a dashboard.

    The nodes are real processes behind Toxiproxy or a built-in relay, and their buckets keep
    siblings. Run the subcommands in a second terminal in the same directory. Each one returns once
    the nodes have detected the change, and reports its effect. Write a group of nodes as n1,n2.
    """
    if ctx.invoked_subcommand:
        if nodes or base_port or fresh or config:
            raise click.UsageError(
                "--nodes, --base-port, --fresh and --config cannot be used with a subcommand"
            )
        ctx.obj = data_dir
        return
    # Imported here, so that the subcommands need not load aiohttp.
    from chaos.demo.run import run_until_signal
    from chaos.demo.server import start_demo
    from dynamo.local.cluster import BASE_PORT_DEFAULT

    data_dir = data_dir or _DATA_DIR_DEFAULT
    base_port = base_port or BASE_PORT_DEFAULT
    starting = start_demo(
        data_dir, nodes=nodes, base_port=base_port, fresh=fresh, settings_file=config, say=_say
    )
    asyncio.run(run_until_signal(starting, _say))


def _say(line: str) -> None:
    with suppress(OSError):  # a closed stdout must not fail subcommands run in other terminals
        click.echo(line)


def _make_fault_command(name: str, kind: FaultKind) -> click.Command:
    """The subcommand of a kind of fault. The demo checks the values that it is given."""
    params: list[click.Parameter] = [click.Argument(["sides"], nargs=-1, required=True)]
    if len(kind.groups) == 1:
        names = ["nodes"] if kind.groups[0] == 1 else ["source", "target"]
        params = [click.Argument([name]) for name in names]
    for field, default in kind.options.items():
        flag = OPTIONS[field].flag
        value_type = OPTIONS[field].value_type
        rule = OPTIONS[field].rule
        text = _OPTION_HELP.get(field) or f"{rule[0].upper()}{rule[1:]}."
        text += f"  [default: {default}]" if default else ""
        params.append(
            click.Option([flag, field], type=value_type, is_flag=value_type is bool, help=text)
            if flag
            else click.Argument([field], metavar="SECONDS", type=value_type)
        )
    params += [
        click.Option(
            [OPTIONS[field].flag], type=float, help=_OPTION_HELP[field], hidden=not kind.can_repeat
        )
        for field in REPETITION_OPTIONS
    ]
    examples = re.sub(r" \[.*?\]", "", kind.example), re.sub(r"[][]", "", kind.example)
    ending = f"Run `{'start' if kind.scope is FaultScope.PROCESS else 'heal'}` to end this fault."
    return _VerbCommand(
        name,
        params=params,
        short_help=kind.summary,
        help=f"{kind.summary}\n\n{_NOTES.get(name) or _NOTES.get(kind.scope, '')}{ending}",
        epilog=_examples(*dict.fromkeys(examples)),
        hidden=name in _REFUSED_KINDS,
        # So that a number such as -2.5 is not taken for an option.
        context_settings={"ignore_unknown_options": "offset_s" in kind.options},
    )


for _name, _kind in KINDS.items():
    demo.add_command(_make_fault_command(_name, _kind))


@demo.command(
    epilog=_examples("heal", "heal n1 n3", "heal throttle n1"),
    context_settings={"ignore_unknown_options": True},  # they belong to FAULT
)
@click.argument("words", nargs=-1, metavar="[SOURCE [TARGET] | FAULT]")
def heal() -> None:
    """End link, disk and clock faults, and list conflicts.

    Without arguments, all such faults end. Give SOURCE to end only the faults that affect those
    nodes, or SOURCE and TARGET to end only the faults between them. To end one FAULT and keep the
    others, repeat the words that injected it. This does not start any node.
    """


@demo.command(epilog=_examples("start", "start n2"))
@click.argument("nodes", default="")
def start() -> None:
    """Restart or resume killed, wiped or paused nodes.

    Without NODES, this applies to all of them.
    """


@demo.command(epilog=_examples("recover"))
def recover() -> None:
    """End all faults, and wait for the replicas to converge."""


@demo.command(epilog=_examples("disable", "disable hinted-handoff anti-entropy"))
@click.argument("mechanisms", nargs=-1)
def disable() -> None:
    """Disable repair mechanisms on all nodes.

    MECHANISMS are hinted-handoff, read-repair and anti-entropy; the default is all three. They
    remain disabled until you run `enable` or restart the demo. Name hints-before-reads to keep
    hinted handoff, but stop delivering a key's hints before the key is read.
    """


@demo.command(epilog=_examples("enable", "enable read-repair"))
@click.argument("mechanisms", nargs=-1)
def enable() -> None:
    """Enable repair mechanisms on all nodes.

    MECHANISMS are hinted-handoff, read-repair, anti-entropy and hints-before-reads; the default is
    all of them.
    """


@demo.command(epilog=_examples("add"))
def add() -> None:
    """Add a node, and wait for rebalancing to finish."""


@demo.command(epilog=_examples("leave n6", "leave n4,n5"))
@click.argument("nodes")
def leave() -> None:
    """Transfer data away from nodes, then remove them."""


@demo.command(epilog=_examples("show"))
def show() -> None:
    """Show the nodes, active faults and availability."""
