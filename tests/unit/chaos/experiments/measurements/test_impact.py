"""The table of failed requests, stale reads and lost writes that ends a run."""

import io

import pytest
from msgspec.structs import replace
from rich.console import Console, Group

from chaos.checkers.findings import ClientImpact, PeriodImpact, Proportion
from chaos.checkers.recordings.modes import CONSISTENT
from chaos.experiments.measurements.impact import measure_impact
from chaos.report.impact_table import render_impact
from tests.unit.chaos.checkers.histories import FAIL, HistoryBuilder, fault

HEAD = {"faults": (fault("cut", 3.0, 5.0, "n1->n3"),), "sides": {"A": ("n1", "n2"), "B": ("n3",)}}


def render(trials, impact):
    output = io.StringIO()
    Console(file=output, width=80).print(Group(*render_impact(trials, list(impact))))
    return [" ".join(line.split()) for line in output.getvalue().splitlines()]


def test_requests_are_counted_by_side_and_period():
    history = HistoryBuilder(head=HEAD)
    history.ends(old := history.write("old", at=(1, 1.1)))
    lost = history.write("lost", after=history.read(old, at=(1.2, 1.3)), at=(2, 2.1))
    history.read(old, at=(2.2, 2.3))
    history.write("in flight", outcome=FAIL, at=(2.5, 3.5))
    history.read(lost, at=(4, 4.1))
    late = history.read(old, at=(6, 6.1))
    operations = tuple(replace(op, side="B" if op == late else "A") for op in history.operations)
    trial = replace(history.trial(), operations=operations)
    assert render([trial], measure_impact(trial))[2:5] == [
        "strict 2/2 A 50.0% - 0% - 50.0% -",
        "strict 2/2 B - 0% - 100% - -",
        "Sides: A = n1, n2; B = n3.",
    ]


def test_write_is_not_counted_as_kept_if_its_replicas_were_not_read():
    history = HistoryBuilder(head=HEAD)
    history.write("unverified", at=(4, 4.1))
    [row] = measure_impact(replace(history.trial(), final=()))
    assert row.during.lost == Proportion(0, 0)


@pytest.mark.parametrize(("affected", "shown"), [(1, "<0.1%"), (99_999, "99.9%")])
def test_percentage_is_never_rounded_to_none_or_all(affected, shown):
    trial, count = HistoryBuilder().trial(), Proportion(affected, 100_000)
    row = ClientImpact(trial.name, "strict", "all", PeriodImpact(count, count, count), None)
    assert render([trial], [row])[2].split()[2] == shown


def test_legend_names_trials_whose_sides_differ():
    other = HEAD | {"name": "other", "sides": {"A": ("n1",), "B": ("n2",), "C": ("n3",)}}
    trials = [HistoryBuilder(head=head).trial() for head in (HEAD, other)]
    assert "Sides in other: A = n1; B = n2; C = n3." in render(trials, [])


@pytest.mark.parametrize(("final", "checked"), [("kept", 1), ("missing", 0), ("unread", 0)])
def test_consistent_write_counts_as_kept_only_if_a_final_read_confirms_it(final, checked):
    history = HistoryBuilder(mode=CONSISTENT, head=HEAD | {"modes": (CONSISTENT,)})
    write = history.write("value", at=(4, 4.1))
    reads = {"kept": (history.read(write, at=(9, 9.1)),), "missing": (history.read(at=(9, 9.1)),)}
    trial = replace(history.trial(), operations=(write,), last_reads=reads.get(final, ()))
    [row] = measure_impact(trial)
    assert row.during.lost == Proportion(0, checked)
