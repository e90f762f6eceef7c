"""A cluster's request rates and latencies over the last half hour, in intervals of 30 seconds.

Nodes report an interval's age, not its time, so the curves are right although wall clocks differ.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from dynamo.core.ids import NodeId
from dynamo.core.reports.fields import Amount, Whole
from dynamo.core.reports.node_health import Latencies

STEP_MS: Final = 30_000
STEPS: Final = 60


class NodeIntervalStats(Struct, frozen=True, array_like=True):
    """One node's request statistics for 30 seconds. `age_ms` is the time since their middle."""

    age_ms: Whole
    gets_s: Amount
    puts_s: Amount
    failed: Whole
    latencies: Latencies


class IntervalStats(Latencies, frozen=True, kw_only=True):
    """Statistics for one 30-second interval.

    Requests are summed over all nodes, and latencies are those of the slowest node.

    Attributes:
        at_ms: The start time of the interval.
        failed: The number of requests that failed or were rejected.
    """

    at_ms: int
    gets_s: float
    puts_s: float
    failed: int


class Event(Struct, frozen=True):
    """A change that the responding node observed."""

    at_ms: int
    text: str


class History(Struct, frozen=True, kw_only=True):
    """Statistics and events for the last 30 minutes. A node's history is lost when it restarts.

    Attributes:
        steps: The 30-second intervals, oldest first. The last interval may be incomplete, and
            intervals that no node recorded are omitted.
        silent: The nodes that did not respond. Their requests are not included in any interval.
    """

    until_ms: int
    step_ms: int
    steps: Sequence[IntervalStats]
    events: Sequence[Event]
    silent: Sequence[NodeId]


def history_of(
    recorded: Mapping[NodeId, Sequence[NodeIntervalStats] | None],
    events: Sequence[Event],
    now_ms: int,
) -> History:
    """Combine all nodes' recorded intervals into one history, by this node's clock."""
    first = now_ms // STEP_MS - STEPS
    by_number = defaultdict[int, dict[NodeId, list[NodeIntervalStats]]](dict)
    for node, steps in recorded.items():
        for step in steps or ():
            if (number := (now_ms - step.age_ms) // STEP_MS) >= first:
                by_number[number].setdefault(node, []).append(step)
    return History(
        until_ms=now_ms,
        step_ms=STEP_MS,
        steps=[
            _combine_steps(number, list(by_number[number].values())) for number in sorted(by_number)
        ],
        events=[event for event in events if first * STEP_MS <= event.at_ms <= now_ms],
        silent=[node for node, steps in recorded.items() if steps is None],
    )


def _combine_steps(number: int, of_nodes: Sequence[Sequence[NodeIntervalStats]]) -> IntervalStats:
    """Combine the nodes' statistics for one interval.

    If a node has two records in it, only the last one's request rates count.
    """
    steps = [step for of_node in of_nodes for step in of_node]
    return IntervalStats(
        at_ms=number * STEP_MS,
        gets_s=round(sum(of_node[-1].gets_s for of_node in of_nodes), 2),
        puts_s=round(sum(of_node[-1].puts_s for of_node in of_nodes), 2),
        failed=sum(step.failed for step in steps),
        **{
            name: max(getattr(step.latencies, name) for step in steps)
            for name in Latencies.__struct_fields__
        },
    )
