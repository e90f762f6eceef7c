"""Shrinks a failing schedule to fewer, smaller and shorter faults that cause the same failure."""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cache
from itertools import combinations

from chaos.faults.fault import Fault
from chaos.testing.runs.cases import DURATIONS_S, CallerFault, PlacedFault

Schedule = tuple[PlacedFault, ...]


def shrink(faults: Schedule, fails: Callable[[Schedule], bool], *, times: bool = True) -> Schedule:
    """The simplest schedule found for which `fails` is true.

    `fails` is called at most once per candidate. Without `times`, the faults keep their durations.
    """
    original = faults
    holds = cache(lambda candidate: candidate == original or fails(candidate))
    for simpler in (_with_fewer_faults, _with_fewer_nodes):
        while (found := next(filter(holds, simpler(faults)), None)) is not None:
            faults = found
    if not times:
        return faults
    for index in range(len(faults)):
        shorter = [
            _with(faults, index, replace(faults[index], lasts_s=lasts_s))
            for lasts_s in DURATIONS_S
            if lasts_s < faults[index].lasts_s
        ]
        faults = [*shorter, faults][bisect_left(shorter, True, key=holds)]
    return faults


def _with_fewer_faults(faults: Schedule) -> Iterator[Schedule]:
    if len(faults) < 2:
        return
    yield from combinations(faults, 1)
    # Without the other faults, a fault may hit different requests, or too few. So also try each
    # fault alone with the longest duration, beginning where any of the faults began, or before the
    # first request.
    for fault in (placed for placed in faults if isinstance(placed.fault, Fault)):
        for at in dict.fromkeys((*(placed.at_request for placed in faults), 0)):
            yield (replace(fault, at_request=at, lasts_s=DURATIONS_S[-1]),)
    yield from combinations(faults, len(faults) - 1)


def _with_fewer_nodes(faults: Schedule) -> Iterator[Schedule]:
    for index, placed in enumerate(faults):
        for smaller in _smaller_faults(placed.fault):
            yield _with(faults, index, replace(placed, fault=smaller))


def _smaller_faults(fault: Fault | CallerFault) -> Iterator[Fault]:
    if isinstance(fault, CallerFault):
        return
    shrinkable = {"split": 1, "ring": 0}.get(fault.kind)  # a split's second side takes the rest
    for index, group in enumerate(fault.groups[:shrinkable]):
        if len(group) <= 1:
            continue
        for node in group:
            groups = list(fault.groups)
            groups[index] = tuple(other for other in group if other != node)
            if fault.kind == "split":
                groups[1] = tuple(sorted((*groups[1], node), key=lambda name: (len(name), name)))
            yield replace(fault, groups=tuple(groups))


def _with(faults: Schedule, index: int, fault: PlacedFault) -> Schedule:
    return (*faults[:index], fault, *faults[index + 1 :])
