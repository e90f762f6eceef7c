"""A report hook is left out of a search's runs only if it is recognized as an observer."""

import runpy

import pytest

from chaos.testing.fixtures.report_observers import is_observer

PLUGIN = """
import json, pytest

def verify(): ...

def hook(item, call):
    outcome = yield
    report = outcome.get_result()
    {statement}
"""


def load_hook(directory, statement):
    (path := directory / "plugin.py").write_text(PLUGIN.format(statement=statement))
    return runpy.run_path(str(path))["hook"]


def test_hook_that_prints_the_outcome_is_an_observer(tmp_path):
    assert is_observer(load_hook(tmp_path, "print(json.dumps([item.nodeid, report.outcome]))"))


@pytest.mark.parametrize(
    "statement",
    [
        "report.outcome = 'failed'",
        "setattr(report, 'outcome', 'failed')",
        "alias = report; alias.__dict__.update(outcome='failed')",
        "setattr(call, 'excinfo', None)",
        "outcome.force_exception(ValueError())",
        "item.checker.verify()",
        "verify()",
        "pytest.fail()",
        "import checks; checks.verify()",
        "assert report.duration < 1",
    ],
)
def test_hook_that_may_fail_a_test_is_not_an_observer(tmp_path, statement):
    assert not is_observer(load_hook(tmp_path, statement))


def test_hook_without_source_is_not_an_observer():
    assert not is_observer(eval("lambda: None"))
