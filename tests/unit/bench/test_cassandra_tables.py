"""The tables of the comparison with Cassandra."""

import pytest

from tests.benchmarks.cassandra_tables import closed_loop_table, open_loop_table
from tests.benchmarks.socket_load import Outcome
from tests.benchmarks.store_loads import Run


def run_of(requests, latency_s, cpu_us=100.0):
    return Run(Outcome([latency_s] * requests, [], 1.0), cpu_us, 0.0)


def cells_of(table):
    return [cell.strip() for cell in table.splitlines()[2].split("|")[2:-1]]


def test_only_losing_cells_are_bold():
    table = closed_loop_table({"PUT": ([run_of(900, 0.001, 300.0)], [run_of(1000, 0.002, 200.0)])})
    assert cells_of(table)[:3] == ["**900; 1,000**", "**300 µs; 200 µs**", "1.0 ms; 2.0 ms"]


@pytest.mark.parametrize(
    ("runs", "requests", "is_shown"), [(3, 33_334, True), (3, 33_333, False), (2, 50_000, False)]
)
def test_p999_is_shown_only_with_enough_runs_and_requests(runs, requests, is_shown):
    both = [run_of(requests, 0.004)] * runs, [run_of(50_000, 0.005)] * runs
    assert (cells_of(open_loop_table({"calm": both}, 500))[3] == "4.0 ms; 5.0 ms") == is_shown
