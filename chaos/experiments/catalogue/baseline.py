"""E0: no fault is injected, to measure the overhead of the lab's proxies."""

from collections.abc import Iterator, Sequence

from chaos.checkers.findings import Finding, Measurement, ReportTable, make_observation
from chaos.checkers.recordings.modes import SLOPPY
from chaos.checkers.recordings.recording import Action, Trial
from chaos.experiments.experiment import Experiment, conclude_from_all_trials
from chaos.experiments.measurements.availability import latency_quantile_ms
from chaos.experiments.trial.plan import TrialPlan, load_per_mode
from chaos.report.times import percent_answered
from chaos.workloads.bulk import PreloadedSiblings
from chaos.workloads.claims import NameClaims
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd

MESH = "mesh"
DIRECT = "direct"


@conclude_from_all_trials
def measure_proxy_costs(trials: Sequence[Trial]) -> Iterator[Finding]:
    """Measure the share of answered requests and their latency, with the proxies and without."""
    answered = {trial.name: percent_answered(trial.operations) for trial in trials}
    for name, share in answered.items():
        yield Measurement("requests_answered_percent", share, 100.0, 0.5, name)

    def took(action: Action, share: float) -> dict[str, float | None]:
        timed = {
            t.name: [o for o in t.operations if o.action is action and not o.note] for t in trials
        }
        names = {"with_proxies_ms": MESH, "without_ms": DIRECT}
        return {column: latency_quantile_ms(timed[name], share) for column, name in names.items()}

    yield make_observation(
        "In each trial, at least {answered_percent} of requests succeeded. Median write latency"
        " was {with_proxies_ms} through the proxies and {without_ms} without them.",
        answered_percent=None
        if None in answered.values()
        else min(share or 0 for share in answered.values()),
        **took(Action.PUT, 0.5),
    )
    yield ReportTable(
        "Proxy overhead",
        "Latency is measured from a request's scheduled time to its response. Both trials ran on"
        " this machine, one after the other.",
        [
            {"": f"{kind}, p{100 * share:.0f}", **took(action, share)}
            for kind, action in (("read", Action.GET), ("write", Action.PUT))
            for share in (0.5, 0.99)
        ],
    )


class Baseline(Experiment):
    """Baseline without faults."""

    id = "E0"
    name = "baseline"
    hypothesis = (
        "A healthy cluster serves every request, and the proxies between its nodes add little"
        " overhead. The effects seen in other experiments are therefore caused by their faults,"
        " not by the lab."
    )
    faults = "None. The same load runs once through the lab's proxies and once without them."
    must_hold = "Every request succeeds, and every invariant holds."
    predicted = (
        "All requests succeed. The proxies add two hops to each message; their overhead depends"
        " on the machine's load, so it is measured rather than predicted."
    )
    calm_trials = frozenset({MESH, DIRECT})
    expect = (measure_proxy_costs,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        load = (
            *load_per_mode([SLOPPY], Registers, 100, keys=50),
            *load_per_mode([SLOPPY], SetAdd, 10, keys=5),
            *load_per_mode([SLOPPY], NameClaims, 20),
        )
        # Detecting a store that loses one write in several hundred takes thousands of writes.
        bulk = load_per_mode([SLOPPY], PreloadedSiblings, 5)
        return tuple(
            TrialPlan(
                name=name,
                title=title,
                load=(*load, *more),
                calm_s=5,
                after_s=0,
                direct=name == DIRECT,
            )
            for name, title, more in (
                (MESH, "through the proxies", ()),
                (DIRECT, "without the proxies, after a few thousand writes", bulk),
            )
        )
