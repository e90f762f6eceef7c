"""The fault search: runs a test without faults, then with each seed's faults, until it fails."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from chaos.errors import SettingError
from chaos.faults.generator import DEFAULT_KINDS
from chaos.faults.schedule import DURATIONS_S
from chaos.faults.shrinking import shrink
from chaos.testing.search.cases import Case, Run
from chaos.testing.search.drawing import draw_case

_TRIES_PER_SEED: Final = 3
"""The search tries up to this many times the requested number of seeds, because a seed whose faults
affected no request does not count."""

_FAULTS_EXTRA_TIME_S: Final = 120.0
"""The timeout of a run with faults is at most this plus three times the fault-free run's time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchSettings:
    """The settings from the marker `dynamo_faults` and from pytest's command line.

    Attributes:
        faults: the kinds of fault to draw from.
        timeout_s: the virtual time that a run may take.
        continues_after_failure: continue after a failure, to count all failing seeds.
    """

    seeds: int = 20
    nodes: int = 5
    faults: Sequence[str] = DEFAULT_KINDS
    timeout_s: float = 600.0
    first_seed: int = 0
    continues_after_failure: bool = False

    @property
    def node_names(self) -> list[str]:
        """n1, n2, ..."""
        return [f"n{number + 1}" for number in range(self.nodes)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """A failure that the search found, after shrinking.

    Attributes:
        run: the simplest failing run.
        drawn: the original case, before shrinking.
        repeats: the failure is reproducible: a second run gave the same trace and the same failure.
        fails_throughout: the test also fails if the faults last for the whole of `under_faults`.
    """

    run: Run
    drawn: Case
    repeats: bool
    fails_throughout: bool = False


@dataclass(slots=True)
class SeedCounts:
    """The seeds of a search that `passed`, `failed`, or whose faults hit no request (`missed`).

    `requests` counts the requests that faults affected in the seeds that passed.
    """

    passed: int = 0
    missed: int = 0
    requests: int = 0
    failed: list[int] = field(default_factory=list)


class Search:
    """The fault search for one test. Methods raise `SettingError` if the test is unsuitable."""

    def __init__(self, run: Callable[[Case, float], Run], settings: SearchSettings) -> None:
        """`run` runs the test once, given a case and a timeout in virtual seconds."""
        self.tally = SeedCounts()
        self._run_with_timeout = run
        self._settings = settings
        self._calm: Run | None = None

    def run_baseline(self, seed: int) -> Run:
        """The fault-free run for this seed. Seeds with the same `Case.cluster_seed` share it."""
        if self._calm is None or self._calm.case.cluster_seed != Case(seed).cluster_seed:
            self._calm = self._run_with_timeout(Case(seed), self._settings.timeout_s)
        return self._calm

    def run(self, case: Case) -> Run:
        """Run a case. Its fault-free baseline runs first, which also warms caches and imports."""
        calm, timeout_s = self.run_baseline(case.seed), self._settings.timeout_s
        if case.faults:
            timeout_s = min(timeout_s, 3 * (calm.ended_s - calm.began_s) + _FAULTS_EXTRA_TIME_S)
        return self._run_with_timeout(case, math.ceil(timeout_s))

    def first_failure(self) -> Run | None:
        """Run the test with each seed's faults. Returns the first failing run, or None."""
        settings, tally, first = self._settings, self.tally, None
        for tried in range(settings.seeds * _TRIES_PER_SEED):
            calm = self.run_baseline(seed := settings.first_seed + tried)
            if calm.error:
                return first or calm
            _require_requests_under_faults(calm)
            run = self.run(draw_case(seed, calm.work, settings.node_names, settings.faults))
            if run.error:
                first = first or run
                tally.failed.append(seed)
            elif met := run.affected_requests:
                tally.passed += 1
                tally.requests += len(met)
            else:
                tally.missed += 1
            is_done = tally.passed + len(tally.failed) == settings.seeds
            if is_done or (first and not settings.continues_after_failure):
                return first
        if first:
            return first
        raise SettingError(
            f"no request met a fault in {tally.missed} of {tally.missed + tally.passed} runs, so"
            " they prove nothing; give under_faults more requests, or allow more kinds of faults"
        )

    def shrink_failure(self, failed: Run, *, shrinks: bool = True) -> Finding:
        """Shrink a failing case, and run it again last, so that pytest shows that run's output."""
        runs = {failed.case: failed}

        def fails_alike(case: Case) -> bool:
            if (run := self.run(case)).place == failed.place:
                runs[case] = run
            return case in runs

        if failed.case.faults and fails_alike(calm_case := Case(failed.case.seed)):
            # The test passed without faults before, so an earlier run must have left state behind.
            return Finding(run=runs[calm_case], drawn=calm_case, repeats=False)
        case = failed.case
        if shrinks:
            seed = case.seed
            case = Case(seed, shrink(case.faults, lambda faults: fails_alike(Case(seed, faults))))
        throughout = False
        if case.faults:
            calm = self.run_baseline(case.seed)
            lasts_s = 2 * (calm.ended_s - calm.began_s + DURATIONS_S[-1])
            faults = tuple(replace(fault, at_request=0, lasts_s=lasts_s) for fault in case.faults)
            if fails_alike(whole := replace(case, faults=faults)):
                ended_s = runs[whole].work_intervals_s[-1][1]
                throughout = all(span.until_s >= ended_s for span in runs[whole].spans)
        last = self.run(case)
        repeats = (last.digest, last.place) == (runs[case].digest, failed.place)
        return Finding(
            run=last if repeats else runs[case],
            drawn=failed.case,
            repeats=repeats,
            fails_throughout=throughout,
        )


def _require_requests_under_faults(calm: Run) -> None:
    if not calm.work_intervals_s:
        raise SettingError(
            "the test never awaits dynamo_simulation.under_faults(...), so no fault can be drawn;"
            " pass it the work that should meet faults"
        )
    if not calm.work:
        raise SettingError(
            "the work given to under_faults sent no request to a node, so it cannot meet a fault;"
            " move the requests into that coroutine"
        )
    if not calm.spans and all(not one.is_answered or one.answer[:4] == "400 " for one in calm.work):
        first = calm.work[0]
        raise SettingError(
            "every request of the work fails even without a fault, so a search would prove nothing;"
            f" the first is {first.text} -> {first.answer}"
        )
