"""Shrinks a failing case to fewer, smaller and shorter faults that cause the same failure."""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import combinations

from chaos.faults.fault import FaultSpec
from chaos.testing.search.cases import FAULT_DURATIONS_S, Case, TimedFault

Faults = tuple[TimedFault, ...]


def shrink(case: Case, fails: Callable[[Case], bool]) -> Case:
    """The simplest case found for which `fails` is true. `fails` is called once per candidate."""
    known = {case.faults: True}

    def holds(faults: Faults) -> bool:
        if faults not in known:
            known[faults] = fails(replace(case, faults=faults))
        return known[faults]

    faults = case.faults
    for simpler in (_with_fewer_faults, _with_fewer_nodes):
        while (found := next(filter(holds, simpler(faults)), None)) is not None:
            faults = found
    for index in range(len(faults)):
        shorter = [
            _with(faults, index, replace(faults[index], lasts_s=lasts_s))
            for lasts_s in FAULT_DURATIONS_S
            if lasts_s < faults[index].lasts_s
        ]
        faults = [*shorter, faults][bisect_left(shorter, True, key=holds)]
    return replace(case, faults=faults)


def _with_fewer_faults(faults: Faults) -> Iterator[Faults]:
    if len(faults) < 2:
        return
    yield from combinations(faults, 1)
    # Without the other faults, a fault may hit different requests, or too few. So also try each
    # fault alone with the longest duration, beginning where any of the faults began, or before the
    # first request.
    for fault in faults:
        for at in dict.fromkeys((*(one.at for one in faults), 0)):
            yield (replace(fault, at=at, lasts_s=FAULT_DURATIONS_S[-1]),)
    yield from combinations(faults, len(faults) - 1)


def _with_fewer_nodes(faults: Faults) -> Iterator[Faults]:
    for index, fault in enumerate(faults):
        for spec in _smaller_faults(fault.spec):
            yield _with(faults, index, replace(fault, spec=spec))


def _smaller_faults(spec: FaultSpec) -> Iterator[FaultSpec]:
    for index, group in enumerate(spec.groups[: 1 if spec.verb == "split" else None]):
        for node in group if len(group) > 1 else ():
            groups = list(spec.groups)
            groups[index] = tuple(other for other in group if other != node)
            if spec.verb == "split":
                groups[1] = tuple(sorted((*groups[1], node), key=lambda name: (len(name), name)))
            yield replace(spec, groups=tuple(groups))


def _with(faults: Faults, index: int, fault: TimedFault) -> Faults:
    return (*faults[:index], fault, *faults[index + 1 :])
