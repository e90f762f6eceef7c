"""Commands start quickly, because they import only what they need."""

import os
import subprocess
import sys

import click
import pytest

from dynamo.cli import _HELP_SECTIONS, main

PRINT_MODULES_AT_EXIT = """
import atexit, sys
atexit.register(lambda: print("modules:", *sys.modules))
from dynamo.cli import main
main(prog_name="dynamo")
"""

COMMAND_LIST_MODULES = {
    "dynamo",
    "dynamo.cli",
    "dynamo.core",
    "dynamo.core.ids",
    "dynamo.errors",
    "dynamo.process",
    "dynamo.process.missing_streams",
    "dynamo.system",
    "dynamo.terminal",
    "dynamo.terminal.repeated_options",
    "dynamo.terminal.streams",
    "dynamo.terminal.suggestions",
    "dynamo.terminal.text",
    "dynamo.version",
}

COMPLETION = {"_DYNAMO_COMPLETE": "zsh_complete", "COMP_WORDS": "dynamo ", "COMP_CWORD": "1"}


def imported_modules(directory, *arguments, **variables):
    done = subprocess.run(
        [sys.executable, "-c", PRINT_MODULES_AT_EXIT, *arguments],
        cwd=directory,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert "Traceback" not in done.stderr
    return set(done.stdout.partition("modules:")[2].split())


def within(modules, *packages):
    prefixes = tuple(f"{package}." for package in packages)
    return {name for name in modules if f"{name}.".startswith(prefixes)}


@pytest.mark.slow
@pytest.mark.parametrize(("arguments", "variables"), [(["--help"], {}), ([], COMPLETION)])
def test_listing_commands_imports_none_of_them(tmp_path, arguments, variables):
    modules = imported_modules(tmp_path, *arguments, **variables)
    assert within(modules, "dynamo", "chaos") == COMMAND_LIST_MODULES
    assert within(modules, "aiohttp", "asyncio", "msgspec", "rich", "ssl") == set()


@pytest.mark.slow
@pytest.mark.parametrize("command", ["get", "counter", "keys"])
def test_key_command_imports_only_the_client(tmp_path, command):
    modules = imported_modules(tmp_path, command, "--help")
    assert "dynamo.client.client" in modules
    server = ("dynamo.node", "dynamo.http", "dynamo.settings", "dynamo.core.objects", "aiohttp.web")
    assert within(modules, *server, "chaos", "rich.console") == set()


def test_listed_summaries_match_the_commands():
    context = click.Context(main)
    listed = {name: text for section in _HELP_SECTIONS.values() for name, text in section.items()}
    assert listed == {
        name: main.get_command(context, name).get_short_help_str(limit=sys.maxsize)
        for name in main.list_commands(context)
    }


@pytest.mark.parametrize("incomplete", ["", "bu", "-", "missing"])
def test_completion_matches_that_of_the_imported_commands(incomplete):
    context = click.Context(main)
    expected = click.Group.shell_complete(main, context, incomplete)
    actual = main.shell_complete(context, incomplete)
    assert [(item.value, item.help) for item in actual] == [
        (item.value, item.help) for item in expected
    ]
