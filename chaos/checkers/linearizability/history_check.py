"""Checks that a register is linearizable: some order of its operations explains every result.

It uses the search in `order_search.py`, with three shortcuts that a register allows:

* a read of the current value is placed immediately, because it changes nothing;
* a value is not overwritten while a read of it is unplaced, unless it is written again later;
* if no read can be next, a write whose value no unplaced read returns is placed immediately: some
  write must come next, and any other write would overwrite the same value.

The search includes successful reads, successful writes, and writes whose outcome is unknown, which
may take effect at any time from their invocation on, or never. A deletion is a write of nothing.
Operations that definitely failed are left out, and so are the values that writes returned.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from chaos.checkers.linearizability import counterexample
from chaos.checkers.linearizability.counterexample import NonLinearizablePredicate
from chaos.checkers.linearizability.register import (
    NOTHING,
    RegisterSearch,
    make_register_calls,
    operation_indexes,
)
from chaos.checkers.recordings.recording import Operation
from chaos.checkers.support.objects import group_by_key

STEPS_MAX: Final = 500_000
"""The maximum steps in one search for an order. This many take about 3 s and 100 MB."""

SHRINKING_SHARE: Final = 4
"""Shrinking a counterexample may take this many times the steps of one search, in total."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Linearizable:
    """The result for a linearizable history. `order` lists operation indexes in a valid order."""

    order: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class NotLinearizable:
    """The result for a history that is not linearizable, with a few operations that prove it.

    Attributes:
        operations: their indexes, sorted by invocation. The proof is minimal: without any one read
            or value, they are linearizable.
        longest_order: the indexes of the largest linearizable subset of these operations, in order.
        description: why there is no order, step by step.
    """

    operations: tuple[int, ...]
    longest_order: tuple[int, ...]
    description: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchGivenUp:
    """The search was abandoned after this many steps."""

    steps: int


Result = Linearizable | NotLinearizable | SearchGivenUp


def check_linearizable(
    operations: Iterable[Operation], initial: str | None = None, *, steps_max: int = STEPS_MAX
) -> Result:
    """Check whether the operations on one key, whose first value is `initial`, are linearizable."""
    calls = make_register_calls(operations)
    at_first = NOTHING if initial is None else (initial,)
    found = RegisterSearch(calls, at_first).run(steps_max)
    if found is None:
        return SearchGivenUp(steps=steps_max)
    if found.complete:
        return Linearizable(order=operation_indexes(found.order))
    few = counterexample.shrink_counterexample(
        calls, NonLinearizablePredicate(at_first, steps_max * SHRINKING_SHARE)
    )
    found = RegisterSearch(few, at_first, looks_ahead=False).run(steps_max)
    return NotLinearizable(
        operations=operation_indexes(few),
        longest_order=() if found is None else operation_indexes(found.order),
        description=counterexample.explain_counterexample(few, at_first),
    )


def check_each_key_linearizable(
    operations: Iterable[Operation], *, steps_max: int = STEPS_MAX
) -> dict[tuple[str, str], Result]:
    """Check each key separately, as an initially empty register. Results are by bucket and key.

    A set of registers is linearizable if each register is (Herlihy and Wing, 3.1).
    """
    objects = group_by_key(operations)
    return {place: check_linearizable(own, steps_max=steps_max) for place, own in objects.items()}
