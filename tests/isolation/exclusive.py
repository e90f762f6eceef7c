"""Pauses the other xdist workers while a test marked `exclusive` runs.

The workers share a readers-writer lock. Exclusive tests run first, and a worker keeps the lock
between consecutive ones, so that workers do not sit idle waiting for a long ordinary test to end.
Each wait is bounded by the timeout of the test that holds the lock.
"""

import fcntl
from pathlib import Path

import pytest


class MachineLock:
    """A pytest plugin that holds the lock while its worker runs a test."""

    def __init__(self, directory):
        self._lock = (directory / "machine.lock").open("w")
        # A worker holds the turnstile while it waits, so that later tests cannot overtake it.
        self._turnstile = (directory / "turnstile.lock").open("w")
        self._is_held = False

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # excludes the wait from the test's timeout
    def pytest_runtest_protocol(self, item, nextitem):
        if not self._is_held:
            fcntl.flock(self._turnstile, fcntl.LOCK_EX)
            fcntl.flock(self._lock, fcntl.LOCK_EX if _is_exclusive(item) else fcntl.LOCK_SH)
            fcntl.flock(self._turnstile, fcntl.LOCK_UN)
        try:
            return (yield)
        finally:
            self._is_held = _is_exclusive(item) and _is_exclusive(nextitem)
            if not self._is_held:
                fcntl.flock(self._lock, fcntl.LOCK_UN)

    def pytest_sessionfinish(self):
        self._lock.close()
        self._turnstile.close()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if hasattr(config, "workerinput") and any(map(_is_exclusive, items)):
        items.sort(key=_is_exclusive, reverse=True)
        config.pluginmanager.register(MachineLock(Path(config.option.basetemp).parent))


def _is_exclusive(item):
    return item is not None and item.get_closest_marker("exclusive") is not None
