"""The increase of a counter, and when the samples do not determine it."""

import pytest
from msgspec.structs import replace

from chaos.checkers.findings import Unknown
from chaos.checkers.support.counters import counter_increase
from tests.unit.chaos.checkers.histories import NODES, HistoryBuilder, sample

UNKNOWN = Unknown("n1 did not respond to the lab")


def trial_with(counts, silent_at_s):
    """A trial with one sample per second, in which n1 misses one."""
    samples = [sample(float(at_s), hints=count) for at_s, count in enumerate(counts)]
    others = {node: samples[silent_at_s].nodes[node] for node in NODES[1:]}
    samples[silent_at_s] = replace(samples[silent_at_s], nodes=others)
    return replace(HistoryBuilder().trial(), samples=tuple(samples))


@pytest.mark.parametrize(
    ("counts", "silent_at_s", "window", "expected"),
    [
        ((0, 1, 2, 3), 2, (0.5, 2.5), UNKNOWN),
        ((0, 1, 2, 3), 1, (1.5, 3.5), UNKNOWN),
        ((0, 1, 1, 1), 3, (), UNKNOWN),
        ((0, 1, 2, 3), 1, (0.5, 2.5), 2 * len(NODES)),
        ((0, 1, 1, 1), 2, (0.5, 2.5), len(NODES)),
    ],
    ids=["at the end", "at the start", "never again", "in between", "unchanged meanwhile"],
)
def test_increase_is_unknown_if_it_depends_on_a_silent_node(counts, silent_at_s, window, expected):
    assert counter_increase(trial_with(counts, silent_at_s), ["hints"], *window) == expected


def test_silent_node_does_not_affect_the_increase_on_other_nodes():
    assert counter_increase(trial_with((0, 1, 2), 2), ["hints"], nodes=["n2"]) == 2
