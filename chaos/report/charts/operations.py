"""Every request as one point, by what became of it."""

import math
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Final

from matplotlib.axes import Axes
from matplotlib.colors import ListedColormap

from chaos.checkers.support.messages import counted, listed
from chaos.model.recording import Operation, Outcome, Trial
from chaos.report.charts.shading import shade
from chaos.report.notes import Notes
from chaos.report.style import (
    FAIL,
    INFO,
    LINE,
    LOST,
    SOUND,
    STALE,
    Chart,
    KeyLine,
    Row,
    beside,
    stacked,
)
from chaos.report.times import Bins, from_s, load_of, modes_of, until_s
from chaos.report.words import clean

_COLUMNS_MAX = 220
_HEIGHT_IN_MAX = 6.5
_ROW_IN_MAX = 0.95


class Fate(StrEnum):
    """What became of a request, as far as it can be known in the end; worst first."""

    LOST = "acknowledged but lost"
    STALE = "stale"
    FAILED = "refused"
    UNKNOWN = "unknown"
    SOUND = "answered"


_COLOURS: Final[dict[Fate, str]] = {
    Fate.LOST: LOST,
    Fate.STALE: STALE,
    Fate.FAILED: FAIL,
    Fate.UNKNOWN: INFO,
    Fate.SOUND: SOUND,
}
_FATES: Final = tuple(Fate)
_PALETTE = ListedColormap([_COLOURS[fate] for fate in _FATES])


def operations(trial: Trial, notes: Notes) -> Chart | None:
    """None if no request was sent."""
    load = load_of(trial)
    if not load:
        return None
    fates = {one.index: fate_of(one, notes) for one in load}
    bins = Bins(until_s(trial) / _COLUMNS_MAX, _COLUMNS_MAX)
    modes = modes_of(trial)
    row_in = min(_ROW_IN_MAX, _HEIGHT_IN_MAX / len(modes))
    rows = [
        _row(trial, mode, [one for one in load if one.mode == mode], fates, bins, row_in)
        for mode in modes
    ]
    return Chart(
        name=f"{trial.name}-operations",
        heading="Every request as a point, by what became of it",
        said=f"{_in_words(fates.values(), notes)} Reads are above the line, writes below it."
        " Requests of the same moment are stacked, the worst next to the line.",
        figure=stacked(rows, from_s=from_s(trial), until_s=until_s(trial)),
    )


def fate_of(operation: Operation, notes: Notes) -> Fate:
    """A request's outcome, or that it was stale or lost."""
    if notes.lost and operation.index in notes.lost:
        return Fate.LOST
    if notes.stale and operation.index in notes.stale:
        return Fate.STALE
    if operation.outcome is Outcome.FAIL:
        return Fate.FAILED
    return Fate.UNKNOWN if operation.outcome is Outcome.INFO else Fate.SOUND


def _in_words(fates: Iterable[Fate], notes: Notes) -> str:
    found = list(fates)
    counts = [f"{found.count(fate):,} {fate}" for fate in _FATES if fate in found]
    text = f"{counted(len(found), 'request')} under load: {listed(counts)}."
    return text if notes.stale is not None else f"{text} Stale reads were not looked for."


def _row(
    trial: Trial,
    mode: str,
    operations: Sequence[Operation],
    fates: Mapping[int, Fate],
    bins: Bins,
    row_in: float,
) -> Row:
    reads = _stacks([one for one in operations if not one.is_write], fates, bins)
    writes = _stacks([one for one in operations if one.is_write], fates, bins)
    above = max(map(len, reads), default=0)
    below = max(map(len, writes), default=0)

    def draw(axes: Axes) -> None:
        image = _image(reads, reversed(range(above))) + _image(writes, range(below))
        _paint(axes, image, bins, above, below)
        shade(axes, trial)
        axes.axhline(0, color=LINE, linewidth=1)
        _side_words(axes, above, below)
        beside(axes, _key([fates[one.index] for one in operations]))

    return Row(clean(mode), row_in, draw)


def _stacks(
    operations: Sequence[Operation], fates: Mapping[int, Fate], bins: Bins
) -> list[list[int]]:
    """For each bin the fates of its requests, the worst first."""
    stacks: list[list[int]] = [[] for _ in range(bins.count)]
    for operation in operations:
        stacks[bins.index(operation.invoked_s)].append(_FATES.index(fates[operation.index]))
    return [sorted(stack) for stack in stacks]


def _image(stacks: Sequence[Sequence[int]], levels: Iterable[int]) -> list[list[float]]:
    """A row of pixels for each of these levels of the stacks."""
    return [[stack[at] if at < len(stack) else math.nan for stack in stacks] for at in levels]


def _paint(axes: Axes, image: list[list[float]], bins: Bins, above: int, below: int) -> None:
    axes.imshow(
        image,
        cmap=_PALETTE,
        vmin=-0.5,
        vmax=len(_FATES) - 0.5,
        aspect="auto",
        interpolation="nearest",
        extent=(0, bins.until_s, -below, above),
        rasterized=True,
    )
    axes.set_ylim(-below - 0.5, above + 0.5)


def _side_words(axes: Axes, above: int, below: int) -> None:
    axes.set_yticks([above / 2, -below / 2], ["reads", "writes"])
    axes.tick_params(axis="y", length=0)
    axes.spines["left"].set_visible(False)


def _key(fates: Sequence[Fate]) -> list[KeyLine]:
    return [
        KeyLine(f"{fate}: {fates.count(fate):,}", "■", _COLOURS[fate])
        for fate in _FATES
        if fate in fates
    ]
