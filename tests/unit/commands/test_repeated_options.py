"""No command drops a repeated option."""

import click
import pytest
from click.testing import CliRunner

from chaos.cli import main as lab
from chaos.commands import standalone_commands
from dynamo.cli import main
from dynamo.terminal.repeated_options import reject_repeated_options


def commands_in(command, path=()):
    yield path, command
    if isinstance(command, click.Group):
        for name in command.list_commands(None):
            yield from commands_in(command.get_command(None, name), (*path, name))


@pytest.mark.parametrize("root", [main, lab, standalone_commands])
def test_every_option_with_one_value_is_rejected_if_repeated(root, monkeypatch):
    monkeypatch.setattr(root, "invoke", lambda ctx: None)
    checked = 0
    for path, command in commands_in(root):
        for option in command.params:
            if isinstance(option, click.Option) and not (option.multiple or option.is_flag):
                words = [option.opts[0], *["1"] * option.nargs]
                result = CliRunner().invoke(root, [*path, *words, *words])
                assert result.exit_code == 2, (path, option)
                assert f"{option.opts[0]} was given 2 times" in result.output
                checked += 1
    assert checked


@pytest.mark.parametrize(
    "line",
    [
        "get b k --type a --type=b",
        "demo --data-dir a heal --data-dir b",
        "chaos run baseline --seed 1 --seed 2",
    ],
)
def test_repeat_is_rejected_in_any_spelling_and_position(line):
    result = CliRunner().invoke(main, line.split())
    assert (result.exit_code, "was given 2 times" in result.output) == (2, True)


@pytest.mark.parametrize(
    "line",
    [
        "import b f --key a --key b --replace --replace",
        "put b k --type t -- --type",
        "put b k v --type --type",
        "chaos exec --seed 1 -- program --seed 2",
        "get --no-such-option",
        "no-such-command --type a --type b",
    ],
)
def test_lists_flags_values_and_other_errors_are_left_to_the_command(line):
    reject_repeated_options(click.Context(main), line.split())
