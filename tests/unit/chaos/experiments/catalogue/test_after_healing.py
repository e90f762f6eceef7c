"""The experiment on reads after a partition: its verdicts and its chart."""

import pytest
from msgspec.structs import replace

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import SLOPPY
from chaos.checkers.recordings.recording import Trial
from chaos.experiments.catalogue.after_healing import DEFAULT, PAPER, AfterHealing
from chaos.experiments.runner.judging import judge_run
from chaos.report.charts.healing import draw_healing
from tests.unit.chaos.checkers.histories import HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.findings import looked
from tests.unit.chaos.experiments.recordings import recording


def trial_for(
    name: str, *, stale_s: float = 0.0, pending: float = 50.0, late: float = 0.0
) -> Trial:
    """A cut from 2 to 12 s, a fresh read at 17 s, and optionally a stale read at `stale_s`."""
    history = HistoryBuilder(mode=SLOPPY)
    written = history.write("tea", at=(5.0, 5.1))
    if stale_s:
        history.read(at=(stale_s, stale_s + 0.1))
    history.read(written, at=(17.0, 17.1))
    history.head = {
        "modes": (SLOPPY,),
        "faults": (fault("cut", 2.0, 12.0, "n1->n3"),),
        "marks": marks(warm=0.5, settled=4.0, healed=12.0, quiet=22.5),
    }
    others = dict.fromkeys(("n2", "n3", "n4", "n5"), {"hints_held": 0.0})  # noqa: RUF024
    history.samples = [
        looked(at_s, **others, n1={"hints_held": held, "hint_waits_failed_total": failed})
        for at_s, held, failed in ((11.9, 100.0, 0.0), (16.1, pending, late))
    ]
    trial = history.trial()
    return replace(trial, head=replace(trial.head, name=name))


def findings_for(name: str, **options: float) -> Findings:
    return AfterHealing().conclude(recording(trial_for(name, **options)))


def verdict_for(name: str, **options: float) -> LabVerdict:
    [outcome] = findings_for(name, **options).rules
    return outcome.verdict


@pytest.mark.violates("after_healing.READS_ARE_FRESH")
def test_stale_read_fails_only_from_two_seconds_after_healing() -> None:
    assert verdict_for(DEFAULT, stale_s=13.9) is LabVerdict.PASS
    assert verdict_for(DEFAULT, stale_s=14.1) is LabVerdict.FAIL
    assert verdict_for(DEFAULT, stale_s=14.1, pending=0) is LabVerdict.FAIL


def test_fresh_reads_are_invalid_if_the_backlog_ended_early() -> None:
    assert verdict_for(DEFAULT, pending=0) is LabVerdict.INVALID


def test_stale_read_is_invalid_if_a_holder_was_late() -> None:
    assert verdict_for(DEFAULT, stale_s=14.1, late=1) is LabVerdict.INVALID


@pytest.mark.violates("after_healing.BACKLOG_CAUSES_STALE_READS")
def test_comparison_is_invalid_if_the_papers_design_had_no_stale_read() -> None:
    assert verdict_for(PAPER, stale_s=14.1) is LabVerdict.PASS
    assert verdict_for(PAPER, stale_s=13.9) is LabVerdict.INVALID


def test_chart_counts_the_stale_reads_that_the_guarantee_covers() -> None:
    curves = [findings_for(PAPER, stale_s=at_s).healing[0] for at_s in (15.0, 13.0)]
    chart = draw_healing(curves)
    assert chart is not None
    texts = [text.get_text() for axes in chart.figure.axes for text in axes.texts]
    assert [text for text in texts if "stale" in text] == [
        "1 stale read from 2 s after healing",
        "0 stale reads from 2 s after healing",
    ]


def test_table_shows_the_first_two_seconds_separately() -> None:
    trial = trial_for(DEFAULT, stale_s=13.0)
    [shown] = judge_run(AfterHealing(), recording(trial)).summary.tables
    assert shown.rows[0][5] == "0/1"
    assert "0/1 requests failed and 1/1 reads were stale" in shown.periods


def test_end_of_stale_reads_is_unknown_if_the_load_ended_before_the_backlog() -> None:
    for pending, expected_s in ((50.0, None), (0.0, 3.0)):
        found = findings_for("paper", stale_s=15.0, pending=pending).measurements
        [figure] = [one for one in found if one.name == "until_the_last_stale_read_s"]
        assert figure.measured == expected_s
