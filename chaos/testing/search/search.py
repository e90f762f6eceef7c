"""The fault search: runs a test without faults, then under more and more of them, until it fails.

1. Each single fault at each request of the fault-free run, and before the code under test starts.
2. Each single fault at the requests that are sent only after a fault, such as fallback requests.
3. If there are several callers, pairs of pauses that interleave two of them.
4. Some other pairs of faults.
5. Random cases of up to three faults, one for each seed.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final

from chaos.errors import SettingError
from chaos.faults.fault import Fault
from chaos.faults.generator import select_fault_shapes
from chaos.testing.runs.cases import DURATIONS_S, FaultCase, RunResult
from chaos.testing.search.drawing import draw_case
from chaos.testing.search.placements import FaultPlanner, Placement, request_signature
from chaos.testing.search.settings import SEEDS_DEFAULT, SearchSettings
from chaos.testing.search.shrinking import shrink

_TRIES_PER_SEED: Final = 3
"""The search tries up to this many times the requested number of seeds, because a seed whose faults
affected no request does not count."""

_VIRTUAL_EXTRA_S: Final = 120.0
_REAL_EXTRA_S: Final = 45.0
"""The timeout of a run with faults is at most this plus three times the fault-free run's time."""

_SHRINKING_S_MAX: Final = 30.0
_INEXACT_REPLAYS: Final = 3
_SAMPLE_REQUESTS_MAX: Final = 20_000
"""Passing single-fault runs are kept, to add second faults to. To bound memory, the kept runs have
at most this many requests in all."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ShrunkFailure:
    """A failure that the search found, after shrinking.

    Attributes:
        run: the simplest failing run.
        original: the case before shrinking.
        replays: the number of times that the run was replayed. `equal_replays` counts the replays
            that failed in the same way; on virtual time, their traces must also match.
        fails_throughout: the test also fails if the faults last for the whole of `under_faults`.
    """

    run: RunResult
    original: FaultCase
    replays: int
    equal_replays: int
    fails_throughout: bool = False


@dataclass(slots=True)
class PhaseProgress:
    """How many of the `planned` runs in one phase of the search are `done`.

    A run counts as `missed` instead of done if one of its faults never began. A run with random
    faults is missed if they affected no request.
    """

    planned: int = 0
    done: int = 0
    missed: int = 0


@dataclass(slots=True)
class SearchCoverage:
    """What a search has tried.

    Attributes:
        requests: the number of requests sent inside `under_faults` in the fault-free run.
        reached: the numbers of the requests at which a single fault was tried.
        failed: how many runs failed.
        is_cut_short: the time budget ran out before a phase of the search was done.
    """

    requests: int = 0
    reached: set[int] = field(default_factory=set)
    singles: PhaseProgress = field(default_factory=PhaseProgress)
    follow_ups: PhaseProgress = field(default_factory=PhaseProgress)
    interleavings: PhaseProgress = field(default_factory=PhaseProgress)
    pairs: PhaseProgress = field(default_factory=PhaseProgress)
    seeds: PhaseProgress = field(default_factory=PhaseProgress)
    runs: int = 0
    failed: int = 0
    is_cut_short: bool = False


class Search:
    """The fault search for one test. Methods raise `SettingError` if the test is unsuitable.

    Attributes:
        on_run: called after each run of `find_failure`.
    """

    def __init__(
        self,
        run: Callable[[FaultCase, float], RunResult],
        settings: SearchSettings,
        clock_s: Callable[[], float],
    ) -> None:
        """`run` runs the test once, given a case and a timeout. `clock_s` measures the budget."""
        self.coverage = SearchCoverage()
        self.settings = settings
        self.on_run: Callable[[], None] = lambda: None
        self._run_with_timeout = run
        self._clock_s = clock_s
        self._planner = FaultPlanner(settings.node_names, settings.kinds)
        self._deadline_s = clock_s() + settings.budget_s
        self._baseline: RunResult | None = None

    def run_baseline(self, seed: int) -> RunResult:
        """The fault-free run for this seed.

        Seeds with the same `FaultCase.cluster_seed` share it.
        """
        if (
            self._baseline is None
            or self._baseline.case.cluster_seed != FaultCase(seed).cluster_seed
        ):
            self._baseline = self._run_with_timeout(FaultCase(seed), self.settings.timeout_s)
        return self._baseline

    def run(self, case: FaultCase) -> RunResult:
        """Run the test under a case's faults, with a timeout derived from the fault-free run."""
        baseline = self.run_baseline(case.seed)
        timeout_s = self.settings.timeout_s
        if case.faults and baseline.is_deterministic:
            timeout_s = min(timeout_s, 3 * (baseline.ended_s - baseline.began_s) + _VIRTUAL_EXTRA_S)
        elif case.faults:
            timeout_s = min(timeout_s, 3 * baseline.real_s + _REAL_EXTRA_S)
        return self._run_with_timeout(case, math.ceil(timeout_s))

    def find_failure(self) -> RunResult | None:
        """Run the test repeatedly under faults. Returns the first failing run, or None."""
        first = None
        for run in self._list_runs():
            self.coverage.runs += 1
            if run.error is not None:
                self.coverage.failed += 1
            self.on_run()
            first = first or (run if run.error else None)
            if run.error and not (run.case.faults and self.settings.continues_after_failure):
                break
        return first

    def _list_runs(self) -> Iterator[RunResult]:
        coverage = self.coverage
        baseline = self.run_baseline(self.settings.first_seed)
        yield baseline
        _require_requests_under_faults(baseline)
        coverage.requests = len(baseline.work)
        passed: list[RunResult] = []
        room = _SAMPLE_REQUESTS_MAX
        for run in self._try(self._planner.list_single_faults(baseline), coverage.singles):
            if run.has_begun_all_faults:
                coverage.reached |= {run.case.faults[0].at_request} - {0}
                if not run.error and (room := room - len(run.requests)) >= 0:
                    passed.append(run)
            yield run
        if not coverage.is_cut_short:
            follow_ups, pairs = self._plan_second_faults(baseline, passed)
            yield from self._try(follow_ups, coverage.follow_ups)
            for placements, progress in (
                (self._planner.list_interleavings(passed), coverage.interleavings),
                (pairs, coverage.pairs),
            ):
                yield from self._try(placements[: self.settings.pairs], progress)
                progress.planned = len(placements)
        yield from self._try_seeds()

    def _try(self, placements: Sequence[Placement], progress: PhaseProgress) -> Iterator[RunResult]:
        progress.planned = len(placements)
        for faults in placements:
            if self._is_out_of_time():
                return
            run = self.run(FaultCase(self.settings.first_seed, faults))
            if run.has_begun_all_faults:
                progress.done += 1
            else:
                progress.missed += 1
            yield run

    def _is_out_of_time(self) -> bool:
        self.coverage.is_cut_short |= self._clock_s() >= self._deadline_s
        return self.coverage.is_cut_short

    def _plan_second_faults(
        self, baseline: RunResult, passed: Sequence[RunResult]
    ) -> tuple[list[Placement], list[Placement]]:
        """Plan the runs that add a second fault to a passing run. Returns (follow-ups, pairs).

        A follow-up has its second fault at a request that the fault-free run does not send. Each
        such request is tried after the first fault that causes it, and again after the first lost
        reply that causes it, since the stored data then differs. The pairs are all the others, in
        random order.
        """
        known = set(map(request_signature, baseline.work))
        followed: set[object] = set()
        follow_ups: list[Placement] = []
        pairs: list[Placement] = []
        for run in passed:
            first = run.case.faults
            is_in_doubt = first[0].fault.kind == "lose-replies"
            for at, placements in self._planner.list_second_faults(run):
                shape = request_signature(run.work[at - 1])
                is_new = shape not in known and (shape, is_in_doubt) not in followed
                followed.add((shape, is_in_doubt))
                (follow_ups if is_new else pairs).extend(
                    first + placement for placement in placements
                )
        Random(self.settings.first_seed).shuffle(pairs)
        # Reserve half of the tried pairs for a lost reply after a first fault that has a duration.
        likely = [
            pair for pair in pairs if pair[0].lasts_s and pair[-1].fault.kind == "lose-replies"
        ]
        return follow_ups, list(dict.fromkeys(likely[: self.settings.pairs // 2] + pairs))

    def _try_seeds(self) -> Iterator[RunResult]:
        settings = self.settings
        progress = self.coverage.seeds
        if select_fault_shapes(settings.kinds):
            progress.planned = SEEDS_DEFAULT if settings.seeds is None else settings.seeds
        for tried in range(progress.planned * _TRIES_PER_SEED):
            if progress.done == progress.planned:
                return
            if settings.seeds is None and self._is_out_of_time():
                return
            baseline = self.run_baseline(seed := settings.first_seed + tried)
            if baseline.error:
                yield baseline
            _require_requests_under_faults(baseline)
            run = self.run(draw_case(seed, baseline.work, settings.node_names, settings.kinds))
            if run.error or run.affected_requests:
                progress.done += 1
            else:
                progress.missed += 1
            yield run
        if progress.done < progress.planned and not self.coverage.failed:
            raise SettingError(
                f"{progress.missed} of {progress.missed + progress.done} seeds did not affect any"
                " request, so the search is inconclusive; send more requests inside under_faults,"
                " or enable more kinds of fault"
            )

    def shrink_failure(self, failed: RunResult, *, shrinks: bool = True) -> ShrunkFailure:
        """Shrink a failing case, and check how reliably it replays."""
        runs = {failed.case: failed}
        seed = failed.case.seed
        deadline_s = self._clock_s() + _SHRINKING_S_MAX

        def fails_alike(case: FaultCase) -> bool:
            if self._clock_s() < deadline_s and _is_same_failure(run := self.run(case), failed):
                runs[case] = run
            return case in runs

        if failed.case.faults and fails_alike(calm := FaultCase(seed)):
            # The test passed without faults before, so an earlier run must have left state behind.
            return ShrunkFailure(run=runs[calm], original=calm, replays=1, equal_replays=0)
        faults = failed.case.faults
        if shrinks:
            # Do not shrink durations on real time, because the minimal case would be flaky.
            faults = shrink(
                faults,
                lambda candidate: fails_alike(FaultCase(seed, candidate)),
                times=failed.is_deterministic,
            )
        run = runs[FaultCase(seed, faults)]
        throughout = False
        if (
            faults
            and all(isinstance(placed.fault, Fault) for placed in faults)
            and failed.is_deterministic
        ):
            baseline = self.run_baseline(seed)
            lasts_s = 2 * (baseline.ended_s - baseline.began_s + DURATIONS_S[-1])
            whole = FaultCase(
                seed, tuple(replace(placed, at_request=0, lasts_s=lasts_s) for placed in faults)
            )
            if fails_alike(whole):
                ended_s = runs[whole].work_intervals_s[-1][1]
                throughout = all(span.until_s >= ended_s for span in runs[whole].spans)
        replays: list[RunResult] = []
        for _ in range(1 if run.is_deterministic else _INEXACT_REPLAYS):
            if self._clock_s() + run.real_s > deadline_s + _SHRINKING_S_MAX:
                break
            replays.append(self.run(run.case))
        return ShrunkFailure(
            run=run,
            original=failed.case,
            replays=len(replays),
            equal_replays=sum(
                _is_same_failure(replay, run) and replay.digest == run.digest for replay in replays
            ),
            fails_throughout=throughout,
        )


def _is_same_failure(run: RunResult, failed: RunResult) -> bool:
    return run.outcome.signature == failed.outcome.signature


def _require_requests_under_faults(baseline: RunResult) -> None:
    if not baseline.work_intervals_s:
        raise SettingError(
            "cannot inject faults because the test never calls dynamo_simulation.under_faults();"
            " pass the code under test to that method"
        )
    if not baseline.work:
        raise SettingError(
            "cannot inject faults because the code under test did not send any requests to a"
            " simulated node; move the requests into that code, and either configure the"
            " application with the nodes' addresses or set a base port"
        )
    are_refused = (
        not request.is_answered or request.answer[:4] == "400 " for request in baseline.work
    )
    if not baseline.spans and all(are_refused):
        first = baseline.work[0]
        raise SettingError(
            "every request from the code under test fails even without a fault; fix the requests"
            f" before searching. The first is {first.text} -> {first.answer}"
        )
