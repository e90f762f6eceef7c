"""The HTML report is complete and self-contained, and escapes untrusted text."""

import re
from collections.abc import Mapping
from html.parser import HTMLParser
from pathlib import Path

import msgspec
import pytest

from chaos.checkers.findings import Anomalies, Findings, RunJudgement, make_observation
from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.checkers.recordings.recording import Operation, Recording, Trial, TrialMetadata
from chaos.errors import RecordingError
from chaos.report.build import build_report
from chaos.report.gallery import draw_gallery
from chaos.report.page import render_page
from chaos.report.style import chart_style
from tests.unit.chaos.report.synthetic import judgement_of, recording_of

pytestmark = pytest.mark.slow  # drawing the charts of one page takes seconds

RAW = '<script>alert("1")</script>$x_{1}$\x1b[31m\x00\U0001f600'


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    recording, notes = recording_of(rate=500)
    directory = tmp_path_factory.mktemp("run")
    build_report(recording, judgement_of(recording), directory, notes)
    return directory


@pytest.fixture(scope="module")
def page(built: Path) -> str:
    return (built / "report.html").read_text()


def page_alone(
    recording: Recording, judgement: RunJudgement, notes: Mapping[str, Anomalies] | None = None
) -> str:
    with chart_style():
        return render_page(recording, judgement, draw_gallery(recording, judgement, notes or {}))


def nothing_found(recording: Recording, verdict: LabVerdict) -> RunJudgement:
    judgement = judgement_of(recording, verdict)
    return msgspec.structs.replace(
        judgement, findings=Findings(observations=(make_observation("The lab broke down."),))
    )


def without_pictures(recording: Recording) -> Recording:
    trials = tuple(
        Trial(head=msgspec.structs.replace(trial.head, faults=(), marks=()))
        for trial in recording.trials
    )
    return msgspec.structs.replace(recording, trials=trials)


class Tags(HTMLParser):
    """Which elements a page has, and which of them were never closed."""

    def __init__(self) -> None:
        super().__init__()
        self.names: set[str] = set()
        self.ids: list[str] = []
        self.open: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.names.add(tag)
        self.ids += [value for name, value in attrs if name == "id" and value]
        if tag not in {"meta", "br", "link"}:
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.names.add(tag)
        self.ids += [value for name, value in attrs if name == "id" and value]

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag


def tags_of(page: str) -> Tags:
    tags = Tags()
    tags.feed(page)
    assert not tags.open
    return tags


def test_report_files_are_written_to_recording_directory(built: Path) -> None:
    names = {path.name for path in (built / "charts").iterdir()}
    assert names == {
        "cap-map.png",
        "availability.png",
        "staleness.png",
        "refuse-lanes-1.png",
        "refuse-timeline.png",
    }
    assert all(path.read_bytes()[:4] == b"\x89PNG" for path in (built / "charts").iterdir())
    assert {"report.html", "summary.json", "junit.xml"} <= {path.name for path in built.iterdir()}


def test_page_starts_with_conclusion_and_collapses_details(page: str) -> None:
    assert page.index('class="conclusion"') < page.index("<details") < page.index("<figure")
    assert not re.search(r"<details[^>]* open", page)
    assert "Charts were left out" not in page
    assert "simulated" not in page.partition("</style>")[2].lower()


def test_simulated_report_labels_its_timeline():
    recording, _ = recording_of(rate=5)
    judgement = msgspec.structs.replace(nothing_found(recording, LabVerdict.PASS), simulated=True)
    page = page_alone(recording, judgement)
    assert '<figure id="refuse-timeline">' in page
    assert page.count('<span class="simulated">') == page.count("<figure") == 1


def test_page_has_no_external_references(page: str) -> None:
    references = re.findall(r'(?:\bsrc|\bhref|\bcontent)\s*=\s*"([^"]*)"', page)
    outside = [one for one in references if not one.startswith(("#", "data:image/png;base64,"))]
    assert sorted(outside) == ["light dark", "width=device-width, initial-scale=1"]
    assert "@import" not in page
    assert not re.search(r"url\((?!#)", page)


def test_page_for_ten_thousand_operations_is_under_three_megabytes(page: str) -> None:
    assert len(page.encode()) < 3_000_000


def test_page_is_well_formed_without_scripts(page: str) -> None:
    tags = tags_of(page)
    assert "script" not in tags.names
    assert len(tags.ids) == len(set(tags.ids))


def test_internal_links_resolve(page: str) -> None:
    ids = set(tags_of(page).ids)
    assert set(re.findall(r'href="#([^"]+)"', page)) <= ids


def test_wide_content_scrolls_with_shadow(page: str) -> None:
    wide = re.findall(r'<div class="([^"]+)">\s*<(?:table|svg)\b', page)
    assert len(wide) == page.count("<table") + page.count("<svg") > 0
    css = page.partition("<style>")[2].partition("</style>")[0]
    looks = dict(re.findall(r"([^{};]+)\{([^{}]*)\}", css))
    [scrolling] = [names for names, rules in looks.items() if "no-repeat local" in rules]
    assert "overflow-x: auto" in looks[scrolling]
    assert {f".{name}" for name in wide} <= set(re.split(r"[\s,]+", scrolling))


def test_verdict_has_colour_word_and_symbol(page: str) -> None:
    recording = without_pictures(recording_of(rate=5)[0])
    assert re.search(r'class="verdict pass"><strong>✔ PASS</strong>', page)
    for verdict, sign in ((LabVerdict.FAIL, "✘"), (LabVerdict.INVALID, "⚠")):
        other = page_alone(recording, nothing_found(recording, verdict))
        assert f'class="verdict {verdict}"><strong>{sign} {verdict.upper()}</strong>' in other


def test_charts_have_svg_text_and_tooltips(page: str) -> None:
    assert re.search(r"<text[^>]*>Latency, side A \(n1 n2\)</text>", page)
    assert "<title>cut: n1 n2 | n3 n4 n5, refuse, from 4.02 s" in page
    assert re.search(r"<text[^>]*>n1&gt;n3</text>", page)


def test_failed_rules_come_first_and_are_merged_across_trials() -> None:
    recording = without_pictures(recording_of(("refuse", "drop"), rate=5)[0])
    outcomes = (
        RuleOutcome(rule="calm", verdict=LabVerdict.PASS, remark="All 3 held.", trial="refuse"),
        RuleOutcome(rule="kept", verdict=LabVerdict.PASS, remark="All 4 there.", trial="refuse"),
        RuleOutcome(rule="kept", verdict=LabVerdict.FAIL, remark="#7 is gone.", trial="drop"),
    )
    findings = Findings(observations=(make_observation("One is gone."),), rules=outcomes)
    judgement = msgspec.structs.replace(
        judgement_of(recording, LabVerdict.FAIL), findings=findings, trials=("refuse", "drop")
    )
    page = page_alone(recording, judgement)
    assert page.index("<strong>kept</strong>") < page.index("<strong>calm</strong>")
    assert page.count("<strong>kept</strong>") == 1
    assert "Violated in 1 of 2 trials. In trial “drop”: #7 is gone." in page


def test_report_escapes_untrusted_html(tmp_path: Path) -> None:
    recording, notes = recording_of(rate=30)
    [trial] = recording.trials
    spoilt = tuple(spoil(operation) for operation in trial.operations)
    head = msgspec.structs.replace(
        trial.head, problems=(RAW,), title=RAW, settings={"name": RAW}, sides={RAW: ("n1",)}
    )
    recording = msgspec.structs.replace(
        recording, trials=(msgspec.structs.replace(trial, head=head, operations=spoilt),)
    )
    judgement = judgement_of(recording)
    [shown] = judgement.findings.lanes
    shown = msgspec.structs.replace(shown, title=RAW, operations=tuple(range(20)), highlight=(3,))
    found = Findings(observations=(make_observation("{raw}", raw=RAW),), lanes=(shown,))
    judgement = msgspec.structs.replace(judgement, findings=found, hypothesis=RAW)
    page = build_report(recording, judgement, tmp_path, notes).read_text()
    assert "script" not in tags_of(page).names
    assert "&lt;script&gt;" in page
    assert "\x1b" not in page


def spoil(operation: Operation) -> Operation:
    return msgspec.structs.replace(
        operation,
        key=RAW,
        error=RAW,
        client=RAW,
        side=RAW,
        written=RAW if operation.is_write else None,
        shown=(RAW,) if operation.shown is not None else None,
    )


def test_empty_run_renders_page(tmp_path: Path) -> None:
    recording, _ = recording_of(rate=5)
    empty = Trial(head=TrialMetadata(name="t", title="nothing", duration_s=0, nodes=(), modes=()))
    for trials in ((), (empty,)):
        left = msgspec.structs.replace(recording, trials=trials)
        path = build_report(left, nothing_found(left, LabVerdict.INVALID), tmp_path)
        page = path.read_text()
        assert "⚠ INVALID" in page
        assert "No invariants were checked." in page
        assert "<svg" not in page
        tags_of(page)


def test_trial_without_operations_is_drawn_from_samples() -> None:
    recording, _ = recording_of(rate=5)
    [trial] = recording.trials
    quiet = msgspec.structs.replace(trial, operations=())
    recording = msgspec.structs.replace(recording, trials=(quiet,))
    page = page_alone(recording, nothing_found(recording, LabVerdict.PASS))
    assert 'id="refuse-timeline"' in page
    assert "Hints stored on running nodes" in page
    assert "Latency" not in page


def test_unwritable_directory_raises_recording_error(tmp_path: Path) -> None:
    recording = without_pictures(recording_of(rate=5)[0])
    (tmp_path / "file").write_text("")
    with pytest.raises(RecordingError, match="cannot write"):
        build_report(recording, nothing_found(recording, LabVerdict.PASS), tmp_path / "file")


def test_chart_images_differ_by_verdict(tmp_path: Path) -> None:
    recording, _ = recording_of(rate=5)
    for verdict in (LabVerdict.PASS, LabVerdict.INVALID):
        build_report(recording, nothing_found(recording, verdict), tmp_path / verdict)
    pictures = [path.read_bytes() for path in tmp_path.glob("*/charts/*.png")]
    assert len({*pictures}) == len(pictures) > 0
