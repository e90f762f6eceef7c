"""E0: nothing is broken; what the lab itself costs."""

from collections.abc import Sequence

from chaos.experiments.experiment import Experiment
from chaos.experiments.measuring import percent_ok, quantile_ms
from chaos.model.findings import Figure, Findings, Table
from chaos.model.modes import Mode
from chaos.model.recording import Action, Recording, Trial
from chaos.trial.plan import TrialPlan, in_each
from chaos.workloads.bulk import Bulk
from chaos.workloads.claims import Claims
from chaos.workloads.registers import Registers
from chaos.workloads.set_add import SetAdd

QUORUM = Mode(r=2, w=2, sloppy=True)

MESH, DIRECT = "mesh", "direct"


class Baseline(Experiment):
    """Nothing is broken."""

    id = "E0"
    name = "baseline"
    title = "Nothing is broken"
    hypothesis = (
        "A healthy cluster answers everything, and the proxies between its nodes cost little: what"
        " the other experiments show comes from their faults, not from the lab."
    )
    faults = "None. The same load once through the mesh of proxies, once past it."
    must_hold = "Every request is answered, and every rule holds."
    predicted = (
        "100 % are answered. The proxies add two hops to each message; what that costs depends on"
        " how busy the machine is, so it is measured and not foretold."
    )
    calm_trials = frozenset({MESH, DIRECT})

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        load = (
            *in_each([QUORUM], Registers, 100, keys=50),
            *in_each([QUORUM], SetAdd, 10, keys=5),
            *in_each([QUORUM], Claims, 20),
        )
        # A store that loses one write in some hundred is only seen by who writes thousands.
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
                (MESH, "through the mesh", ()),
                (DIRECT, "past the mesh, with some thousand writes before", bulk),
            )
        )

    def conclude(self, recording: Recording) -> Findings:
        answered = [
            Figure(
                label="requests answered",
                trial=trial.name,
                measured=percent_ok(trial.operations),
                predicted=100.0,
                tolerance=0.5,
                unit="%",
            )
            for trial in recording.trials
        ]
        took = {trial.name: _took(trial) for trial in recording.trials}
        rows = tuple(
            (f"{name}, {share}", *(took[trial].get((name, share), "") for trial in (MESH, DIRECT)))
            for name in ("read", "write")
            for share in ("p50", "p99")
        )
        table = Table(
            title="What the mesh costs",
            said="From when a request was due until its answer, in milliseconds. Both ran on this"
            " machine, one after the other, with the same load.",
            columns=("", "through the mesh", "past it"),
            rows=rows,
        )
        worst = min(figure.measured or 0.0 for figure in answered)
        return Findings(
            observed=f"{worst:.1f} % of requests were answered; the median write took"
            f" {took[MESH]['write', 'p50']} ms through the mesh and"
            f" {took[DIRECT]['write', 'p50']} ms past it.",
            figures=tuple(answered),
            tables=(table,),
        )


def _took(trial: Trial) -> dict[tuple[str, str], str]:
    """Latencies in milliseconds, by kind of request and share."""
    kinds = {"read": Action.GET, "write": Action.PUT}
    shares = {"p50": 0.5, "p99": 0.99}
    return {
        (name, share): f"{quantile_ms(found, part) or 0:.1f}"
        for name, action in kinds.items()
        for share, part in shares.items()
        if (found := [op for op in trial.operations if op.action is action and not op.note])
    }
