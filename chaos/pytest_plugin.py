"""Loads the pytest plugin for `-p chaos.pytest_plugin`, or from a conftest's `pytest_plugins`."""

import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

if find_spec("pytest_dynamo_kv") is None:  # a source checkout that is not installed
    sys.path.append(str(Path(__file__).parent / "testing" / "plugin"))

import pytest_dynamo_kv
from pytest_dynamo_kv import dynamo_cluster, dynamo_simulation

__all__ = ["dynamo_cluster", "dynamo_simulation", "pytest_addoption"]


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Register the plugin exactly once.

    pytest may also load it from its entry point, either before or after this call.
    """
    if not pluginmanager.is_registered(pytest_dynamo_kv):
        pluginmanager.register(pytest_dynamo_kv)
        if not pluginmanager.has_plugin("dynamo"):
            pluginmanager.set_blocked("dynamo")
