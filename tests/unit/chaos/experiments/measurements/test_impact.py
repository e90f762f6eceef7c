"""The table of failed requests, stale reads and lost writes that ends a run."""

import io

import pytest
from msgspec.structs import replace
from rich.console import Console, Group

from chaos.checkers.findings import Findings, Proportion
from chaos.checkers.recordings.modes import CONSISTENT, STRICT, Conflicts
from chaos.checkers.recordings.recording import RecoveryOutcome
from chaos.experiments.measurements.impact import measure_impact
from chaos.report.impact_table import render_impact
from chaos.report.summary import summarize_run
from tests.unit.chaos.checkers.histories import FAIL, HistoryBuilder, fault
from tests.unit.chaos.experiments.recoveries import make_recovery

HEAD = {"faults": (fault("cut", 3.0, 5.0, "n1->n3"),), "sides": {"A": ("n1", "n2"), "B": ("n3",)}}


def render(trials, impact, width=80):
    output = io.StringIO()
    summary = summarize_run(trials, Findings(impact=tuple(impact)))
    Console(file=output, width=width).print(Group(*render_impact(summary)))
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
    assert render([trial], measure_impact(trial))[2:6] == [
        "strict 3/2/2 A 0/1 - 0/1 - *1/2 0/1 1 -",
        "strict 3/2/2 B - 0/1 - *1/1 - 0/1 1 -",
        "Measured for 1.7 s during the fault and 55.0 s after it. While it began or",
        "ended, another 1/1 requests failed. Sides: A = n1, n2; B = n3. Conflicts are",
    ]


def test_siblings_and_time_to_converge_are_columns():
    recovery = make_recovery(STRICT, RecoveryOutcome.CONVERGED, seconds=0.8)
    history = HistoryBuilder(head=HEAD | {"recoveries": (recovery,)})
    writes = [history.write(text, at=(4, 4.1)) for text in "abc"]
    history.read(*writes[:2], at=(6, 6.1))
    history.ends(*writes)
    trial = history.trial()
    [row] = measure_impact(trial)
    assert (row.conflicts, row.siblings_max) == (Proportion(1, 1), 3)
    assert render([trial], [row])[2].endswith(" *1/1 3 0.8 s")
    mode, figures = render([trial], [row], width=70)[2:4]
    assert (mode, figures[-13:]) == ("strict 3/2/2", " *1/1 3 0.8 s")


def test_rejected_conditions_are_counted_apart_from_failures():
    history = HistoryBuilder(mode=CONSISTENT, head=HEAD | {"modes": (CONSISTENT,)})
    write = history.write("outdated", outcome=FAIL, at=(4, 4.1))
    trial = replace(history.trial(), operations=(replace(write, status=412),))
    [row] = measure_impact(trial)
    assert row.during.failed == Proportion(0, 1)
    output = " ".join(render([trial], [row]))
    assert "Failures exclude 1 conflicting write rejected with 412." in output


def test_write_is_not_counted_as_kept_if_its_replicas_were_not_read():
    history = HistoryBuilder(head=HEAD)
    history.write("unverified", at=(4, 4.1))
    [row] = measure_impact(replace(history.trial(), final=()))
    assert row.during.lost == Proportion(0, 0)


@pytest.mark.parametrize("at", [(2.9, 3.1), (4.9, 5.1), (4.4, 5.1)])
def test_success_at_the_edge_of_a_fault_does_not_count_as_during_it(at):
    history = HistoryBuilder(head=HEAD)
    history.write("rejected", outcome=FAIL, at=(3.5, 3.6))
    history.write("at the edge", at=at)
    [row] = measure_impact(history.trial())
    assert row.during.failed == Proportion(1, 1)
    assert row.transition.failed == Proportion(0, 1)


@pytest.mark.parametrize("conflicts", [Conflicts.LWW, Conflicts.SIBLINGS])
def test_only_last_write_wins_explains_a_loss_without_a_fault(conflicts):
    mode = replace(STRICT, conflicts=conflicts)
    history = HistoryBuilder(mode=mode, head={"modes": (mode,), "faults": ()})
    history.write("unread", at=(1, 1.1))
    history.ends(history.write("blind", at=(2, 2.1)))
    trial = history.trial()
    summary = summarize_run([trial], Findings(impact=tuple(measure_impact(trial))))
    assert "Lost writes: at worst 1/2" in summary.conclusion
    assert ("even without a fault" in " ".join(summary.notes)) == (conflicts is Conflicts.LWW)


def test_summary_says_how_much_of_the_fault_a_slow_request_excludes():
    history = HistoryBuilder(head=HEAD | {"faults": (fault("cut", 1.0, 11.0, "n1->n3"),)})
    history.write("slow", at=(7, 11.5))
    trial = history.trial()
    assert "in its last 4.0 s, another 0/1" in " ".join(render([trial], measure_impact(trial)))


def test_legend_names_trials_whose_sides_differ():
    other = HEAD | {"name": "other", "sides": {"A": ("n1",), "B": ("n2",), "C": ("n3",)}}
    trials = [HistoryBuilder(head=head).trial() for head in (HEAD, other)]
    assert "Sides in other: A = n1; B = n2; C = n3." in " ".join(render(trials, []))


@pytest.mark.parametrize(("final", "checked"), [("kept", 1), ("missing", 0), ("unread", 0)])
def test_consistent_write_counts_as_kept_only_if_a_final_read_confirms_it(final, checked):
    history = HistoryBuilder(mode=CONSISTENT, head=HEAD | {"modes": (CONSISTENT,)})
    write = history.write("value", at=(4, 4.1))
    reads = {"kept": (history.read(write, at=(9, 9.1)),), "missing": (history.read(at=(9, 9.1)),)}
    trial = replace(history.trial(), operations=(write,), last_reads=reads.get(final, ()))
    [row] = measure_impact(trial)
    assert row.during.lost == Proportion(0, checked)
