"""Which charts a run has, and in what order."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from chaos.checkers.findings import Judgement
from chaos.checkers.recordings.recording import Recording, Trial
from chaos.report.charts.availability import availability
from chaos.report.charts.cap_map import cap_map
from chaos.report.charts.costs import costs
from chaos.report.charts.lanes import lanes
from chaos.report.charts.staleness import staleness
from chaos.report.charts.timeline import timeline
from chaos.report.notes import NO_NOTES, Notes
from chaos.report.style import Chart


@dataclass(frozen=True, slots=True, kw_only=True)
class Gallery:
    """The charts that compare modes or trials, and those of each trial by its name."""

    of_run: tuple[Chart, ...]
    by_trial: Mapping[str, tuple[Chart, ...]]

    @property
    def lead(self) -> Chart | None:
        """The chart for the top of the page: one that compares modes, or else a trial's first."""
        comparing = [chart for chart in self.of_run if chart.name != "availability"]
        of_trials = [chart for charts in self.by_trial.values() for chart in charts]
        return next(iter([*comparing, *of_trials, *self.of_run]), None)

    @property
    def charts(self) -> tuple[Chart, ...]:
        return (*self.of_run, *(chart for charts in self.by_trial.values() for chart in charts))


def gallery_of(recording: Recording, judgement: Judgement, notes: Mapping[str, Notes]) -> Gallery:
    """Draw every chart for which the run has data."""
    found = judgement.findings
    of_run = (
        costs(found.costs),
        cap_map(found.cap),
        availability(found.availability),
        staleness(found.staleness),
    )
    return Gallery(
        of_run=tuple(chart for chart in of_run if chart is not None),
        by_trial={
            trial.name: tuple(_charts_of(trial, judgement, notes.get(trial.name, NO_NOTES)))
            for trial in recording.trials
        },
    )


def _charts_of(trial: Trial, judgement: Judgement, notes: Notes) -> Iterator[Chart]:
    shown = [one for one in judgement.findings.lanes if one.trial == trial.name]
    charts = (
        *(lanes(trial, one, number) for number, one in enumerate(shown, start=1)),
        timeline(trial, notes),
    )
    return (chart for chart in charts if chart is not None)
