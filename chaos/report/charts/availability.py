"""The requests that failed in each mode and on each side, with the prediction."""

from collections.abc import Sequence

from matplotlib.axes import Axes
from matplotlib.patches import Rectangle

from chaos.checkers.findings import Availability
from chaos.checkers.support.percentage import Percentage
from chaos.report import style
from chaos.report.style import Chart, Tooltips
from chaos.report.tables import format_table
from chaos.report.words import (
    NOTHING,
    count_failures,
    format_count,
    format_number,
    format_sample,
    shorten_middle,
)

_CELL_IN = 0.38
_NAMES_IN = 2.0
_NAME_CHARACTERS_MAX = 26
_HEAD_IN = 0.72
_GAP_IN = 0.25
_COLUMN_IN = 0.98
_DARK_PERCENT = 15.0
_SEEN = 0.05
"""The smallest difference from a prediction, in percentage points, that survives rounding."""


def draw_availability(found: Sequence[Availability]) -> Chart | None:
    """Draw a grid of failed requests for each trial. None if nothing was measured."""
    if not found:
        return None
    trials = tuple(dict.fromkeys(cell.trial for cell in found))
    modes = tuple(dict.fromkeys(cell.mode for cell in found))
    shelves = _shelves(found, trials)
    height_in = _HEAD_IN + _CELL_IN * len(modes) + _GAP_IN
    widest_in = max(sum(_width_in(found, trial) for trial in shelf) for shelf in shelves)
    figure = style.make_figure(height_in * len(shelves), _NAMES_IN + widest_in)
    tips = Tooltips()
    for number_, shelf in enumerate(shelves):
        left_in = _NAMES_IN
        for place, trial in enumerate(shelf):
            cells = [cell for cell in found if cell.trial == trial]
            columns = _columns(cells)
            width_in = _width_in(found, trial)
            top_in = height_in * number_ + _HEAD_IN
            box = {"height_in": _CELL_IN * len(modes), "width_in": width_in - _GAP_IN}
            axes = style.add_panel(figure, top_in=top_in, left_in=left_in, **box)
            _draw(axes, cells, modes, columns, tips, named=place == 0)
            axes.set_title(f"{trial}: failed requests", pad=36)
            left_in += width_in
    return Chart(
        name="availability",
        heading="Failed requests during the fault: measured and predicted",
        description=f"{_in_words(found)} Each cell shows how many requests"
        " failed from the start of the fault; darker cells had more failures. The second line"
        " covers only the time after detection, with the prediction in parentheses. Consistent"
        " buckets have no prediction.",
        figure=figure,
        tips=tips,
        data=format_table("Failed requests", "", map(_row, found)),
    )


def _in_words(found: Sequence[Availability]) -> str:
    predicted = [cell for cell in found if cell.predicted is not None]
    if not predicted:
        return "This experiment makes no prediction."
    off = [cell for cell in predicted if not cell.is_as_predicted]
    widest = max(abs(cell.measured - (cell.predicted or 0)) for cell in predicted)
    if off:
        return (
            f"{len(off)} of {len(predicted)} cells miss their prediction (outlined and marked ✘)."
        )
    furthest = f", within {format_number(widest)} percentage points" if widest >= _SEEN else ""
    return f"All {len(predicted)} cells with a prediction match it{furthest}."


def _columns(cells: Sequence[Availability]) -> tuple[tuple[str, str], ...]:
    sides = tuple(dict.fromkeys(cell.side for cell in cells))
    actions = tuple(dict.fromkeys(cell.action for cell in cells))
    seen = {(cell.side, cell.action) for cell in cells}
    return tuple((side, act) for side in sides for act in actions if (side, act) in seen)


def _width_in(found: Sequence[Availability], trial: str) -> float:
    """The width of a trial's cells and the gap beside them, in inches."""
    return _COLUMN_IN * len(_columns([cell for cell in found if cell.trial == trial])) + _GAP_IN


def _shelves(found: Sequence[Availability], trials: Sequence[str]) -> list[list[str]]:
    shelves: list[list[str]] = [[]]
    used_in = _NAMES_IN
    for trial in trials:
        width_in = _width_in(found, trial)
        if shelves[-1] and used_in + width_in > style.WIDTH_IN:
            shelves.append([])
            used_in = _NAMES_IN
        shelves[-1].append(trial)
        used_in += width_in
    return shelves


def _draw(
    axes: Axes,
    cells: Sequence[Availability],
    modes: Sequence[str],
    columns: Sequence[tuple[str, str]],
    tips: Tooltips,
    *,
    named: bool,
) -> None:
    style.hide_axes(axes)
    axes.set_xlim(0, len(columns))
    axes.set_ylim(len(modes), 0)
    for cell in cells:
        column = columns.index((cell.side, cell.action))
        _draw_cell(axes, cell, column, modes.index(cell.mode), tips)
    for column, (side, action) in enumerate(columns):
        place = (column + 0.5, 0)
        style.write_text(
            axes, f"{side}\n{action}s", place, (0, 4), ha="center", va="bottom", color=style.MUTED
        )
    for row, mode in enumerate(modes if named else ()):
        style.write_text(
            axes,
            shorten_middle(mode, _NAME_CHARACTERS_MAX),
            (0, row + 0.5),
            (-8, 0),
            ha="right",
            va="center",
        )


def _draw_cell(axes: Axes, cell: Availability, column: int, row: int, tips: Tooltips) -> None:
    off = not cell.is_as_predicted
    box = Rectangle(
        (column + 0.02, row + 0.03),
        0.96,
        0.94,
        facecolor=style.ANSWERED(cell.headline_percent / 100),
        edgecolor=style.FAIL if off else "none",
        linewidth=2 if off else 0,
    )
    axes.add_patch(box)
    tips.attach(box, _row(cell))
    # Cells keep their colours in the dark theme, so their text must too.
    colour = "#ffffff" if cell.headline_percent < _DARK_PERCENT else "#10161d"
    above = f"{_format_result(_failed(cell.headline_percent))}{' ✘' if off else ''}"
    predicted = format_number(_predicted_failures(cell), "%")
    below = f"{_format_result(_failed(cell.measured))} ({predicted})"
    for text, up_pt, size in ((above, 4, 9.2), (below, -6.5, 7.6)):
        place = (column + 0.5, row + 0.5)
        style.write_text(
            axes, text, place, (0, up_pt), ha="center", va="center", size=size, color=colour
        )


def _failed(succeeded: float) -> float:
    """The percentage of failed requests, with its counts if they are known."""
    if isinstance(succeeded, Percentage):
        failures = count_failures(succeeded.count)
        return Percentage(failures.affected, failures.checked)
    return 100 - succeeded


def _predicted_failures(cell: Availability) -> float | None:
    return None if cell.predicted is None else 100 - cell.predicted


def _format_result(value: float) -> str:
    if isinstance(value, Percentage) and format_sample(value):
        return format_count(value.count)
    return format_number(value, "%")


def _row(cell: Availability) -> dict[str, str]:
    whole = _failed(cell.headline_percent)
    detected = _failed(cell.measured)
    before = None if cell.measured_before is None else _failed(cell.measured_before)
    return {
        "trial": cell.trial,
        "mode": cell.mode,
        "side": cell.side,
        "action": f"{cell.action}s",
        "failed in whole fault %": f"{whole:.1f}{format_sample(whole)}",
        "failed after detection %": f"{detected:.1f}{format_sample(detected)}"
        f"{'' if cell.is_as_predicted else ' ✘'}",
        "predicted %": format_number(_predicted_failures(cell)),
        "tolerance": NOTHING if cell.predicted is None else format_number(cell.tolerance),
        "requests": f"{cell.requests:,}",
        "failed before detection %": format_number(before) + format_sample(before),
    }
