"""Runs the sections, saves their raw numbers after each one, and reports the conclusions."""

import asyncio
import os
import platform
import signal
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

import msgspec
import uvloop
from rich.console import Console
from rich.table import Column, Table
from rich.text import Text

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import write_file
from chaos.errors import LabError, RecordingError
from chaos.experiments.paper import balance, durability, repair, routing, versions
from chaos.experiments.paper.testbed import Testbed
from chaos.experiments.runner.batch import make_run_directory, show_run_conditions
from chaos.experiments.runner.heap import freeze_heap
from chaos.experiments.runner.progress import ProgressBar
from chaos.report.paper.content import SectionReport
from chaos.report.paper.page import write_page
from chaos.report.words import make_printable
from dynamo.errors import DynamoError
from dynamo.version import VERSION

NAME: Final = "paper"
RESULTS_FILE: Final = "paper.json"


class Section(NamedTuple):
    """A section of the paper. `measure` returns a `results_type`, and may be asynchronous."""

    title: str
    results_type: type
    measure: Callable[[Testbed], object]
    conclude: Callable[[Any], SectionReport]


SECTIONS: Final = {
    "6.1": Section(
        "Latency and durability", durability.Results, durability.measure, durability.conclude
    ),
    "6.2": Section("Load distribution", balance.Results, balance.measure, balance.conclude),
    "6.3": Section("Divergent versions", versions.Results, versions.measure, versions.conclude),
    "6.4": Section("Request routing", routing.Results, routing.measure, routing.conclude),
    "6.5": Section("Background repair", repair.Results, repair.measure, repair.conclude),
}


class SavedRun(msgspec.Struct, kw_only=True):
    """The content of `RESULTS_FILE`. Each requested section is in either `errors` or `results`."""

    seed: int
    is_short: bool
    facts: dict[str, str]
    errors: dict[str, str]
    results: dict[str, msgspec.Raw]

    @property
    def sections(self) -> list[str]:
        """The numbers of the requested sections."""
        return sorted({*self.errors, *self.results})

    @property
    def arguments(self) -> list[str]:
        """The arguments of `dynamo chaos` that repeat the run."""
        words = ["run", NAME, "--seed", str(self.seed)]
        if self.sections != list(SECTIONS):
            words += [word for number in self.sections for word in ("--section", number)]
        return [*words, "--short"] if self.is_short else words


def run_sections(
    numbers: Sequence[str], directory: Path, console: Console, *, seed: int, is_short: bool
) -> LabVerdict:
    """Run these sections, or by default all, and write the report. Call outside an event loop.

    Raises:
        LabError: a section failed or was interrupted. The report covers the finished sections.
    """
    make_run_directory(directory)
    facts = {
        "Started": time.strftime("%Y-%m-%d %H:%M %Z"),
        "Version": f"dynamo {VERSION}, Python {platform.python_version()}",
        "Machine": f"{platform.system()} {platform.machine()}, {os.cpu_count()} cores",
    }
    pending = dict.fromkeys(numbers or SECTIONS, "the run ended before this section finished")
    run = SavedRun(seed=seed, is_short=is_short, facts=facts, errors=pending, results={})
    _save(run, directory)
    previous_handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        _measure_sections(run, directory, console)
    except (KeyboardInterrupt, asyncio.CancelledError):
        console.print("interrupted; reporting the finished sections")
    finally:
        signal.signal(signal.SIGTERM, previous_handler)
        verdict = rebuild_report(directory, console)
    if run.errors:
        flags = " ".join(f"--section {number}" for number in run.errors)
        raise LabError(f"some sections did not finish; repeat them with {flags}")
    return verdict


def _measure_sections(run: SavedRun, directory: Path, console: Console) -> None:
    bar = ProgressBar(console)
    with bar.show():
        for index, number in enumerate(run.sections, start=1):
            section = SECTIONS[number]
            started_s = time.monotonic()
            bar.begin_section(f"[{index}/{len(run.sections)}] {number} {section.title}")
            rng = Random(f"{run.seed} {number}")
            testbed = Testbed(
                directory=directory / number, rng=rng, is_short=run.is_short, progress=bar
            )
            try:
                results = section.measure(testbed)
                if asyncio.iscoroutine(results):
                    results = uvloop.run(_measure_real_nodes(results))
                run.results[number] = msgspec.Raw(msgspec.json.encode(results))
                del run.errors[number]
                bar.print_line(f"finished in {time.monotonic() - started_s:.0f} s")
            except* (LabError, DynamoError, OSError) as group:
                run.errors[number] = "; ".join(
                    str(error) or repr(error) for error in group.exceptions
                )
                bar.print_line("failed")
            _save(run, directory)


async def _measure_real_nodes(work: Coroutine[Any, Any, object]) -> object:
    """Await `work`. SIGTERM cancels it like Ctrl-C, so that it stops its nodes."""
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    assert task is not None
    previous_handler = signal.signal(
        signal.SIGTERM, lambda *_: loop.call_soon_threadsafe(task.cancel)
    )
    try:
        with freeze_heap():
            return await work
    finally:
        signal.signal(signal.SIGTERM, previous_handler)


def is_saved_in(directory: Path) -> bool:
    """Whether a directory holds the results of `dynamo chaos run paper`."""
    return (directory / RESULTS_FILE).exists()


def replay_arguments(directory: Path) -> list[str]:
    """The arguments of `dynamo chaos` that repeat a saved run."""
    return _load(directory).arguments


def rebuild_report(directory: Path, console: Console) -> LabVerdict:
    """Derive the conclusions, the charts and the page from `RESULTS_FILE` alone.

    The verdict says whether the measurements are valid, not whether they agree with the paper.
    """
    run = _load(directory)
    try:
        titles = {number: SECTIONS[number].title for number in run.sections}
        reports = {}
        for number, raw in run.results.items():
            section = SECTIONS[number]
            reports[number] = section.conclude(msgspec.json.decode(raw, type=section.results_type))
        facts = {"Command": " ".join(["dynamo chaos", *run.arguments]), **run.facts}
        page = write_page(
            directory, titles, reports, errors=run.errors, facts=facts, is_short=run.is_short
        )
    except (msgspec.MsgspecError, ArithmeticError, LookupError, ValueError) as error:
        raise RecordingError(
            f"{directory / RESULTS_FILE} has invalid results: {error!r}"
        ) from error
    _print_conclusions(run, reports, console)
    console.print(f"\nreport  {page}", markup=False, highlight=False, soft_wrap=True)
    show_run_conditions(console)
    if any(report.violations for report in reports.values()):
        return LabVerdict.FAIL
    is_verified = all(check.passed for report in reports.values() for check in report.checks)
    return LabVerdict.PASS if reports and is_verified and not run.errors else LabVerdict.INVALID


def _print_conclusions(
    run: SavedRun, reports: Mapping[str, SectionReport], console: Console
) -> None:
    for number in run.sections:
        console.print(f"\n{number} {SECTIONS[number].title}", style="bold", highlight=False)
        rows: list[tuple[str, str]] = []
        if report := reports.get(number):
            for comparison in report.comparisons:
                rows += [(comparison.conclusion, f"Paper: {comparison.finding}")]
                rows += [("", f"{comparison.source.capitalize()}: {comparison.result}")]
                rows += [("", f"Criterion: {comparison.criterion}.")]
            rows += [
                ("checked" if check.passed else "CHECK FAILED", check.evidence)
                for check in report.checks
            ]
        else:
            rows = [("NO RESULT", run.errors[number])]
        table = Table.grid(Column(width=16), Column(overflow="fold"))
        for label, text in rows:
            table.add_row(label, Text(make_printable(text)))
        console.print(table)


def _save(run: SavedRun, directory: Path) -> None:
    """Replace the file atomically, so that a full disk or Ctrl-C cannot lose earlier sections."""
    write_file(temporary := directory / f"{RESULTS_FILE}.new", msgspec.json.encode(run))
    temporary.replace(directory / RESULTS_FILE)


def _load(directory: Path) -> SavedRun:
    try:
        return msgspec.json.decode((directory / RESULTS_FILE).read_bytes(), type=SavedRun)
    except (OSError, msgspec.MsgspecError) as error:
        raise RecordingError(f"cannot read {directory / RESULTS_FILE}: {error}") from error
