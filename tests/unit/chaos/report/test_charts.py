"""Content and layout of the report's charts."""

import math
import random
from collections.abc import Iterable, Iterator
from itertools import combinations

import msgspec
import pytest
from matplotlib.lines import Line2D
from matplotlib.text import Text
from matplotlib.transforms import Bbox

from chaos.checkers.findings import (
    Anomalies,
    CapMapPoint,
    RequestDiagram,
    StalenessCurve,
    StalenessPoint,
    Unknown,
)
from chaos.checkers.recordings.recording import (
    ClusterSample,
    RecordedFault,
    Recovery,
    RecoveryOutcome,
    TimeBounds,
    Trial,
    TrialEvent,
)
from chaos.checkers.recordings.windows import Window
from chaos.checkers.support.percentage import Percentage
from chaos.report.charts.availability import draw_availability
from chaos.report.charts.cap_map import draw_cap_map
from chaos.report.charts.lanes import draw_request_diagram, label_request
from chaos.report.charts.shading import find_moments
from chaos.report.charts.staleness import confidence_interval, draw_staleness
from chaos.report.charts.timeline import draw_timeline
from chaos.report.recovery import measure_recovery
from chaos.report.style import ANSWERED, Chart, chart_style
from chaos.report.times import choose_availability_windows, fault_spans, make_bins, sides_of
from chaos.report.words import format_number
from tests.unit.chaos.report.synthetic import MODES, cap_dots, judgement_of, recording_of

RECORDING, NOTES = recording_of(rate=60)
[TRIAL] = RECORDING.trials


@pytest.fixture(autouse=True)
def _looks() -> Iterator[None]:
    with chart_style():
        yield


def titles(chart: Chart | None) -> list[str]:
    assert chart is not None
    return [axes.get_title(loc="left") for axes in chart.figure.axes]


def boxes(chart: Chart, wanted: Iterable[str]) -> list[tuple[str, Bbox]]:
    """Where those texts are drawn."""
    chart.figure.draw_without_rendering()
    texts = (text for axes in chart.figure.axes for text in axes.texts)
    names = set(wanted)
    return [
        (text.get_text(), text.get_window_extent()) for text in texts if text.get_text() in names
    ]


def overlapping(found: list[tuple[str, Bbox]]) -> list[tuple[str, str]]:
    return [
        (one, other)
        for (one, box), (other, box_of_other) in combinations(found, 2)
        if box.padded(-2).overlaps(box_of_other.padded(-2))
    ]


def fault(kind: str, from_s: float, until_s: float | None) -> RecordedFault:
    ended = None if until_s is None else TimeBounds(from_s=until_s, until_s=until_s)
    began = TimeBounds(from_s=from_s, until_s=from_s)
    return RecordedFault(kind=kind, description=kind, targets=("n1",), began=began, ended=ended)


def with_faults(
    *faults: RecordedFault,
    marks: tuple[TrialEvent, ...] = (),
    recoveries: tuple[Recovery, ...] = (),
) -> Trial:
    head = msgspec.structs.replace(TRIAL.head, faults=faults, marks=marks, recoveries=recoveries)
    return msgspec.structs.replace(TRIAL, head=head)


def test_timeline_has_row_per_side_and_metric() -> None:
    assert titles(draw_timeline(TRIAL, NOTES["refuse"])) == [
        "",
        "Latency, side A (n1 n2)",
        "Latency, side B (n3 n4 n5)",
        "Failed requests, side A (n1 n2)",
        "Failed requests, side B (n3 n4 n5)",
        "Stale reads per second",
        "Acknowledged writes lost per second",
        "Hints stored on running nodes",
        "Keys with divergent replicas, of 200 sampled",
        "Maximum siblings per response",
        "Links without replies (n1>n2: requests from n1 to n2)",
    ]


def test_timeline_shows_unobserved_stale_reads_as_not_known() -> None:
    chart = draw_timeline(TRIAL, Anomalies(stale=Unknown("no read succeeded")))
    row = chart.figure.axes[titles(chart).index("Stale reads per second")]
    texts = " ".join(text.get_text() for text in row.findobj(Text))
    assert "not known" in texts
    assert "none seen" not in texts


def test_timeline_omits_rows_without_data() -> None:
    assert not any("Stale" in title for title in titles(draw_timeline(TRIAL, Anomalies())))
    unseen = msgspec.structs.replace(TRIAL, samples=())
    assert not any("Hints" in title for title in titles(draw_timeline(unseen, Anomalies())))
    assert not any("silent" in title for title in titles(draw_timeline(unseen, Anomalies())))


def test_overlapping_faults_are_merged_and_unhealed_faults_last_until_end() -> None:
    trial = with_faults(fault("kill", 8, None), fault("cut", 2, 4), fault("latency", 3, 5))
    early, late = fault_spans(trial)
    assert (early.from_s, early.until_s) == (2, 5)
    assert (late.from_s, late.until_s >= trial.head.duration_s) == (8, True)


def test_availability_window_includes_the_time_before_detection() -> None:
    trial = with_faults(fault("cut", 2, 9), marks=(TrialEvent(name="settled", at_s=3.5),))
    assert choose_availability_windows(trial).spans == (Window(2, 8.7),)


def test_availability_windows_exclude_gaps_between_faults() -> None:
    marks = (TrialEvent(name="settled", at_s=3.5),)
    counted_in = choose_availability_windows(
        with_faults(fault("kill", 2, 4), fault("kill", 8, 9), marks=marks)
    )
    assert [counted_in.contains(at_s) for at_s in (1, 3, 6, 8.5, 10)] == [
        False,
        True,
        False,
        True,
        False,
    ]


@pytest.mark.parametrize("duration_s", [0.0, 0.05, 1.0, 20.0, 61.0, 600.0, 100_000.0])
def test_bins_cover_trial_and_clamp_out_of_range_times(duration_s: float) -> None:
    bins = make_bins(duration_s)
    assert bins.until_s >= duration_s
    assert [bins.index(-1), bins.index(10 * duration_s + 1)] == [0, bins.count - 1]


def test_many_sides_are_drawn_as_one() -> None:
    sides = [msgspec.structs.replace(one, side=f"s{one.index % 9}") for one in TRIAL.operations]
    assert sides_of(msgspec.structs.replace(TRIAL, operations=tuple(sides))) == ("",)


def test_flapping_faults_share_a_lane() -> None:
    flaps = [fault("cut", at, at + 0.5) for at in range(1, 19)]
    chart = draw_timeline(with_faults(*flaps), Anomalies())
    assert chart is not None
    [row] = [axes for axes in chart.figure.axes if not axes.get_title(loc="left")]
    assert [text.get_text() for text in row.texts] == ["cut: cut (18 times)"]


def cap_columns(chart: Chart) -> dict[float, list[Line2D]]:
    """The marks of the CAP map that stand for a mode under a fault, column by column."""
    columns: dict[float, list[Line2D]] = {}
    for axes in chart.figure.axes:
        marks = [line for line in axes.lines if line.get_gid() in chart.tips.by_gid]
        columns.setdefault(axes.get_position().x0, []).extend(marks)
    return columns


def test_cap_map_plots_every_point_in_each_cost_column() -> None:
    dots = cap_dots(random.Random(5))
    chart = draw_cap_map(dots)
    assert chart is not None
    broken = [dot for dot in dots if dot.fault != "none"]
    costs = [[getattr(dot, name) for dot in broken] for name in ("unavailable", "stale", "lost")]
    for marks, cost in zip(cap_columns(chart).values(), costs, strict=True):
        assert sorted(float(mark.get_xdata()[0]) for mark in marks) == sorted(cost)


def test_cap_map_uses_row_per_quorum_and_marker_per_conflict_mode() -> None:
    near = [
        CapMapPoint(mode=f"{quorum}{conflicts}", fault="split", unavailable=50, stale=50, lost=50)
        for quorum in ("strict 3/2/2", "sloppy 3/2/2")
        for conflicts in ("", " lww")
    ]
    chart = draw_cap_map(near)
    assert chart is not None
    names = [label.get_text() for axes in chart.figure.axes for label in axes.get_yticklabels()]
    assert sorted(filter(None, names)) == ["sloppy 3/2/2", "strict 3/2/2"]
    for marks in cap_columns(chart).values():
        assert [mark.get_marker() for mark in marks] == ["o", "D"] * 2
        assert len({mark.get_ydata()[0] for mark in marks}) == 4


@pytest.mark.parametrize("percent", [0, 0.04, 100])
@pytest.mark.slow
def test_cap_map_labels_do_not_overlap(percent: float) -> None:
    modes = [
        f"{kind} 3/{r}/{r}{end}"
        for kind in ("strict", "sloppy")
        for r in (1, 2, 3)
        for end in ("", " lww")
    ]
    chart = draw_cap_map(
        [
            CapMapPoint(mode=mode, fault=fault, unavailable=percent, stale=percent, lost=percent)
            for fault in ("none", "split", "kill")
            for mode in modes
        ]
    )
    assert chart is not None
    chart.figure.draw_without_rendering()
    texts = [text for text in chart.figure.findobj(Text) if text.get_visible() and text.get_text()]
    found = [(text.get_text(), text.get_window_extent()) for text in texts]
    assert not overlapping(found)
    paper = chart.figure.bbox
    assert all(paper.x0 <= box.x0 and box.x1 <= paper.x1 for _, box in found)


def test_request_diagram_labels_do_not_overlap() -> None:
    shown = RequestDiagram(
        trial="refuse", title="", description="", operations=tuple(range(300, 330))
    )
    chart = draw_request_diagram(TRIAL, shown, 1)
    assert chart is not None
    found = boxes(chart, [label_request(one) for one in TRIAL.operations[300:330]])
    assert len(found) == 30
    assert not overlapping(found)


def test_request_diagram_is_none_for_unknown_operations() -> None:
    assert (
        draw_request_diagram(
            TRIAL, RequestDiagram(trial="refuse", title="", description="", operations=(10**6,)), 1
        )
        is None
    )


def test_request_diagram_handles_zero_duration() -> None:
    one = msgspec.structs.replace(TRIAL.operations[0], invoked_s=1.0, returned_s=1.0)
    trial = msgspec.structs.replace(TRIAL, operations=(one,))
    assert (
        draw_request_diagram(
            trial, RequestDiagram(trial="t", title="", description="", operations=(0,)), 1
        )
        is not None
    )


def test_availability_chart_marks_missed_predictions() -> None:
    found = judgement_of(RECORDING).findings.availability
    chart = draw_availability(found)
    assert chart is not None
    assert chart.description.startswith("2 of 20 ")
    [axes] = chart.figure.axes
    assert sum(text.get_text().endswith("✘") for text in axes.texts) == 2
    first = found[0].headline_count
    assert axes.texts[0].get_text() in {
        f"{first.checked - first.affected}/{first.checked}",
        format_number(100 - found[0].headline_percent, "%"),
    }
    held = [one for one in found if one.is_as_predicted]
    calm = draw_availability(held)
    assert calm is not None
    assert calm.description.startswith("All 18 ")


def silent_links(trial):
    """For each link that fell silent, whether it carried replies between each two samples."""
    axes = draw_timeline(trial, Anomalies()).figure.axes[-1]
    names = [label.get_text() for label in axes.get_yticklabels()]
    return dict(zip(names, axes.collections[0].get_array() > 0, strict=True))


def test_silent_link_chart_shows_partition_and_any_leaked_byte():
    shown = silent_links(TRIAL)
    across = [(a, b) for a in ("n1", "n2") for b in ("n3", "n4", "n5")]
    assert set(shown) == {link for a, b in across for link in (f"{a}>{b}", f"{b}>{a}")}
    leaked = [
        msgspec.structs.replace(
            one, link_bytes={**one.link_bytes, "n1>n3": one.link_bytes["n1>n3"] + 1}
        )
        for one in TRIAL.samples[40:]
    ]
    leaky = silent_links(msgspec.structs.replace(TRIAL, samples=(*TRIAL.samples[:40], *leaked)))
    assert sum(leaky["n1>n3"]) == sum(shown["n1>n3"]) + 1


def test_lost_writes_are_plotted_at_invocation_time():
    write = TRIAL.operations[500]
    chart = draw_timeline(TRIAL, Anomalies(lost=frozenset({write.index})))
    [axes] = [one for one in chart.figure.axes if "lost" in one.get_title(loc="left")]
    [curve] = [line for line in axes.lines if line.get_drawstyle() == "steps-post"]
    [at_s] = [at_s for at_s, rate in curve.get_xydata() if rate]
    assert at_s <= write.invoked_s < at_s + 0.5


@pytest.mark.parametrize(
    ("outcome", "behind_s", "watched", "expected"),
    [
        ("converged", 11.45, 8, "converged 2.5 s after the fault ended."),
        ("converged", 11.0, 8, "converged between 2.0 s and 2.5 s after"),
        ("converged", 9.0, 8, "converged at most 2.5 s after"),
        ("converged", 11.45, 4, "observed 4 of that bucket's 8 keys"),
        ("not converged", 11.45, 8, "did not converge within 2.4 s"),
        ("not converged", 9.0, 8, "not known, because the lab could not read all replicas"),
        ("interrupted", 11.45, 8, "still behind 2.4 s after the fault ended. The next fault"),
    ],
)
def test_timeline_reports_recovery_under_load(outcome, behind_s, watched, expected):
    recovery = Recovery(
        mode="one",
        bucket="b",
        outcome=RecoveryOutcome(outcome),
        healed_s=9,
        behind_s=behind_s,
        until_s=11.5,
        keys=8,
        watched=watched,
    )
    marks = TrialEvent(name="healed", at_s=9), TrialEvent(name="converged", at_s=19)
    trial = with_faults(fault("cut", 2, 9), marks=marks, recoveries=(recovery,))
    assert expected in draw_timeline(trial, Anomalies()).description
    assert str(measure_recovery(trial)).startswith("under") == (
        outcome == "converged" and behind_s < 11.3
    )
    assert find_moments(trial).get("converged") == (11.5 if outcome == "converged" else None)


def test_timeline_gives_no_recovery_time_that_was_not_observed():
    marks = TrialEvent(name="healed", at_s=9), TrialEvent(name="converged", at_s=19)
    for until_s, expected in ((9, "was not measured"), (None, "A fault never ended")):
        trial = with_faults(fault("cut", 2, until_s), marks=marks)
        assert expected in draw_timeline(trial, Anomalies()).description


def test_staleness_table_shows_counts_of_small_samples() -> None:
    points = (
        StalenessPoint(after_ms=1, measured=Percentage(5, 8), predicted=60, reads=8),
        StalenessPoint(after_ms=2, measured=Percentage(1800, 2000), predicted=91, reads=2000),
    )
    chart = draw_staleness([StalenessCurve(mode="one", points=points)])
    assert chart is not None
    assert chart.data is not None
    small, large = chart.data.rows
    assert {"62.50 (5/8)", "60.00"} <= set(small)
    assert {"90.00", "91.00"} <= set(large)


def test_confidence_interval_widens_with_few_reads_but_never_exceeds_100() -> None:
    few = confidence_interval(StalenessPoint(after_ms=1, measured=100, predicted=100, reads=10))
    many = confidence_interval(
        StalenessPoint(after_ms=1, measured=100, predicted=100, reads=10_000)
    )
    assert few[0] < 80 < many[0]
    assert few[1] <= 100
    assert many[1] <= 100


def test_timeline_has_strip_per_mode() -> None:
    chart = draw_timeline(TRIAL, Anomalies())
    assert chart is not None
    row = next(
        axes
        for axes in chart.figure.axes
        if axes.get_title(loc="left").startswith("Failed requests")
    )
    assert [label.get_text() for label in row.get_yticklabels()] == [mode.name for mode in MODES]


def test_cell_lightness_increases_with_availability() -> None:
    colours = (ANSWERED(percent / 100)[:3] for percent in range(0, 101, 5))
    lightness = [0.2126 * red + 0.7152 * green + 0.0722 * blue for red, green, blue in colours]
    assert lightness == sorted(lightness)


def test_hint_curve_has_a_gap_where_a_node_did_not_respond():
    states = {"n1": "serving", "n2": "serving"}
    held = {"n1": {"hints_held": 7.0}, "n2": {"hints_held": 0.0}}
    samples = (
        ClusterSample(at_s=1, nodes=held, states=states),
        ClusterSample(at_s=2, nodes={"n2": held["n2"]}, states=states),
    )
    chart = draw_timeline(Trial(head=with_faults().head, samples=samples), Anomalies())
    [curve] = [line for axes in chart.figure.axes for line in axes.lines if 7 in line.get_ydata()]
    assert math.isnan(curve.get_ydata()[1])
    assert "gap where a running node did not respond" in chart.description
