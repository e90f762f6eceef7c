"""Every directed link between nodes from first to last: what was cut, and what flowed."""

import re
from collections.abc import Mapping, Sequence
from itertools import pairwise

from matplotlib.axes import Axes
from matplotlib.patches import Rectangle

from chaos.checkers.support.messages import counted, listed
from chaos.checkers.support.spans import core, extent
from chaos.model.links import PAST, Carries, CutKind, Way, unanswered
from chaos.model.recording import Fault, Trial
from chaos.model.windows import Window
from chaos.report.style import (
    FAIL,
    FAULT_COLOURS,
    INK,
    LINE,
    MUTED,
    SHADE,
    Chart,
    KeyLine,
    Tips,
    bare,
    beside,
    panel,
    sheet,
    write,
)
from chaos.report.times import quantile, until_s
from chaos.report.words import number

_DIRECTED = re.compile(r"(?P<source>[^>]+?)(?P<way>-?)>(?P<target>\S+)(?: \((?P<carries>\w+)\))?")
_NODES_MAX = 9
_LEFT_IN = 0.9
_TOP_IN = 0.38
_WIDTH_IN = 7.6
_ROW_IN_MAX = 0.62
_GAP = 0.07
_USUAL_SHARE = 0.9
_DIED = "died"
"""The state of a process that ended without being told to."""


def links(trial: Trial) -> Chart | None:
    """None if there are no samples of links and no faults."""
    nodes = _in_order_of_sides(trial)
    flows = _flows(trial)
    if not 1 < len(nodes) <= _NODES_MAX or not (flows or trial.head.faults):
        return None
    tips = Tips()
    rows = len(nodes) + len(_clients(trial.head.faults, nodes))
    row_in = min(_ROW_IN_MAX, 4.6 / rows)
    figure = sheet(_TOP_IN + row_in * rows + 0.15)
    axes = panel(
        figure, top_in=_TOP_IN, height_in=row_in * rows, left_in=_LEFT_IN, width_in=_WIDTH_IN
    )
    _draw(axes, trial, nodes, flows, tips)
    return Chart(
        name=f"{trial.name}-links",
        heading="Replies over each link",
        said=f"{_in_words(trial)} Each cell is a link, with time from left to right. The line is"
        " the rate of replies, on one scale for all links; coloured: a fault. Cells with one name"
        " are the nodes themselves.",
        figure=figure,
        tips=tips,
    )


def _in_order_of_sides(trial: Trial) -> tuple[str, ...]:
    ordered = [node for nodes in trial.head.sides.values() for node in nodes]
    return tuple(dict.fromkeys([*ordered, *trial.head.nodes]))


def _clients(faults: Sequence[Fault], nodes: Sequence[str]) -> tuple[str, ...]:
    """The clients whose links had a fault; only they get a row."""
    sources = {pair[0] for fault in faults for pair in _pairs(fault)}
    return tuple(sorted(sources - set(nodes)))


def _pairs(fault: Fault) -> frozenset[tuple[str, str]]:
    """The links that a fault hit, as pairs of requester and replier.

    The way `n1->n2` is part of two links: n1's requests, and its replies to n2's.
    """
    found = [one for target in fault.targets if (one := _DIRECTED.fullmatch(target))]
    ways = [
        Way(one["source"], one["target"], Carries(one["carries"] or Carries.ALL))
        for one in found
        if one["way"]
    ]
    refused = fault.said.endswith(PAST[CutKind.REFUSE])
    cut_off = unanswered(ways, CutKind.REFUSE if refused else CutKind.DROP)
    return cut_off | {(one["source"], one["target"]) for one in found if not one["way"]}


def _flows(trial: Trial) -> dict[str, list[tuple[float, float]]]:
    """Bytes a second on each link, between consecutive samples."""
    flows: dict[str, list[tuple[float, float]]] = {}
    for before, after in pairwise(trial.samples):
        lasted_s = after.at_s - before.at_s
        if lasted_s <= 0:
            continue
        for link, total in after.link_bytes.items():
            grown = total - before.link_bytes.get(link, 0)
            at_s = (before.at_s + after.at_s) / 2
            flows.setdefault(link, []).append((at_s, max(0, grown) / lasted_s))
    return flows


def _in_words(trial: Trial) -> str:
    if not trial.head.faults:
        return "There was no fault."
    said = []
    for kind in dict.fromkeys(fault.kind for fault in trial.head.faults):
        faults = [fault for fault in trial.head.faults if fault.kind == kind]
        links_ = {pair for fault in faults for pair in _pairs(fault)}
        nodes = {target for fault in faults for target in fault.targets if ">" not in target}
        concerned = [counted(len(links_), "link")] if links_ else []
        said.append(f"{kind} ({', '.join(concerned + sorted(nodes))})")
    return f"Faults: {listed(said)}.{_leaked(trial)}"


def _leaked(trial: Trial) -> str:
    """How many bytes crossed links while they were cut, as far as samples show."""
    spans = [core(fault, until_s(trial)) for fault in trial.head.faults]
    leaked: int | None = None
    for fault, span in zip(trial.head.faults, spans, strict=True):
        # A sample is dated by its end, so the first may count bytes from before the fault.
        looks = [one.link_bytes for one in trial.samples if span.holds(one.at_s)][1:]
        names = [f"{source}>{target}" for source, target in _pairs(fault)]
        if fault.kind != "cut" or len(looks) < 2 or not any(name in looks[0] for name in names):
            continue
        grown = (looks[-1].get(name, 0) - looks[0].get(name, 0) for name in names)
        leaked = (leaked or 0) + sum(grown)
    return "" if leaked is None else f" {counted(leaked, 'byte')} of replies crossed cut links."


def _draw(
    axes: Axes,
    trial: Trial,
    nodes: Sequence[str],
    flows: Mapping[str, list[tuple[float, float]]],
    tips: Tips,
) -> None:
    bare(axes)
    sources = (*nodes, *_clients(trial.head.faults, nodes))
    axes.set_xlim(0, len(nodes))
    axes.set_ylim(len(sources), 0)
    highest = _usual(flows)
    for row, source in enumerate(sources):
        for column, target in enumerate(nodes):
            cell = _Cell(axes, column, row, until_s(trial))
            faults = [one for one in trial.head.faults if _concerns(one, source, target)]
            name = source if source == target else f"{source}>{target}"
            cell.frame(tips, _history(trial, name, faults))
            cell.tint(faults)
            if source == target:
                cell.node(trial, source)
            else:
                cell.flow(flows.get(name, []), highest)
    _name(axes, sources, nodes)
    _divide(axes, trial, nodes)
    beside(axes, _key(trial, highest))


def _usual(flows: Mapping[str, list[tuple[float, float]]]) -> float:
    """The full height of a cell: a high quantile, so that one burst does not flatten the rest."""
    flowing = [flow for points in flows.values() for _, flow in points if flow > 0]
    return quantile(flowing, _USUAL_SHARE) or 0.0


def _concerns(fault: Fault, source: str, target: str) -> bool:
    return source in fault.targets if source == target else (source, target) in _pairs(fault)


class _Cell:
    """The place of one link: a square of its own, with time from left to right."""

    def __init__(self, axes: Axes, column: int, row: int, end_s: float) -> None:
        self._axes = axes
        self._column = column
        self._row = row
        self._end_s = end_s

    def frame(self, tips: Tips, said: str) -> None:
        box = self._box(Window(0, self._end_s), facecolor="none", edgecolor=LINE, linewidth=0.8)
        # A nearly invisible fill, so that the tooltip works inside the frame.
        box.set_facecolor((0, 0, 0, 0.004))
        box.set_zorder(5)
        tips.on(box, said)

    def tint(self, faults: Sequence[Fault]) -> None:
        for fault in faults:
            colour = FAULT_COLOURS.get(fault.kind, MUTED)
            self._box(extent(fault, self._end_s), facecolor=colour, alpha=0.30, linewidth=0)

    def node(self, trial: Trial, node: str) -> None:
        """Its name, and when its process was seen to have died by itself."""
        whole = Window(0, self._end_s)
        self._box(whole, facecolor=SHADE, linewidth=0, zorder=-1)
        for before, after in pairwise(trial.samples):
            if before.states.get(node) == _DIED:
                self._box(Window(before.at_s, after.at_s), facecolor=FAIL, linewidth=0)
        self._axes.text(
            self._column + 0.5, self._row + 0.5, node, ha="center", va="center", color=MUTED
        )

    def flow(self, points: Sequence[tuple[float, float]], highest: float) -> None:
        if not points or not highest:
            return
        floor = self._row + 1 - _GAP
        self._axes.plot(
            [self._x(at_s) for at_s, _ in points],
            [floor - 0.9 * (1 - 2 * _GAP) * min(1.0, flow / highest) for _, flow in points],
            color=INK,
            linewidth=0.8,
        )

    def _box(self, span: Window, **looks: object) -> Rectangle:
        left, right = self._x(max(0.0, span.from_s)), self._x(min(self._end_s, span.until_s))
        box = Rectangle((left, self._row + _GAP), right - left, 1 - 2 * _GAP)
        box.set(**looks)
        self._axes.add_patch(box)
        return box

    def _x(self, at_s: float) -> float:
        return self._column + _GAP / 2 + (1 - _GAP) * at_s / self._end_s


def _history(trial: Trial, name: str, faults: Sequence[Fault]) -> str:
    spans = [(fault.kind, extent(fault, until_s(trial))) for fault in faults]
    said = [f"{kind} from {span.from_s:.2f} to {span.until_s:.2f} s" for kind, span in spans]
    what = "link" if ">" in name else "node"
    return f"{what} {name}: {', '.join(said) if said else 'nothing was done to it'}"


def _name(axes: Axes, sources: Sequence[str], nodes: Sequence[str]) -> None:
    for row, source in enumerate(sources):
        write(axes, f"{source} asks", (0, row + 0.5), (-6, 0), ha="right", va="center")
    for column, node in enumerate(nodes):
        write(axes, f"{node} answers", (column + 0.5, 0), (0, 3), ha="center")


def _divide(axes: Axes, trial: Trial, nodes: Sequence[str]) -> None:
    """A heavier line between the sides of the split."""
    border = 0
    for members in list(trial.head.sides.values())[:-1]:
        border += len(members)
        axes.plot([0, len(nodes)], [border, border], color=MUTED, linewidth=1.2)
        axes.plot([border, border], [0, len(nodes)], color=MUTED, linewidth=1.2)


def _key(trial: Trial, highest: float) -> list[KeyLine]:
    colours = {fault.kind: FAULT_COLOURS.get(fault.kind, MUTED) for fault in trial.head.faults}
    if any(_DIED in sample.states.values() for sample in trial.samples):
        colours[_DIED] = FAIL
    key = [
        KeyLine(", ".join(kind for kind in colours if colours[kind] == colour), "■", colour)
        for colour in dict.fromkeys(colours.values())
    ]
    if highest:
        full = f"full height: {number(highest / 1024, 'KiB/s')} or more"
        key += [KeyLine("answers", "—"), KeyLine(full, " ", ink=MUTED)]
    return key
