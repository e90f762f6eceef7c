"""E44: compares a linearizable ("ordered") and an eventually consistent ("merging") Redis database.

Both get the same commands under the same faults.
"""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from chaos.checkers.findings import Findings, Measurement
from chaos.checkers.recordings.commands import VERBS
from chaos.checkers.recordings.recording import Outcome, Trial
from chaos.checkers.recordings.windows import broken
from chaos.checkers.rules import commands
from chaos.checkers.support.messages import counted, stated
from chaos.experiments.experiment import Experiment, each_trial
from chaos.experiments.measurements.availability import percent_ok
from chaos.experiments.trial.plan import NODES, TrialPlan, in_each
from chaos.faults.fault import Fault
from chaos.faults.links import CutKind
from chaos.faults.schedule import ScheduledFault
from chaos.workloads.commands import NumberCommands
from chaos.workloads.redis_clients import LINEARIZABLE, LOOSE

FAULT_S: Final = 3.0
REST_S: Final = 1.0
DELAY_MS: Final = 15

LOAD: Final = (
    *in_each([LINEARIZABLE], NumberCommands, 60, at_random=True, keys=4, database=0),
    *in_each([LOOSE], NumberCommands, 30, at_random=True, keys=4, database=1),
)

SERVED: Final = "the linearizable database carried out every kind of command during the faults"
NO_ORDER: Final = "the same search finds no order for the merging database"


@each_trial
def compared(trial: Trial) -> Findings:
    """A database that refuses everything is linearizable, and a search must be able to fail."""
    sent = list(window.of(trial)) if (window := broken(trial)) else []
    strict, loose = ([op for op in sent if op.mode == m.name] for m in (LINEARIZABLE, LOOSE))
    never = ", ".join(sorted(VERBS - {op.note for op in strict if op.outcome is Outcome.OK}))
    served = f"{percent_ok(strict) or 0:.0f} % of {counted(len(strict), 'command')} were answered"
    results = [commands.search(own) for own in commands.histories(trial, [LOOSE.name]).values()]
    wrong = [one.said for one in results if isinstance(one, commands.Unexplained)]
    said = ": ".join([f"{len(wrong)} of {counted(len(results), 'key')} have no order", *wrong[:1]])
    return Findings(
        observed=f"In the linearizable database, {served} during the faults. In the merging one,"
        f" {percent_ok(loose) or 0:.0f} % were, and {said}.",
        rules=(
            stated(SERVED, trial, served, unknown=never and f"these never succeeded: {never}"),
            stated(NO_ORDER, trial, said, unknown="" if wrong else said),
        ),
        figures=(
            Measurement(label="answered, linearizable", measured=percent_ok(strict), unit="%"),
            Measurement(label="answered, merging", measured=percent_ok(loose), unit="%"),
        ),
    )


class OneOrder(Experiment):
    """The Redis commands on a key have one order, whatever fails."""

    id = "E44"
    name = "linearizable"
    hypothesis = (
        "In an ordered database with linearizable reads, each command takes effect at one instant"
        " between its request and its reply. A merging database answers more, and has no such"
        " order."
    )
    faults = (
        "A split, a split with one node between the sides, a kill and a pause, for three seconds"
        " each. The seed draws their order and their nodes. All along, requests between nodes take"
        f" up to {2 * DELAY_MS} ms, so that commands overlap."
    )
    must_hold = (
        "For each key of the ordered database, one order of all GET, SET, SET NX, GETDEL, INCR and"
        " scripts explains every reply."
    )
    predicted = "The merging database has keys without such an order."
    expect = (compared,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        faults = tuple(_faults(Random(f"{self.name} {seed}"), [CutKind(cut) for cut in cuts]))
        return (TrialPlan(name="faults", title="cuts, a kill, a pause", load=LOAD, faults=faults),)


def _faults(rng: Random, kinds: Sequence[CutKind]) -> Iterator[ScheduledFault]:
    a, b, c, d, e = rng.sample(NODES, len(NODES))
    faults = [Fault.of("kill", rng.choice(NODES)), Fault.of("pause", rng.choice(NODES))]
    faults.append(Fault.of("split", (a, b), (c, d, e), how=rng.choice(kinds)))
    faults.append(Fault.of("cut", (a, c), (b, d), how=rng.choice(kinds)))
    rng.shuffle(faults)
    slow = Fault.of("delay", *NODES, only="requests", delay_ms=DELAY_MS, jitter_ms=DELAY_MS)
    yield ScheduledFault(slow, lasts_s=REST_S + len(faults) * (FAULT_S + REST_S))
    for turn, fault in enumerate(faults):
        yield ScheduledFault(fault, at_s=REST_S + turn * (FAULT_S + REST_S), lasts_s=FAULT_S)
