"""Selects and orders a run's charts."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from chaos.checkers.findings import Anomalies, RunJudgement
from chaos.checkers.recordings.recording import Recording, Trial
from chaos.report.cap_table import WRITE_COLUMNS
from chaos.report.charts.availability import draw_availability
from chaos.report.charts.cap_map import draw_cap_map
from chaos.report.charts.costs import draw_costs
from chaos.report.charts.healing import draw_healing
from chaos.report.charts.lanes import draw_request_diagram
from chaos.report.charts.sla import draw_sla
from chaos.report.charts.staleness import draw_staleness
from chaos.report.charts.timeline import draw_timeline
from chaos.report.style import Chart


@dataclass(frozen=True, slots=True, kw_only=True)
class Gallery:
    """The charts that compare modes or trials, and those of each trial by its name."""

    run_charts: tuple[Chart, ...]
    by_trial: Mapping[str, tuple[Chart, ...]]

    @property
    def charts(self) -> tuple[Chart, ...]:
        return (*self.run_charts, *(chart for charts in self.by_trial.values() for chart in charts))


def draw_gallery(
    recording: Recording, judgement: RunJudgement, notes: Mapping[str, Anomalies]
) -> Gallery:
    """Draw every chart for which the run has data."""
    found = judgement.findings
    head = recording.trials[0].head if recording.trials else None
    of_run = (
        draw_sla(found.latency_targets, recording.trials),
        draw_healing(found.healing),
        draw_costs(found.costs),
        draw_cap_map(found.cap_whole_fault, head),
        draw_cap_map(found.impact_map, head, WRITE_COLUMNS),
        draw_availability(found.availability),
        draw_staleness(found.staleness),
    )
    return Gallery(
        run_charts=tuple(chart for chart in of_run if chart is not None),
        by_trial={
            trial.name: tuple(_charts_of(trial, judgement, notes.get(trial.name, Anomalies())))
            for trial in recording.trials
        },
    )


def _charts_of(trial: Trial, judgement: RunJudgement, notes: Anomalies) -> Iterator[Chart]:
    shown = [diagram for diagram in judgement.findings.lanes if diagram.trial == trial.name]
    charts = (
        *(
            draw_request_diagram(trial, diagram, number)
            for number, diagram in enumerate(shown, start=1)
        ),
        draw_timeline(trial, notes),
    )
    return (chart for chart in charts if chart is not None)
