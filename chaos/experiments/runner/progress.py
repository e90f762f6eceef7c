"""Shows a run's progress: a bar on a terminal, plain lines elsewhere."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractContextManager, asynccontextmanager

from rich.console import Console
from rich.progress import BarColumn, Progress, SpinnerColumn, TextColumn, TimeRemainingColumn

from chaos.experiments.experiment import Experiment
from chaos.experiments.trial.plan import TrialPlan

_TICK_S = 0.2


class ProgressBar:
    """Estimates progress from how long the trials usually take."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._bar = Progress(
            SpinnerColumn(),
            TextColumn("{task.fields[where]}"),
            BarColumn(bar_width=24),
            TimeRemainingColumn(compact=True),
            TextColumn("{task.fields[doing]}"),
            console=console,
            transient=True,
            disable=not console.is_terminal,
        )
        self._task = self._bar.add_task("", total=None, where="", doing="")
        self._done_s = 0.0
        self._trial_s = 0.0
        self._title = ""

    def show(self) -> AbstractContextManager[object]:
        """Show the current activity during the block, without an estimate of the remaining time."""
        return self._bar

    @asynccontextmanager
    async def show_with_estimate(self, expected_s: float) -> AsyncIterator[None]:
        """Show the bar during the block, and let it fill up in `expected_s`."""
        self._bar.update(self._task, total=expected_s)
        with self._bar:
            ticking = asyncio.create_task(self._tick())
            try:
                yield
            finally:
                ticking.cancel()

    def begin_experiment(self, experiment: Experiment) -> None:
        """Show this experiment's name for the trials that follow."""
        self._title = experiment.name

    def begin_section(self, title: str) -> None:
        """Show this title for work that does not consist of trials."""
        self._title = title
        self._bar.update(self._task, where=title, doing="")
        self._line(title)

    def begin(self, plan: TrialPlan) -> None:
        self._done_s += self._trial_s
        self._trial_s = plan.expected_s
        where = f"{self._title} · {plan.title}"
        self._bar.update(self._task, completed=self._done_s, where=where)
        self._line(where)

    def print_line(self, text: str) -> None:
        self._bar.update(self._task, doing=text)
        self._line(f"  {text}")

    def _line(self, text: str) -> None:
        if not self._console.is_terminal:
            self._console.print(text, markup=False, highlight=False)

    async def _tick(self) -> None:
        clock_s = asyncio.get_running_loop().time
        while True:
            before_s = clock_s()
            await asyncio.sleep(_TICK_S)
            completed_s = self._bar.tasks[self._task].completed + clock_s() - before_s
            # The bar stops at the expected end of the current trial.
            self._bar.update(self._task, completed=min(completed_s, self._done_s + self._trial_s))
