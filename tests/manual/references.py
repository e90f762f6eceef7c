"""Makes the references of commands, settings and metrics: `python -m tests.manual.references`."""

import asyncio
import dataclasses
import inspect
import json
import re
import tempfile
from pathlib import Path
from typing import get_type_hints

import aiohttp
import click

from chaos.cli import main as lab
from dynamo.cli import main
from dynamo.config import ClusterConfig, NodeConfig
from dynamo.credentials import read_login
from dynamo.local.cluster import LocalCluster
from tests.cluster.harness import free_base_port

DOCS = Path(__file__).parents[2] / "docs"

_MADE = "<!-- Made from the code by `python -m tests.manual.references`. Do not edit. -->"

_ENVIRONMENT = """\
## Environment variables

A variable replaces a setting of the file, so that one file or image serves all nodes. Its name is
the setting in capitals after `DYNAMO_`, or for `[cluster]` after `DYNAMO_CLUSTER_`.

| kind | example |
|---|---|
| text, without quotes | `DYNAMO_NODE_ID=n1`, `DYNAMO_CLUSTER_NAME=shop` |
| number, switch | `DYNAMO_HTTP_PORT=8080`, `DYNAMO_READ_REPAIR=false` |
| list, with commas | `DYNAMO_SEEDS=n1@10.0.0.1:9098,n2@10.0.0.2:9098` |
| table, as in TOML | `DYNAMO_CLUSTER_BUCKET_DEFAULTS={ n_val = 1 }` |

An empty variable is ignored, and so is a port `tcp://...`, which Kubernetes sets for a service. The
log names the variables that are used, and warns of unknown ones. Quotes and blanks around a text
count as part of it, with a warning; a new data directory with such a name is refused.
Commands with `--config` read them too. The nodes of `dynamo up` do not."""


def _table(*rows):
    head, *body = (
        "| " + " | ".join(" ".join(cell.split()).replace("|", "\\|") for cell in row) + " |"
        for row in rows
    )
    return "\n".join([head, "|" + "---|" * len(rows[0]), *body])


def _page(*parts):
    return "\n\n".join(part for part in (_MADE, *parts) if part) + "\n"


def _default(field):
    if field.default_factory is not dataclasses.MISSING:
        return f"`{json.dumps(field.default_factory())}`"
    return "required" if field.default is dataclasses.MISSING else f"`{json.dumps(field.default)}`"


def _settings(config):
    attributes = inspect.getdoc(config).partition("Attributes:\n")[2]
    meanings = dict(re.findall(r"^    (\w+): (.*(?:\n {8}.*)*)", attributes, re.M))
    hints = get_type_hints(config, include_extras=True)
    return _table(
        ("setting", "default", "meaning", "allowed"),
        *(
            (
                f"`{f.name}`",
                _default(f),
                meanings[f.name],
                hints[f.name].__metadata__[0].description,
            )
            for f in dataclasses.fields(config)
        ),
    )


def settings_page():
    return _page(
        "# Settings",
        "A node reads these from the TOML file in `dynamo serve --config FILE`. `dynamo config`"
        " prints such a file,\nand [Deployment](../operate/deployment.md) says which to set first.",
        "## `[cluster]`",
        "These must be equal on all nodes.",
        _settings(ClusterConfig),
        "## `[node]`",
        "These may differ between nodes. A change takes effect at the next start.",
        _settings(NodeConfig),
        _ENVIRONMENT,
    )


def _commands(context):
    """The contexts of all commands below one, each group before its commands."""
    group = context.command
    for name in group.list_commands(context) if isinstance(group, click.Group) else ():
        # `dynamo chaos` hands its arguments on, because the lab's packages are optional.
        command = lab if name == "chaos" else group.get_command(context, name)
        if not command.hidden:
            below = click.Context(command, parent=context, info_name=name)
            yield below
            yield from _commands(below)


def _options(context):
    records = (
        option.get_help_record(context)
        for option in context.command.params
        if isinstance(option, click.Option)
    )
    return [(f"`{record[0]}`", record[1]) for record in records if record]


def _text(help_text):
    """Help as Markdown. Paragraphs that click does not rewrap keep their lines."""
    paragraphs = inspect.cleandoc(help_text or "").split("\n\n")
    return "\n\n".join(
        f"```text\n{text[2:]}\n```" if text.startswith("\b\n") else text for text in paragraphs
    )


def _section(context, common):
    command = context.command
    usage = " ".join([context.command_path, *command.collect_usage_pieces(context)])
    options = _options(context)
    own = [option for option in options if option not in common]
    shared = ", ".join(
        f"`{name.strip('`').split()[0]}`" for name, _ in options if (name, _) in common
    )
    return [
        f"{'#' * min(len(context.command_path.split()), 3)} {context.command_path}",
        f"`{usage}`",
        _text(command.help),
        own and _table(("option", "meaning"), *own),
        shared and f"[Common options](#common-options): {shared}.",
        _text(command.epilog),
    ]


def commands_page():
    root = click.Context(main, info_name="dynamo")
    contexts = list(_commands(root))
    options = [option for context in contexts for option in _options(context)]
    common = [option for option in dict.fromkeys(options) if options.count(option) > 5]
    index = (
        (f"[`{one.info_name}`](#dynamo-{one.info_name})", one.command.get_short_help_str(200))
        for one in contexts
        if one.parent is root
    )
    return _page(
        "# Commands",
        "`dynamo COMMAND --help` prints the same.",
        _table(("command", "what it does"), *index),
        "## Common options",
        _table(("option", "meaning"), *common),
        *(part for context in contexts for part in _section(context, common)),
    )


async def scrape(directory):
    """`/metrics` of a real node that has them all: it is locked, and serves Redis clients."""
    port = free_base_port(1)
    async with LocalCluster(directory, nodes=1, base_port=port, secure=True, serves_redis=True):
        user, password = read_login(directory / "admin.login")
        url = f"http://{user}:{password}@127.0.0.1:{port}/metrics"
        async with aiohttp.request("GET", url, raise_for_status=True) as answer:
            return await answer.text()


def metrics_page(scraped):
    described = re.findall(r"^# HELP (dynamo_\w+) (.*)\n# TYPE \1 (\w+)$", scraped, re.M)
    return _page(
        "# Metrics",
        "Each node serves these at `/metrics`, beside the usual `process_` metrics. Counters begin"
        " at 0 when it\nstarts. [Monitoring](../operate/monitoring.md#prometheus)"
        " says what to alert on.",
        _table(
            ("metric", "type", "meaning"),
            *((f"`{name}`", kind, meaning) for name, meaning, kind in sorted(described)),
        ),
    )


PAGES = {"reference/commands.md": commands_page, "reference/settings.md": settings_page}

if __name__ == "__main__":
    for name, make in PAGES.items():
        (DOCS / name).write_text(make())
    with tempfile.TemporaryDirectory() as temporary:
        (DOCS / "reference/metrics.md").write_text(
            metrics_page(asyncio.run(scrape(Path(temporary))))
        )
