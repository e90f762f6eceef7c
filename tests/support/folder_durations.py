"""A pytest plugin that adds the total time of each folder to the output of `--durations`."""

from collections import Counter
from pathlib import PurePosixPath

import pytest

_FOLDER_DEPTH = 3
"""Deeper folders count towards a parent such as `tests/unit/core`."""


def pytest_terminal_summary(terminalreporter, config):
    if config.option.durations is None:
        return
    durations_s = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                folder = PurePosixPath(report.fspath).parent
                durations_s["/".join(folder.parts[:_FOLDER_DEPTH])] += report.duration
    terminalreporter.write_sep("=", "time per folder, summed over all workers")
    for folder, duration_s in durations_s.most_common():
        terminalreporter.write_line(f"{duration_s:7.1f}s {folder}")
