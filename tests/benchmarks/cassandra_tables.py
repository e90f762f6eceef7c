"""The Markdown tables of `against_cassandra.py`.

In each cell this store comes first and Cassandra second, in bold where this store loses.
Every percentile is calculated from the successful requests of all runs together.
"""

from statistics import median

from tests.benchmarks.socket_load import Outcome

P999_REQUESTS_MIN = 100_000
P999_RUNS_MIN = 3


def closed_loop_table(lines):
    """`lines` has, by title, the runs of both stores. Rates and costs are medians of the runs."""

    def medians(both, figure):
        return [median(map(figure, runs)) for runs in both]

    rows = [
        (
            title,
            _cell(medians(both, _rate), "", is_more_better=True),
            _cell(medians(both, lambda run: run.cpu_us), " µs"),
            _cell([pooled(runs).percentile_ms(99) for runs in both], " ms"),
            _pair(medians(both, lambda run: run.disk_read_bytes / 1000), " kB"),
            _cell(_failures(both), ""),
        )
        for title, both in lines.items()
    ]
    heads = "requests/s", "CPU of all nodes, per request", "p99", "read from disk, per request"
    return _table(("as fast as the clients can", *heads, "failed"), rows)


def open_loop_table(lines, rate):
    """`lines` as above. The percentiles are those of the requests of all runs together."""
    rows = []
    for title, both in lines.items():
        outcomes = [pooled(runs) for runs in both]
        cpu_us = [[run.cpu_us for run in runs] for runs in both]
        percentiles = [
            _cell([outcome.percentile_ms(percent) for outcome in outcomes], " ms")
            for percent in (50, 99, 99.9)
        ]
        by_run = "; ".join(
            _range([run.outcome.percentile_ms(99.9) for run in runs]) for runs in both
        )
        answered = min(len(outcome.latencies_s) for outcome in outcomes)
        if answered < P999_REQUESTS_MIN or len(both[0]) < P999_RUNS_MIN:
            percentiles[-1] = by_run = f"too few: {answered:,} in {len(both[0])} runs"
        cpu = "" if None in cpu_us[0] else _cell([*map(median, cpu_us)], " µs")
        rows.append((title, cpu, *percentiles, by_run, _cell(_failures(both), "")))
    heads = "CPU per request", "median", "p99", "p99.9", "p99.9 of single runs", "failed"
    return _table((f"mixed load at {rate:g} requests a second", *heads), rows)


def sweep_table(lines):
    """`lines` has, by offered rate, the runs of both stores."""
    rows = [
        (
            f"{rate:,g}",
            _cell([median(map(_rate, runs)) for runs in both], "", is_more_better=True),
            _cell([median(run.cpu_us for run in runs) for runs in both], " µs"),
            *(_cell([pooled(runs).percentile_ms(at) for runs in both], " ms") for at in (50, 99)),
            _cell(_failures(both), ""),
        )
        for rate, both in lines.items()
    ]
    heads = "offered requests/s", "completed", "CPU per request", "median", "p99", "failed"
    return _table(heads, rows)


def disk_table(lines):
    """`lines` has, by title, the bytes for a key in both stores."""
    rows = [(title, _cell(both, " bytes")) for title, both in lines.items()]
    return _table(("data files of one node", "for a key"), rows)


def _rate(run):
    return len(run.outcome.latencies_s) / run.outcome.duration_s


def _failures(both):
    return [sum(len(run.outcome.failures) for run in runs) for runs in both]


def pooled(runs):
    return Outcome(sorted(one for run in runs for one in run.outcome.latencies_s), [], 0)


def _number(value):
    return f"{value:,.0f}" if value >= 19.95 or isinstance(value, int) else f"{value:.1f}"


def _range(values_ms):
    return f"{_number(min(values_ms))} to {_number(max(values_ms))} ms"


def _pair(both, unit):
    return "; ".join(f"{_number(value)}{unit}" for value in both)


def _cell(both, unit, *, is_more_better=False):
    ours, theirs = both
    loses = _number(ours) != _number(theirs) and (ours < theirs) == is_more_better
    return f"**{_pair(both, unit)}**" if loses else _pair(both, unit)


def _table(heads, rows):
    if not rows:
        return ""
    lines = [f"| {' | '.join(cells)} |" for cells in (heads, *rows)]
    return "\n".join([lines[0], "|---" * len(heads) + "|", *lines[1:], ""])
