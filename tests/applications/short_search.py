"""A pytest plugin that limits an example's search to the fault kinds in `$SEARCHED_FAULTS`."""

import inspect
import os

import pytest


def pytest_itemcollected(item):
    faults = os.environ["SEARCHED_FAULTS"].split()
    if "under_faults" in inspect.getsource(item.function):
        item.add_marker(pytest.mark.dynamo_faults(faults=faults, pairs=2))
