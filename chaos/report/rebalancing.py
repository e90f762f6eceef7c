"""Compares hash mod N with the ring: the share of replicas that move when a node joins or is lost.

The store's own code assigns the ring's partitions. Hashes are uniform, so both shares are exact:
the ring is counted partition by partition, and hash mod N for each possible remainder.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from matplotlib.ticker import PercentFormatter

from chaos.report import style
from chaos.report.style import Chart, LegendLine
from chaos.report.tables import TextTable, format_table
from dynamo.core.cluster.placement import Replicas
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.assignment import MemberWeightAndDomains, assign_partitions

PARTITIONS: Final = 256
REPLICAS: Final = 3
SIZES: Final = (4, 5, 6, 8, 10, 12, 16, 20, 24, 32)

ADDED = "one node is added"
LOST = "one node is lost"

_CURVES: Final = (
    ("hash mod N", "●", style.FAIL),
    ("the ring", "●", style.OK),
    ("least possible", "╌", style.INK),
)


class MovedPercentages(NamedTuple):
    """The percentage of all replicas that move: with hash mod N, with the ring, and the minimum.

    `least` is what a lost node held, or a new node's even share, rounded down to whole partitions.
    """

    modulo: float
    ring: float
    least: float


def compute_moved_percentages(size: int) -> dict[str, MovedPercentages]:
    """Compute what moves if a cluster of this size gains a node, or loses its fullest node."""
    *nodes, newcomer = (NodeId(f"n{number}") for number in range(1, size + 2))
    ring = _dealt([()] * PARTITIONS, nodes)
    loads = Counter(node for replicas in ring for node in replicas)
    [(fullest, held)] = loads.most_common(1)
    least = {ADDED: loads.total() // (size + 1), LOST: held}
    changes = {ADDED: [*nodes, newcomer], LOST: [node for node in nodes if node != fullest]}
    return {
        change: MovedPercentages(
            modulo=_percent_new(_modulo(nodes) * len(after), _modulo(after) * size),
            ring=_percent_new(ring, _dealt(ring, after)),
            least=100 * least[change] / loads.total(),
        )
        for change, after in changes.items()
    }


def _dealt(now: Sequence[Replicas], nodes: Sequence[NodeId]) -> list[Replicas]:
    return assign_partitions(now, dict.fromkeys(nodes, MemberWeightAndDomains()), REPLICAS)


def _modulo(nodes: Sequence[NodeId]) -> list[Replicas]:
    """The replicas under hash mod N: for each remainder, that node and the nodes after it."""
    return [(*nodes, *nodes)[first : first + REPLICAS] for first in range(len(nodes))]


def _percent_new(before: Sequence[Replicas], after: Sequence[Replicas]) -> float:
    """The share of replicas that are on a node which did not have them."""
    new = sum(len(set(now) - set(then)) for then, now in zip(before, after, strict=True))
    return 100 * new / sum(map(len, after))


@style.chart_style()
def draw_rebalancing() -> tuple[Chart, list[TextTable]]:
    """The picture for all `SIZES`, and a table for each change."""
    found = [compute_moved_percentages(size) for size in SIZES]
    figure = style.make_figure(3.7)
    tables = []
    for place, change in enumerate((ADDED, LOST)):
        title = f"Replicas that move when {change}"
        shares = [by_change[change] for by_change in found]
        axes = style.add_panel(
            figure, top_in=0.4, height_in=2.75, left_in=0.7 + 4.4 * place, width_in=3.8
        )
        for curve, (_, sign, colour) in zip(zip(*shares, strict=True), _CURVES, strict=True):
            axes.plot(SIZES, curve, "o-" if sign == "●" else "--", color=colour, markersize=4)
        axes.set(title=title, ylim=(0, 100), xticks=SIZES)
        axes.set_xlabel(f"nodes before; each key has {REPLICAS} replicas", loc="left")
        axes.yaxis.set_major_formatter(PercentFormatter())
        axes.grid(axis="y")
        rows = (
            {"nodes": size}
            | {curve[0]: f"{n:.1f}%" for curve, n in zip(_CURVES, percents, strict=True)}
            for size, percents in zip(SIZES, shares, strict=True)
        )
        tables.append(format_table(title, "", rows))
    style.add_legend(axes, [LegendLine(*curve) for curve in _CURVES])
    return Chart(
        name="ring", heading="Modulo hashing compared with the ring", description="", figure=figure
    ), tables
