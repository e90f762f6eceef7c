"""Gives a test that is marked `exclusive` the machine: the other workers of xdist wait meanwhile.

The workers share a readers-writer lock. Exclusive tests come first and keep the lock from one to
the next, so that nobody idles until a long test has ended. The holder's timeout bounds each wait.
"""

import fcntl
from pathlib import Path

import pytest


class MachineLock:
    """One worker's side of the lock, as a plugin."""

    def __init__(self, directory):
        self._lock = (directory / "machine.lock").open("w")
        # Whoever waits for the lock holds this one, so that later tests do not overtake.
        self._turnstile = (directory / "turnstile.lock").open("w")
        self._is_held = False

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # the wait is no part of the test's timeout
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
