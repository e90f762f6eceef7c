"""Suggested commands survive being pasted into a shell."""

import subprocess
from pathlib import Path

import pytest

from dynamo.shell import shell_command


@pytest.mark.linux
@pytest.mark.slow
def test_shell_receives_each_word_unchanged():
    words = ["My Projects", "it's", '"$HOME"', "`id`;", "*", "~", "#", "", "http://[::1]:1", "a\\b"]
    command = shell_command("printf", "%s\n", *words, *(Path("/", word) for word in words))
    printed = subprocess.check_output(["sh", "-c", command], text=True)
    assert printed.splitlines() == [*words, *(str(Path("/", word)) for word in words)]


@pytest.mark.linux
@pytest.mark.parametrize(
    ("path", "argument"),
    [
        ("shop/n1", "shop/n1"),
        ("-old/n1", "./-old/n1"),
        ("region=eu/install", "./region=eu/install"),
        ("12:00/n1", "./12:00/n1"),
        ("/srv/12:00", "/srv/12:00"),
    ],
)
def test_path_is_not_mistaken_for_an_option_assignment_or_host(path, argument):
    assert shell_command(Path(path)) == argument
