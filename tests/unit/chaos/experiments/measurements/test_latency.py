"""The latency of each mode, with and without the fault."""

from msgspec.structs import replace

from chaos.checkers.findings import Findings
from chaos.checkers.recordings.recording import Trial
from chaos.experiments.measurements.latency import measure_latency
from chaos.report.latency_table import make_latency_tables
from chaos.report.page import render_page
from tests.unit.chaos.checkers.histories import FAIL, HistoryBuilder, fault
from tests.unit.chaos.report.synthetic import judgement_of, recording_of
from tests.unit.chaos.report.terminal_output import printed

CUT = {"title": "cut", "faults": (fault("cut", 3.0, 9.0, "n1->n3"),)}
CALM = {"title": "calm", "faults": ()}


def trial_with_reads(head, at_s, *times_ms) -> Trial:
    history = HistoryBuilder(head=head)
    for time_ms in times_ms:
        history.read(at=(at_s, at_s + time_ms / 1000))
    return history.trial()


def cells(*trials):
    return [
        row[1:] for table in make_latency_tables([*measure_latency(trials)]) for row in table.rows
    ]


def test_reads_and_writes_are_measured_before_and_during_the_fault():
    history = HistoryBuilder(head=CUT)
    history.read(at=(1, 1.002))
    history.write("before", at=(1, 1.004))
    history.write("delayed by the start of the fault", at=(2.9, 3.5))
    history.read(at=(4, 4.2))
    history.write("timed out", outcome=FAIL, at=(4, 5))
    history.read(at=(10, 10.7))
    assert cells(history.trial()) == [("2.0 (2.0)", "200 (200)", "4.0 (4.0)", "-")]


def test_p99_ignores_the_slowest_percent():
    trial = trial_with_reads(CUT, 4, *[20] * 150, *[50] * 49, 900)
    assert cells(trial) == [("-", "20 (50)", "-", "-")]


def test_rounds_are_combined_and_compared_with_the_fault_free_trial():
    rounds = [trial_with_reads(CUT, 4, 20, 20), trial_with_reads(CUT, 4, 90)]
    calm = trial_with_reads(CALM, 4, 3)
    other_settings = trial_with_reads(CALM | {"settings": {"read_repair": False}}, 4, 70)
    assert cells(calm, other_settings, *rounds) == [("3.0 (3.0)", "20 (90)", "-", "-")]
    assert cells(calm) == [("3.0 (3.0)", "-", "-", "-")]


def test_terminal_and_page_show_latency():
    recording, _ = recording_of(("drop",), rate=20)
    latency = tuple(measure_latency([trial_with_reads(CUT, 4, 20, 20, 90)]))
    judgement = replace(judgement_of(recording), findings=Findings(latency=latency))
    for is_brief in (False, True):
        assert "20 (90)" in "".join(printed(recording, replace(judgement, is_brief=is_brief)))
    assert "20 (90)" in render_page(recording, judgement, None).partition("</header>")[0]
