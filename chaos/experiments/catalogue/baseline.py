"""E0: nothing is broken; what the lab itself costs."""

from collections.abc import Sequence

from chaos.checkers.findings import Findings, Measurement, Table
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, Recording
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.availability import percent_ok, quantile_ms
from chaos.experiments.trial.plan import TrialPlan, in_each
from chaos.workloads.bulk import Bulk
from chaos.workloads.claims import Claims
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd

QUORUM = ConsistencyMode(r=2, w=2, sloppy=True)

MESH, DIRECT = "mesh", "direct"


class Baseline(Experiment):
    """Nothing is broken."""

    id = "E0"
    name = "baseline"
    hypothesis = (
        "A healthy cluster answers everything, and the proxies between its nodes cost little: what"
        " the other experiments show comes from their faults, not from the lab."
    )
    faults = "None. The same load once through the lab's proxies, once without them."
    must_hold = "Every request is answered, and every rule holds."
    predicted = (
        "100 % are answered. The proxies add two hops to each message; what that costs depends on"
        " how busy the machine is, so it is measured and not predicted."
    )
    calm_trials = frozenset({MESH, DIRECT})

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        load = (
            *in_each([QUORUM], Registers, 100, keys=50),
            *in_each([QUORUM], SetAdd, 10, keys=5),
            *in_each([QUORUM], Claims, 20),
        )
        # A store that loses one write in some hundred is found only with thousands of writes.
        bulk = in_each([QUORUM], Bulk, 5)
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
                (DIRECT, "without the proxies, after some thousand writes", bulk),
            )
        )

    def conclude(self, recording: Recording) -> Findings:
        trials = {trial.name: trial for trial in recording.trials}
        answered = tuple(
            Measurement("requests answered", percent_ok(trial.operations), "%", 100.0, 0.5, name)
            for name, trial in trials.items()
        )

        def took(name: str, action: Action, share: float) -> str:
            own = (op for op in trials[name].operations if op.action is action and not op.note)
            return f"{quantile_ms(own, share) or 0:.1f}"

        table = Table.of(
            "What the proxies cost",
            "Milliseconds from when a request was due until its answer. Both trials ran on this"
            " machine, one after the other.",
            (
                {"": f"{kind}, p{100 * share:.0f}", "with proxies": took(MESH, action, share)}
                | {"without": took(DIRECT, action, share)}
                for kind, action in (("read", Action.GET), ("write", Action.PUT))
                for share in (0.5, 0.99)
            ),
        )
        return Findings(
            observed=f"In each trial, {min(one.measured or 0 for one in answered):.1f} % or more"
            f" of requests were answered. The median write took {took(MESH, Action.PUT, 0.5)} ms"
            f" through the proxies and {took(DIRECT, Action.PUT, 0.5)} ms without them.",
            figures=answered,
            tables=(table,),
        )
