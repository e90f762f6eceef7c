"""A rotating run leaves nothing out for long, and a resumed run repeats only unfinished tests."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests.search import SEARCH, SEEDS_PER_DAY, TURNS, Search, sized
from tests.support.journal import Journal, read_journal
from tests.support.selection import TESTS, cases_of_turn


@pytest.mark.parametrize("count", [1, 2, TURNS - 1, TURNS, TURNS + 1, 50])
def test_every_turn_has_a_case_and_consecutive_turns_have_all(count):
    cases = list(range(count))
    for first in range(20):
        runs = [cases_of_turn("test_a", cases, first + turn) for turn in range(TURNS)]
        assert all(0 < len(run) < count / TURNS + 1 for run in runs)
        assert set().union(*runs) == set(cases)


def test_module_has_its_large_sizes_on_one_day_of_each_rotation(monkeypatch):
    monkeypatch.setattr(SEARCH, "is_thorough", True)
    monkeypatch.setattr(SEARCH, "is_rotating", True)
    large_days = 0
    for day in range(TURNS):
        monkeypatch.setattr(SEARCH, "seed", day * SEEDS_PER_DAY)
        large_days += sized(0, thorough=1)
    assert large_days == 1


def record(journal, test, **phases):
    for when, passed in phases.items():
        report = SimpleNamespace(nodeid=test, when=when, passed=passed, duration=1)
        journal.pytest_runtest_logreport(report)


def test_only_tests_that_passed_every_phase_are_left_out(tmp_path):
    path = tmp_path / "journal"
    journal = Journal(path, Search(seed=7))
    record(journal, "passed", setup=True, call=True, teardown=True)
    record(journal, "failed", setup=True, call=False, teardown=True)
    record(journal, "leaked", setup=True, call=True, teardown=False)
    record(journal, "only set up", setup=True, teardown=True)
    record(journal, "interrupted", setup=True, call=True)
    path.write_text(path.read_text() + '\n{"test": "torn", "pas')
    record(Journal(path, Search(seed=7)), "resumed", setup=True, call=True, teardown=True)
    assert read_journal(path) == (Search(seed=7), ["passed", "resumed"])
    with pytest.raises(pytest.UsageError, match="other options"):
        Journal(path, Search(seed=7, is_thorough=True))


@pytest.mark.slow
def test_parallel_run_resumes_from_the_journal(tmp_path):
    def run(*options):
        command = [sys.executable, "-m", "pytest", "-q", "--thorough", "--rotate", __file__]
        command += [f"--journal={tmp_path / 'journal'}", f"--basetemp={tmp_path / 'run'}"]
        return subprocess.check_output([*command, *options], cwd=TESTS.parent, text=True)

    assert "6 passed" in run("-k", "every_turn")
    assert "1 passed" in run("-k", "every_turn or large_sizes", "-n", "2")
    assert "had already passed (7)" in run("-k", "every_turn or large_sizes", "-n", "2")
