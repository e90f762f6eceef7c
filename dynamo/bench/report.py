"""The result of a run as a table for the terminal and as JSON."""

import json
import platform
import sysconfig
from collections.abc import Mapping
from dataclasses import asdict, replace

from rich.console import Group
from rich.table import Table
from rich.text import Text

from dynamo.bench.plan import BenchPlan
from dynamo.bench.summary import BenchSummary, OperationSummary
from dynamo.credentials import Credentials


def describe_interpreter() -> str:
    """The Python version and build. Results from different builds are not comparable."""
    built = describe_optimisations(sysconfig.get_config_var("CONFIG_ARGS"))
    return f"{platform.python_implementation()} {platform.python_version()}, {built}"


def describe_optimisations(configured: str | None) -> str:
    """Describe whether Python was built with PGO and LTO, given the arguments of `configure`."""
    if configured is None:
        return "optimisations unknown"
    given = {word.strip("'") for word in configured.split()}
    has = {
        "PGO": given & {"--enable-optimizations", "--enable-optimizations=yes"},
        "LTO": {word for word in given if word.startswith("--with-lto")} - {"--with-lto=no"},
    }
    if used := [name for name, words in has.items() if words]:
        return f"built with optimisations ({', '.join(used)})"
    # Do not claim "unoptimised": some distributions optimise without these `configure` flags.
    return "configured without --enable-optimizations"


def to_json(plan: BenchPlan, summary: BenchSummary) -> str:
    """The parameters and the result as one JSON object."""
    parameters = asdict(replace(plan, credentials=Credentials()))
    del parameters["credentials"]
    document = {
        "plan": parameters,
        "result": asdict(summary),
        "interpreter": describe_interpreter(),
    }
    return json.dumps(document, indent=2)


def to_table(summary: BenchSummary) -> Group:
    """The result as a table, followed by lines with totals, failures, CPU and memory."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    table.add_column("")
    for title in ("ok", "failed", "ok/s"):
        table.add_column(title, justify="right")
    for title in ("mean", "p50", "p90", "p99", "p99.9", "max"):
        table.add_column(f"{title} ms", justify="right")
    for name, operation in summary.operations.items():
        if operation.ok or operation.failed:
            table.add_row(name, *_cells(operation))
    lines = (Text(line, no_wrap=True, overflow="ignore") for line in _summary_lines(summary))
    return Group(table, *lines)


def to_table_by_second(summary: BenchSummary) -> Table:
    """The request counts and latencies of each second, for reads and writes together."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    for title in ("second", "ok", "failed", "p50 ms", "p99 ms", "max ms"):
        table.add_column(title, justify="right")
    for second in summary.seconds:
        times = (
            "-" if ms is None else f"{ms:.2f}"
            for ms in (second.p50_ms, second.p99_ms, second.max_ms)
        )
        table.add_row(str(second.second), f"{second.ok:,}", f"{second.failed:,}", *times)
    return table


def _cells(operation: OperationSummary) -> list[str]:
    cells = [f"{operation.ok:,}", f"{operation.failed:,}", f"{operation.ok_per_s:,.0f}"]
    times = operation.latencies
    if times is None:
        return [*cells, *["-"] * 6]
    values = (times.mean_ms, times.p50_ms, times.p90_ms, times.p99_ms, times.p999_ms, times.max_ms)
    return [*cells, *(f"{value:.2f}" for value in values)]


def _summary_lines(summary: BenchSummary) -> list[str]:
    lines = [
        f"total: {summary.ok:,} ok and {summary.failed:,} failed in {summary.duration_s:g} s,"
        f" {summary.ok_per_s:,.0f} ok/s"
    ]
    for name, operation in summary.operations.items():
        if operation.late:
            lines.append(f"{name}, responses after the deadline: {operation.late:,}")
        bad = {status: count for status, count in operation.statuses.items() if status >= 300}
        if bad:
            lines.append(f"{name}, non-2xx responses: {_format_counts(bad)}")
        if operation.failures:
            lines.append(f"{name}, no response: {_format_counts(operation.failures)}")
    if summary.dials_failed:
        lines.append(f"failed connections (nothing sent): {_format_counts(summary.dials_failed)}")
    if summary.never_sent:
        lines.append(
            f"scheduled but not sent, because no connection was free: {summary.never_sent:,}"
        )
    nodes_us = summary.cpu.nodes_us
    nodes = (
        f"unknown ({summary.cpu.unknown})"
        if nodes_us is None
        else f"{nodes_us:.0f} us ({len(summary.cpu.node_pids)} processes)"
    )
    lines.append(
        f"CPU per operation: all nodes {nodes}, load generator {summary.cpu.load_us:.1f} us"
    )
    if summary.rss_bytes_max:
        held = ", ".join(f"{rss / 2**20:.0f}" for rss in summary.rss_bytes_max.values())
        lines.append(f"peak memory per node: {held} MiB")
    lines.append(f"load generator interpreter: {describe_interpreter()}")
    return lines


def _format_counts(counts: Mapping[int, int] | Mapping[str, int]) -> str:
    return ", ".join(f"{name}: {count:,}" for name, count in counts.items())
