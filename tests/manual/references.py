"""Generates the reference pages. Run it with `python -m tests.manual.references`."""

import asyncio
import dataclasses
import inspect
import json
import re
import tempfile
from collections import Counter
from pathlib import Path
from typing import get_type_hints

import aiohttp
import click

from chaos.cli import main as lab
from chaos.faults.kinds import KINDS
from dynamo.cli import _HELP_SECTIONS, main
from dynamo.credentials import read_login_file
from dynamo.local.cluster import LocalCluster
from dynamo.settings.schema import ClusterConfig, NodeConfig
from tests.manual.http_reference import http_reference_page, openapi_file
from tests.manual.python_reference import python_reference_page
from tests.support.processes import free_base_port

DOCS = Path(__file__).parents[2] / "docs"

_MADE = "<!-- Made from the code by `python -m tests.manual.references`. Do not edit. -->"

_SECONDS = "a number of seconds from 0.01 to 3600"
_BYTES = "an integer number of bytes, from 1 MiB (1048576) to 64 TiB"
_USUAL_VALUES = {
    _SECONDS,
    _BYTES,
    f"{_SECONDS}, or 0",
    "true or false",
    'a path, or ""',
    "a table of bucket properties",
    "the path of a directory",
    "a host name or address without a port",
    'a host name or address without a port, or ""',
    "a port from 1 to 65535",
    "a port from 1 to 65535, or 0 for none",
}
"""Allowed values that the page of settings states once, or that a setting's meaning implies."""

_CONNECTION_OPTIONS = ("--node", "--user", "--login-file", "--ca-file", "--config")

_REPEATED_WORDS_MAX = 12
"""Options with a longer description refer to the first command that has them."""

_ENVIRONMENT = """\
## Environment variables

Environment variables override the settings file, so all nodes can share one file or image. The
variable name is the setting name in upper case, prefixed with `DYNAMO_` for `[node]` settings or
`DYNAMO_CLUSTER_` for `[cluster]` settings.

| Type | Example |
|---|---|
| String, without quotes | `DYNAMO_NODE_ID=n1`, `DYNAMO_CLUSTER_NAME=shop` |
| Number or boolean | `DYNAMO_HTTP_PORT=8080`, `DYNAMO_READ_REPAIR=false` |
| Comma-separated list | `DYNAMO_SEEDS=n1@10.0.0.1:9098,n2@10.0.0.2:9098` |
| TOML inline table | `DYNAMO_CLUSTER_BUCKET_DEFAULTS={ n_val = 1 }` |

Empty variables are ignored, as are port values of the form `tcp://...`, which Kubernetes sets for
services. A node logs the variables that it uses. It refuses to start if a name is a near miss of a
setting, such as `DYNAMO_LOGIN`, and warns about other unknown ones. Quotes or whitespace around a
string are treated as part of the value: a node that has data warns, and a new one refuses to start.

Commands that connect with `--config` also read these variables. Nodes started by `dynamo up` ignore
them, except for those that begin with `DYNAMO_ALLOW_`."""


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


def _bullets(items):
    return "\n".join(f"* {name}: {' '.join(text.split())}" for name, text in items)


def _settings(config):
    attributes = inspect.getdoc(config).partition("Attributes:\n")[2]
    meanings = dict(re.findall(r"^    (\w+): (.*(?:\n {8}.*)*)", attributes, re.M))
    hints = get_type_hints(config, include_extras=True)
    rows = []
    for field in dataclasses.fields(config):
        meaning = meanings[field.name]
        allowed = hints[field.name].__metadata__[0].description
        choices = re.findall(r'"\w+"', allowed)
        is_redundant = allowed in _USUAL_VALUES or (
            choices and all(one in meaning for one in choices)
        )
        text = meaning if is_redundant else f"{meaning} Allowed: {allowed}."
        rows.append((f"`{field.name}`", _default(field), text))
    return _table(("Setting", "Default", "Description"), *rows)


def settings_page():
    return _page(
        "# Settings",
        "A node reads its settings from the TOML file passed to `dynamo serve --config FILE`."
        " `dynamo config` prints a sample file,\nand [Deployment](../operate/deployment.md)"
        " explains which settings to configure first.",
        f"Unless stated otherwise, a duration must be {_SECONDS},\nand a size must be {_BYTES}.\n"
        "Ports range from 1 to 65535. A host is a host name or IP address, without a port.",
        "## `[cluster]`",
        "Except for `quorum_unit`, these settings must be identical on all nodes.",
        _settings(ClusterConfig),
        "## `[node]`",
        "These settings can differ between nodes. Changes take effect when the node restarts.",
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
    """By the option's first name, its declaration and its help."""
    records = (
        option.get_help_record(context)
        for option in context.command.params
        if isinstance(option, click.Option)
    )
    return {
        declaration.split()[0]: (f"`{declaration.removesuffix(' RANGE')}`", meaning)
        for declaration, meaning in filter(None, records)
    }


def _find_common_options(contexts):
    """For each name, the meaning that most commands give it, if they are three or more."""
    counts = Counter(item for context in contexts for item in _options(context).items())
    common = {}
    for (name, option), count in counts.most_common():
        if count >= 3:
            common.setdefault(name, option)
    return common


def _split_options(context, common):
    """The command's own options, and the names of the common ones that it takes."""
    options = _options(context)
    shared = [name for name, option in options.items() if common.get(name) == option]
    return [option for name, option in options.items() if name not in shared], shared


def _describe_own_options(context, contexts, common):
    """A command's own options. Those that an earlier command has too are described only there."""
    own, _ = _split_options(context, common)
    references = []
    for earlier in contexts[: contexts.index(context)]:
        same = [option for option in own if option in _split_options(earlier, common)[0]]
        is_long = sum(len(meaning.split()) for _, meaning in same) > _REPEATED_WORDS_MAX
        if is_long and not _is_fault_verb(earlier):
            own = [option for option in own if option not in same]
            names = ", ".join(declaration for declaration, _ in same)
            references.append((names, f"As for {_link_command(earlier)}."))
    return _bullets(own + references)


def _link_command(context):
    return f"[`{context.command_path}`](#{context.command_path.replace(' ', '-')})"


def _name_options(names):
    connects = set(_CONNECTION_OPTIONS) <= set(names)
    others = [f"`{name}`" for name in names if not (connects and name in _CONNECTION_OPTIONS)]
    return ", ".join(["[connection](#connection-options)"] * connects + others)


def _text(help_text):
    """Help as Markdown, without its examples. What click does not rewrap keeps its lines."""
    paragraphs = inspect.cleandoc(help_text or "").split("\n\n")
    return "\n\n".join(
        f"```text\n{text[2:]}\n```" if text.startswith("\b\n") else text
        for text in paragraphs
        if not text.startswith(("\b\nExample", "\b\nTo get started"))
    )


def _arguments(context):
    arguments = " ".join(context.command.collect_usage_pieces(context)[1:])
    return "" if isinstance(context.command, click.Group) else arguments


def _is_fault_verb(context):
    return context.parent.info_name == "demo" and context.info_name in KINDS


def _fault_verbs(contexts, common, inherited):
    """The demo's faults in one list, since the page on faults describes each."""
    items = []
    for context in filter(_is_fault_verb, contexts):
        own, shared = _split_options(context, common)
        shared = _name_options([name for name in shared if name not in inherited])
        parts = [f"{shared}."] if shared else []
        parts += [f"{declaration}: {' '.join(meaning.split())}" for declaration, meaning in own]
        usage = f"* `{context.info_name} {_arguments(context)}`"
        items.append(f"{usage}: {' '.join(parts)}" if parts else usage)
    introduction = "These subcommands inject a [fault](faults.md), and take the following options:"
    return items and [introduction, "\n".join(items)]


def _earlier_twin(context, contexts):
    """An earlier command with the same help, arguments and options, if there is one."""

    def describe(one):
        return _text(one.command.help), _arguments(one), _options(one)

    earlier = contexts[: contexts.index(context)]
    return next((one for one in earlier if describe(one) == describe(context)), None)


def _sections(context, contexts, common, inherited=()):
    """A command and its subcommands. What all of these take is stated once, at the group."""
    command, arguments = context.command, _arguments(context)
    _, shared = _split_options(context, common)
    shared = [name for name in shared if name not in inherited]
    below = [one for one in contexts if one.parent is context]
    taken = [_split_options(one, common)[1] for one in below]
    of_all = [name for name in common if taken and all(name in names for names in taken)]
    yield f"{'#' * min(len(context.command_path.split()), 3)} {context.command_path}"
    if twin := _earlier_twin(context, contexts):
        yield f"Works like {_link_command(twin)}."
        return
    yield arguments and f"Arguments: `{arguments}`"
    yield _text(command.help)
    yield _describe_own_options(context, contexts, common)
    yield shared and f"Options: {_name_options(shared)}."
    yield of_all and f"Options for all subcommands: {_name_options(of_all)}."
    yield _text(command.epilog)
    yield from _fault_verbs(below, common, of_all)
    for one in below:
        if not _is_fault_verb(one):
            yield from _sections(one, contexts, common, of_all)


def command_contexts():
    return list(_commands(click.Context(main, info_name="dynamo")))


def commands_page():
    contexts = command_contexts()
    common = _find_common_options(contexts)
    index = (
        (heading, ", ".join(f"[`{name}`](#dynamo-{name})" for name in names))
        for heading, names in _HELP_SECTIONS.items()
    )
    return _page(
        "# Commands",
        "`dynamo COMMAND --help` prints the same information, with examples.",
        _bullets(index),
        "## Common options",
        "The entry for each command lists which of these options it accepts.",
        _bullets(common[name] for name in sorted(common) if name not in _CONNECTION_OPTIONS),
        "### Connection options",
        _bullets(common[name] for name in _CONNECTION_OPTIONS),
        *(
            part
            for context in contexts
            if context.parent.parent is None
            for part in _sections(context, contexts, common)
        ),
    )


async def scrape(directory):
    """`/metrics` of a real node that has them all: it is locked, and serves Redis clients."""
    port = free_base_port(1)
    async with LocalCluster(directory, nodes=1, base_port=port, secure=True, serves_redis=True):
        user, password = read_login_file(directory / "admin.login")
        url = f"http://{user}:{password}@127.0.0.1:{port}/metrics"
        async with aiohttp.request("GET", url, raise_for_status=True) as answer:
            return await answer.text()


def metrics_page(scraped):
    described = re.findall(r"^# HELP (dynamo_\w+) (.*)\n# TYPE \1 (\w+)$", scraped, re.M)
    metrics = []
    for name, meaning, kind in sorted(described):
        is_usual = kind == ("counter" if name.endswith("_total") else "gauge")
        label = f"`{name}`" if is_usual else f"`{name}` ({kind})"
        metrics.append((label, meaning))
    return _page(
        "# Metrics",
        "Each node serves these at `/metrics`, beside the usual `process_` metrics. A name that"
        " ends in `_total` is a counter,\nwhich begins at 0 when the node starts. The others are"
        " gauges, unless they are marked.\n[Monitoring](../operate/monitoring.md#prometheus)"
        " says what to alert on.",
        _bullets(metrics),
    )


PAGES = {
    "reference/http-api.md": http_reference_page,
    "reference/python-api.md": python_reference_page,
    "reference/openapi.json": openapi_file,
    "reference/commands.md": commands_page,
    "reference/settings.md": settings_page,
}

if __name__ == "__main__":
    for name, make in PAGES.items():
        (DOCS / name).write_text(make())
    with tempfile.TemporaryDirectory() as temporary:
        (DOCS / "reference/metrics.md").write_text(
            metrics_page(asyncio.run(scrape(Path(temporary))))
        )
