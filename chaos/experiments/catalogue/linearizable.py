"""E44: compares a linearizable ("ordered") and an eventually consistent ("merging") Redis database.

Both get the same commands under the same faults.
"""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from chaos.checkers.findings import Finding, Measurement, make_observation
from chaos.checkers.outcomes import Rule
from chaos.checkers.recordings.commands import COMMANDS
from chaos.checkers.recordings.recording import RequestOutcome, Trial
from chaos.checkers.recordings.windows import fault_window, requests_in, whole_fault_window
from chaos.checkers.rules import commands
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.faults.links import CutKind
from chaos.faults.schedule import ScheduledFault
from chaos.report.times import count_answered, percent_answered
from chaos.workloads.commands import RedisIntegerCommands
from chaos.workloads.redis_clients import LINEARIZABLE, LOOSE

FAULT_S: Final = 3.0
REST_S: Final = 1.0
DELAY_MS: Final = 15

LOAD: Final = (
    *load_per_mode([LINEARIZABLE], RedisIntegerCommands, 60, at_random=True, keys=4, database=0),
    *load_per_mode([LOOSE], RedisIntegerCommands, 30, at_random=True, keys=4, database=1),
)

EVERY_COMMAND_TYPE_RAN: Final = Rule(
    "the linearizable database executed every command type during the faults", "command"
)
MERGING_IS_NOT_LINEARIZABLE: Final = Rule(
    "the same check finds the merging database not linearizable", "key"
)


@conclude_each_trial
def compare_databases(trial: Trial) -> Iterator[Finding]:
    """Check that the linearizability check was meaningful, and compare availability.

    The ordered database must have served every kind of command, since rejecting all commands is
    trivially linearizable. The search must fail for the merging one, which shows that it can fail.
    """
    sent = requests_in(trial, fault_window(trial))
    strict, loose = ([op for op in sent if op.mode == m.name] for m in (LINEARIZABLE, LOOSE))
    never = ", ".join(
        sorted(COMMANDS - {op.note for op in strict if op.outcome is RequestOutcome.OK})
    )
    unknown = never and f"commands that never succeeded: {never}"
    during = whole_fault_window(trial)
    yield EVERY_COMMAND_TYPE_RAN.judge(
        trial, len(strict), {"answered_percent": percent_answered(strict, during)}, unknown=unknown
    )
    results = [
        commands.find_unexplained_reply(own)
        for own in commands.commands_by_key(trial, [LOOSE.name]).values()
    ]
    wrong = [
        result.description for result in results if isinstance(result, commands.UnexplainedReply)
    ]
    numbers = {"without_an_order": len(wrong)}
    unknown = "" if wrong else "no violation was found"
    yield MERGING_IS_NOT_LINEARIZABLE.judge(
        trial, len(results), numbers, unknown=unknown, remark="".join(wrong[:1])
    )
    by_database = {"linearizable": strict, "merging": loose}
    answered = {name: percent_answered(sent, during) for name, sent in by_database.items()}
    yield from (Measurement("answered_percent", n, group=name) for name, n in answered.items())
    yield make_observation(
        "Commands that succeeded during the faults: {answered:in the database that is}."
        " In the merging database, {without_an_order} of {keys:key} were not linearizable.",
        answered={name: count_answered(sent, during) for name, sent in by_database.items()},
        answered_percent=answered,
        keys=len(results),
        **numbers,
    )


class LinearizableExperiment(Experiment):
    """Redis commands on a key stay linearizable under faults."""

    id = "E44"
    name = "linearizable"
    hypothesis = (
        "In an ordered database with linearizable reads, each command takes effect at a single"
        " instant between its request and its reply. A merging database is more available, but is"
        " not linearizable."
    )
    faults = (
        "A network partition, a partition bridged by one node, a kill and a pause, for three"
        " seconds each. The seed determines their order and their nodes. Throughout, requests"
        f" between nodes are delayed by up to {2 * DELAY_MS} ms so that commands overlap."
    )
    must_hold = (
        "For each key in the ordered database, a single ordering of all GET, SET, SET NX, GETDEL,"
        " INCR and script calls explains every reply."
    )
    predicted = "Some keys in the merging database are not linearizable."
    expect = (compare_databases,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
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
