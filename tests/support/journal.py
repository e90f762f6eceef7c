"""A pytest plugin that records results in a file, so that an interrupted run can be resumed.

The first line of the journal has the run's search options. Each further line has a test's ID, its
outcome and its duration. A resumed run uses the same seed, and leaves out the tests that passed.
"""

import json
from collections import defaultdict
from contextlib import suppress
from dataclasses import asdict

import pytest

from tests.search import Search


def read_journal(path):
    """The recorded `Search`, or None for a new journal, and the IDs of the tests that passed."""
    lines = path.read_bytes().splitlines() if path.exists() else []
    if not lines:
        return None, []
    try:
        search = Search(**json.loads(lines[0]))
    except (ValueError, TypeError):
        raise pytest.UsageError(f"{path} is not a test journal; choose another file") from None
    passed = []
    for line in lines[1:]:
        with suppress(ValueError):  # an interruption can leave an incomplete line
            result = json.loads(line)
            if result["passed"]:
                passed.append(result["test"])
    return search, passed


class Journal:
    """Appends each result once the test's teardown has ended."""

    def __init__(self, path, search):
        self._path = path
        self._reports = defaultdict(list)
        recorded, self.passed = read_journal(path)
        if recorded is None:
            path.write_text(json.dumps(asdict(search)))
        elif recorded != search:
            raise pytest.UsageError(
                f"{path} belongs to a run with other options, {recorded}; use those, or delete it"
            )

    def pytest_runtest_logreport(self, report):
        self._reports[report.nodeid].append(report)
        if report.when != "teardown":
            return
        phases = self._reports.pop(report.nodeid)
        result = {
            "test": report.nodeid,
            "passed": len(phases) >= 3 and all(phase.passed for phase in phases),
            "duration_s": round(sum(phase.duration for phase in phases), 2),
        }
        with self._path.open("a") as file:
            file.write(f"\n{json.dumps(result)}")

    def pytest_sessionfinish(self, session, exitstatus):
        """A resumed run succeeds if all of its tests had already passed."""
        if self.passed and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter):
        if self.passed:
            terminalreporter.write_line(
                f"Left out: tests that had already passed ({len(self.passed)})."
                f" Delete {self._path} to run them again."
            )
