"""Percentages of small samples show their counts, and remain plain numbers in JSON."""

import json

from msgspec.structs import replace

from chaos.checkers.findings import Findings, Measurement, ReportTable
from chaos.report.export import encode_summary
from chaos.report.page import render_page
from chaos.report.words import format_number, percent
from tests.unit.chaos.report.synthetic import judgement_of, recording_of


def test_only_a_small_sample_shows_its_counts():
    assert format_number(percent(5, 8), "%") == "62.5% (5/8)"
    assert format_number(percent(625, 1000), "%") == "62.5%"


def test_page_shows_counts_and_json_keeps_numbers():
    recording, _ = recording_of(rate=5)
    findings = Findings(
        measurements=(Measurement("stale_percent", percent(5, 8)),),
        tables=(ReportTable("Losses", "", [{"lost_percent": percent(1, 4)}]),),
    )
    judgement = replace(judgement_of(recording), findings=findings)
    page = render_page(recording, judgement, None)
    assert "62.5% (5/8)" in page
    assert "25 (1/4)" in page
    exported = json.loads(encode_summary(judgement))["findings"]
    assert exported["figures"][0]["measured"] == 62.5
    assert exported["tables"][0]["rows"] == [["25"]]
