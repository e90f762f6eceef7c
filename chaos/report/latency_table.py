"""The table that compares the latency of quorum settings, with and without the fault."""

from collections.abc import Sequence
from typing import Final

from chaos.checkers.findings import Latency, ModeLatency
from chaos.report.tables import TextTable
from chaos.report.words import NOTHING, make_printable

_COLUMNS: Final = (
    "latency in ms,\nmedian (p99)",
    "reads,\nno fault",
    "reads,\nfault",
    "writes,\nno fault",
    "writes,\nfault",
)

_TENTHS_BELOW_MS: Final = 10


def make_latency_tables(rows: Sequence[ModeLatency]) -> list[TextTable]:
    """A table for each fault, with a row for each mode."""
    faults = dict.fromkeys(row.fault for row in rows)
    return [_make_table([row for row in rows if row.fault == fault]) for fault in faults]


def _make_table(rows: Sequence[ModeLatency]) -> TextTable:
    samples = [latency.requests for row in rows for latency in row.latencies if latency]
    sizes = " to ".join(f"{size:,}" for size in sorted({min(samples), max(samples)}))
    return TextTable(
        make_printable(f"Latency: {rows[0].fault}"),
        f"Latency counts only successful requests, {sizes} in each cell.",
        _COLUMNS,
        tuple((make_printable(row.mode), *map(_format_cell, row.latencies)) for row in rows),
    )


def _format_cell(latency: Latency | None) -> str:
    if latency is None:
        return NOTHING
    return f"{_format_ms(latency.median_ms)} ({_format_ms(latency.p99_ms)})"


def _format_ms(time_ms: float) -> str:
    return f"{time_ms:.1f}" if round(time_ms, 1) < _TENTHS_BELOW_MS else f"{time_ms:.0f}"
