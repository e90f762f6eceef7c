"""Measures the five effects of a trial's faults, for tables, charts and expectations.

The effects are failed requests, stale reads, lost writes, conflicts and the time to converge.
"""

import math
from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from chaos.checkers.findings import (
    CapMapPoint,
    ClientImpact,
    Interval,
    PeriodImpact,
    Proportion,
    slowest_recovery,
    sum_proportions,
)
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Action, Operation, Trial
from chaos.checkers.recordings.windows import Window, requests_in, whole_fault_window
from chaos.checkers.rules import consistent_buckets
from chaos.checkers.rules.last_write_wins import find_lost_updates
from chaos.checkers.rules.lost_writes import find_lost_writes
from chaos.checkers.rules.staleness import ReadStaleness, check_reads_for_staleness
from chaos.checkers.support import uncertainty
from chaos.checkers.support.memo import cache_by_identity
from chaos.checkers.support.missed_writes import acknowledged_writes
from chaos.checkers.support.objects import (
    key_histories,
    select_by_conflict_mode,
    select_plain_objects,
)
from chaos.experiments.measurements.availability import load_end_s
from chaos.report.recovery import measure_recovery
from chaos.report.times import fault_spans, modes_of, requests_under_load
from chaos.report.words import percent


def measure_impact(trial: Trial, *, after_from_s: float = 0.0) -> Iterator[ClientImpact]:
    """The results of each mode and side. A trial without faults has a single side and period.

    The period after the faults starts no earlier than `after_from_s`.
    """
    spans = fault_spans(trial)
    disturbed = Window(spans[0].from_s, spans[-1].until_s) if spans else Window(0, math.inf)
    during = whole_fault_window(trial) or disturbed
    after = Window(max(disturbed.until_s, after_from_s), math.inf)
    during_s, after_s, disturbed_s = _seconds_under_load(trial, during, after, disturbed)
    load = [op for op in requests_under_load(trial) if op.returned_s >= disturbed.from_s]
    failed = {op.index: not op.is_answered for op in load}
    stale = {
        read.operation: read.is_stale for read in check_reads(trial) if read.operation in failed
    }
    conflicts = check_conflicts(trial)
    lost = dict(check_writes(trial))  # a fault can also lose a write that preceded it

    def measure(
        requests: Sequence[Operation], duration_s: float, *, writes: Sequence[Operation]
    ) -> PeriodImpact:
        return PeriodImpact(
            _count(requests, failed), _count(requests, stale), _count(writes, lost), duration_s
        )

    groups: dict[str, dict[str, list[Operation]]] = {mode: {} for mode in modes_of(trial)}
    for op in trial.operations:
        if op.index in failed or op.index in lost:
            groups.setdefault(op.mode, {}).setdefault(op.side if spans else "all", []).append(op)
    for mode, sides in groups.items():
        siblings_max = count_most_siblings(trial, mode)
        convergence = measure_recovery(trial, mode)
        for side, requests in sorted(sides.items()):
            later = [op for op in requests if after.contains(op.invoked_s)]
            earlier = [op for op in requests if not after.contains(op.invoked_s)]
            inside = [op for op in earlier if during.contains(op.invoked_s)]
            edges = [op for op in earlier if not during.contains(op.invoked_s)]
            yield ClientImpact(
                trial.name,
                mode,
                side,
                during=measure(inside, during_s, writes=earlier),
                after=measure(later, after_s, writes=later) if spans else None,
                transition=measure(edges, disturbed_s - during_s, writes=()) if spans else None,
                conflicts=_count(requests, conflicts),
                siblings_max=siblings_max,
                convergence=convergence,
            )


def measure_impact_map(trial: Trial, fault: str) -> Iterator[CapMapPoint]:
    """The same counts for all sides together, as points of the CAP map.

    Modes whose lost writes are not counted, such as those of data types, have no point.
    """
    requests = requests_in(trial, whole_fault_window(trial)) or requests_under_load(trial)
    is_failed = {op.index: not op.is_answered for op in requests}
    is_stale = {read.operation: read.is_stale for read in check_reads(trial)}
    is_lost = dict(check_writes(trial))
    for mode in trial.head.modes:
        own = [op for op in requests if op.mode == mode.name]
        reads = [op for op in own if op.index in is_stale]
        writes = [op for op in trial.operations if op.mode == mode.name and op.index in is_lost]
        if not (own and writes):
            continue
        failed = _estimate(own, is_failed)
        stale = _estimate(reads, is_stale)
        lost = _estimate(writes, is_lost)
        point = CapMapPoint(
            mode=mode.name,
            fault=fault,
            unavailable=failed.percent,
            stale=stale.percent if reads else None,
            lost=lost.percent,
            requests=len(own),
            keys=len({op.bucket_and_key for op in own}),
            additions=len(writes),
            unavailable_interval=failed.interval,
            stale_interval=interval_of(stale, is_promised=mode.has_overlapping_quorums)
            if reads
            else None,
            lost_interval=interval_of(lost, is_promised=mode.conflicts is not Conflicts.LWW),
        )
        yield add_conflicts_and_convergence(point, [trial])


def add_conflicts_and_convergence(point: CapMapPoint, trials: Sequence[Trial]) -> CapMapPoint:
    """The point, with the conflicts and the time to converge of its mode in these trials."""
    reads = sum_proportions(
        _count([op for op in trial.operations if op.mode == point.mode], check_conflicts(trial))
        for trial in trials
    )
    siblings = (count_most_siblings(trial, point.mode) for trial in trials)
    return replace(
        point,
        conflicts=percent(reads.affected, reads.checked),
        siblings_max=max(filter(None, siblings), default=None),
        convergence=slowest_recovery(measure_recovery(trial, point.mode) for trial in trials),
    )


def interval_of(share: uncertainty.PercentageEstimate, *, is_promised: bool) -> Interval | None:
    """The confidence interval; None for a guaranteed 0%, which is not an estimate."""
    return None if is_promised and not share.percent else share.interval


def _estimate(
    requests: Sequence[Operation], is_affected: Mapping[int, bool]
) -> uncertainty.PercentageEstimate:
    cases = [(op.bucket_and_key, is_affected[op.index]) for op in requests]
    return uncertainty.estimate_proportion(cases)


def _seconds_under_load(trial: Trial, *windows: Window) -> Iterator[float]:
    """How long the load ran within each window."""
    end_s = load_end_s(trial)
    start_s = min((op.invoked_s for op in requests_under_load(trial)), default=end_s)
    for window in windows:
        yield max(0.0, min(window.until_s, end_s) - max(window.from_s, start_s))


def _count(requests: Sequence[Operation], is_affected: Mapping[int, bool]) -> Proportion:
    checked = [is_affected[op.index] for op in requests if op.index in is_affected]
    return Proportion(sum(checked), len(checked))


def check_reads(trial: Trial) -> Sequence[ReadStaleness]:
    """Whether each successful read of a plain value was stale."""
    values = select_plain_objects(trial)
    return check_reads_for_staleness(values.operations, trial.head.modes)


@cache_by_identity
def check_conflicts(trial: Trial) -> Mapping[int, bool]:
    """Whether each successful read of a plain value returned siblings, by its index.

    Reads count from the start of the first fault, because siblings appear only after it has ended.
    """
    spans = fault_spans(trial)
    from_s = spans[0].from_s if spans else 0.0
    return {
        op.index: _count_values(op) > 1
        for op in requests_under_load(select_plain_objects(trial))
        if op.action is Action.GET and op.shown is not None and op.returned_s >= from_s
    }


def count_most_siblings(trial: Trial, mode: str) -> int | None:
    """The most values that a key of a mode had in any response, or on its replicas at the end.

    A tombstone beside a value counts too. None if no plain value was observed.
    """
    values = select_plain_objects(trial)
    counts = [
        _count_values(op) for op in (*values.operations, *values.last_reads) if op.mode == mode
    ]
    counts += (
        len(key.final.texts) + min(key.final.tombstones, 1)
        for key in key_histories(trial, Conflicts.SIBLINGS)
        if key.operations[0].mode == mode and key.final.texts
    )
    return max(counts, default=0) or None


def _count_values(response: Operation) -> int:
    values = len(response.shown or ())
    return values + 1 if values and response.shown_deleted else values


def check_writes(trial: Trial) -> Iterator[tuple[int, bool]]:
    """The index of each acknowledged write whose fate is known, and whether it was lost."""
    lost = find_lost_writes(trial).union(*find_lost_updates(trial).lost_by_key.values())
    settled = [key for key in key_histories(trial, Conflicts.SIBLINGS) if not key.final.is_hinted]
    for key in (*settled, *key_histories(trial, Conflicts.LWW)):
        if not key.final.why_incomplete:
            yield from ((write.index, write.index in lost) for write in key.acknowledged_writes)
    # A linearizable history that ends with a read lost nothing. Any other has no definite count.
    consistent = select_by_conflict_mode(trial, Conflicts.CONSISTENT)
    reread = {read.bucket_and_key for read in consistent.last_reads if read.is_answered}
    if reread and consistent_buckets.check(consistent).verdict is LabVerdict.PASS:
        writes = acknowledged_writes(consistent.operations)
        yield from ((write.index, False) for write in writes if write.bucket_and_key in reread)
