"""Every planted bug still applies. Most are otherwise used only by thorough tests."""

import importlib
import inspect
from pathlib import Path

import pytest

FILES = sorted((Path(__file__).parents[1] / "planted").glob("*bugs.py"))


@pytest.mark.parametrize("name", [file.stem for file in FILES])
def test_every_bug_can_still_be_planted(name):
    module = importlib.import_module(f"tests.planted.{name}")
    bugs = [
        function
        for called, function in inspect.getmembers(module, inspect.isfunction)
        if function.__module__ == module.__name__
        and not called.startswith("_")
        and not inspect.signature(function).parameters
    ]
    assert bugs
    for bug in bugs:
        with bug():
            pass
