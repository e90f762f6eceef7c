"""E9: one node's clock is wrong."""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from chaos.checkers.findings import Finding, Measurement, RequestDiagram, make_observation
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import SLOPPY, Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, RecordedFault, Trial
from chaos.checkers.recordings.windows import Window
from chaos.checkers.support.missed_writes import acknowledged_writes
from chaos.checkers.support.objects import group_by_key
from chaos.checkers.support.spans import certain_fault_span
from chaos.clusters.local.waiting import wait_until
from chaos.experiments.catalogue.halves import SIDES, split_in_halves
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.measurements.additions import check_no_addition_lost, final_values
from chaos.experiments.measurements.availability import find_suspected_nodes
from chaos.experiments.trial.context import ClientTraffic, TrialContext
from chaos.experiments.trial.plan import ClientPlan, TrialPlan
from chaos.faults.fault import Fault
from chaos.faults.links import PAST, CutKind, preferred_cut
from chaos.report.words import percent
from chaos.workloads.scripted_set_adds import ScriptedSetAdds

WRONG, RIGHT = SIDES["A"]
SLOW = "slow"
NEAR = "near"
FAR = "far"

OFF_S: Final = -30.0

SEEN: Final = ConsistencyMode(r=1, w=3, sloppy=False, conflicts=Conflicts.LWW)
LAST: Final = ConsistencyMode(r=2, w=2, sloppy=True, conflicts=Conflicts.LWW)
SIBLINGS: Final = SLOPPY

KEYS: Final = 50
RATE_HZ: Final = 40.0
ROUND_S_MAX: Final = 10.0
GROUPS: Final = 3
"""The keys are written in this many groups, so that a key's two writes are under a second apart."""

SLOW_CLOCK_WRITE_SUPERSEDES: Final = Rule(
    "a write supersedes the values its node has seen, regardless of clock skew",
    "write",
    needs_cases=True,
    statement="a write through a slow clock supersedes a value that every primary had",
)
SKEWED_NODE_IS_NOT_SUSPECTED: Final = Rule(
    "clock skew does not cause a node to be suspected", "sample", needs_cases=True
)


class LaterWrite(NamedTuple):
    """The later of two writes to a key, and whether it `stays` as the final value."""

    write: Operation
    before: Operation
    stays: bool


@conclude_each_trial
def measure_surviving_writes(trial: Trial) -> Iterator[Finding]:
    """Measure how often the later of two writes won, on nodes with slow and correct clocks."""
    [_, cut] = trial.head.faults
    torn = _later(trial, LAST, certain_fault_span(cut))
    seen = _later(trial, SEEN, Window(0, math.inf))
    groups = {
        f"connected, through {WRONG} (slow)": (_by(SLOW, seen), 100.0),
        f"across the split, through {WRONG} (slow)": (_by(SLOW, torn), 0.0),
        f"across the split, through {RIGHT} (right clock)": (_by(NEAR, torn), 100.0),
        f"across the split, through {' '.join(SIDES['B'])}": (_by(FAR, torn), 100.0),
    }
    kept = check_no_addition_lost(trial)
    yield from (kept, _ordered(trial, seen), _trusted(trial, cut), *_lanes(trial, torn))
    yield make_observation("With last write wins, the later write survived for:")
    for group, (own, predicted) in groups.items():
        stayed = sum(later_write.stays for later_write in own)
        share = percent(stayed, len(own))
        yield Measurement("later_writes_that_stay_percent", share, predicted, 0.0, group=group)
        yield make_observation(
            "{stayed} of {keys} {group};", stayed=stayed, keys=len(own), group=group
        )
    template = "with siblings, {lost} of {added:acknowledged addition} were lost."
    yield make_observation(template, lost=len(kept.breaches), added=kept.checked)


class WrongClock(Experiment):
    """One node's clock is 30 seconds slow.

    The later of two writes is known by the clock of the lab, which all clients share.
    """

    id = "E9"
    name = "wrong-clock"
    footnote = "Keys are selected: the node that receives a write is one of its primaries."
    hypothesis = (
        "Only last write wins depends on clocks. A write through a node with a slow clock loses"
        " to an earlier write that the node has not seen. Siblings do not lose writes, and the"
        " node is not suspected."
    )
    faults = (
        f"{WRONG} restarts with a clock that is {-OFF_S:g} s slow. At first all nodes are"
        " connected. Then n1 n2 are partitioned from n3 n4 n5, and clients on both sides take"
        " turns writing the same keys."
    )
    must_hold = (
        "With siblings, no addition is lost. A write through the slow node supersedes the values"
        " that node has seen. While clock skew is the only fault, all nodes see each other as up."
    )
    predicted = (
        "Across the partition, later writes through the slow node never survive, and later writes"
        " through other nodes always do. While connected, all writes through the slow node"
        " survive, because it assigns them a later timestamp than the value they overwrite."
    )
    expect = (measure_surviving_writes,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return (
            TrialPlan(
                name=preferred_cut(cuts),
                title=f"{WRONG} is {-OFF_S:g} s slow, links {PAST[CutKind(preferred_cut(cuts))]}",
                modes=(LAST, SIBLINGS, SEEN),
                clients=(
                    ClientPlan(name=SLOW, side="A", nodes=(WRONG,)),
                    ClientPlan(name=NEAR, side="A", nodes=(RIGHT,)),
                    ClientPlan(name=FAR, side="B", nodes=SIDES["B"]),
                ),
                sides=SIDES,
                cut=preferred_cut(cuts),
                expected_s=22,
            ),
        )

    async def run_trial(self, stage: TrialContext) -> None:
        seen = ScriptedSetAdds(SEEN, keys=KEYS)
        torn = [ScriptedSetAdds(LAST, keys=KEYS), ScriptedSetAdds(SIBLINGS, keys=KEYS)]
        await stage.prepare(seen, *torn)
        shares = {workload: _dealt(stage, workload) for workload in (seen, *torn)}
        async with stage.inject(Fault.of("clock", WRONG, offset_s=OFF_S)):
            await stage.wait_until_noticed()
            all_keys = {workload: {FAR: workload.keys} for workload in (seen, *torn)}
            await _round(stage, "writing while all nodes are connected", all_keys)
            own = (*shares[seen].slow_last, *shares[seen].slow_first)
            await _round(stage, f"overwriting values through {WRONG}", {seen: {SLOW: own}})
            async with stage.inject(split_in_halves(stage.plan.cut)):
                await stage.wait_until_noticed()
                for number in range(GROUPS):
                    group = {workload: shares[workload].group(number) for workload in torn}
                    first = {workload: keys.first for workload, keys in group.items()}
                    await _round(stage, "writing keys on one side of the partition", first)
                    last = {workload: keys.last for workload, keys in group.items()}
                    await _round(stage, "writing the same keys on the other side", last)
            await stage.run_for(1.5, "partition healed; the clock is still skewed")


class _Shares(NamedTuple):
    """The keys, by the client that writes them last across the split."""

    slow_last: tuple[str, ...]
    slow_first: tuple[str, ...]
    near_last: tuple[str, ...]

    def group(self, number: int) -> "_Shares":
        return _Shares(*(keys[number::GROUPS] for keys in self))

    @property
    def first(self) -> dict[str, tuple[str, ...]]:
        return {FAR: (*self.slow_last, *self.near_last), SLOW: self.slow_first}

    @property
    def last(self) -> dict[str, tuple[str, ...]]:
        return {SLOW: self.slow_last, NEAR: self.near_last, FAR: self.slow_first}


def _dealt(stage: TrialContext, turns: ScriptedSetAdds) -> _Shares:
    """Assign the keys so that the receiving node is a primary and sets the timestamp itself."""
    primaries = {p.key: p.primaries for p in stage.placements.values() if p.bucket == turns.bucket}
    slow = [key for key in turns.keys if WRONG in primaries[key]]
    near = [key for key in turns.keys if WRONG not in primaries[key] and RIGHT in primaries[key]]
    return _Shares(tuple(slow[::2]), tuple(slow[1::2]), tuple(near))


async def _round(
    stage: TrialContext, saying: str, turns: Mapping[ScriptedSetAdds, Mapping[str, Sequence[str]]]
) -> None:
    """Let clients write their keys, and wait for all responses."""

    async def is_over() -> bool:
        return all(workload.is_round_over for workload in turns)

    for workload, keys in turns.items():
        workload.begin_round(keys)
    async with stage.run_load(
        *(
            ClientTraffic(workload=workload, rate_hz=RATE_HZ, clients=(client,))
            for workload, keys in turns.items()
            for client in keys
        )
    ):
        stage.say(saying)
        await wait_until(is_over, within_s=ROUND_S_MAX)


def _later(trial: Trial, mode: ConsistencyMode, window: Window) -> tuple[LaterWrite, ...]:
    """Each key's last two writes in a window, if two clients made them one after the other."""
    own = [op for op in window.select(trial) if op.mode == mode.name]
    found = []
    for place, operations in group_by_key(own).items():
        acked = [op for op in acknowledged_writes(operations) if op.returned_s <= window.until_s]
        if len(acked) < 2 or acked[-2].client == acked[-1].client:
            continue
        before, last = acked[-2:]
        if before.returned_s < last.invoked_s:
            texts = final_values(trial, place, mode.conflicts)
            found.append(LaterWrite(last, before, texts == {last.written}))
    return tuple(found)


def _by(client: str, later: Sequence[LaterWrite]) -> list[LaterWrite]:
    return [later_write for later_write in later if later_write.write.client == client]


def _ordered(trial: Trial, seen: Sequence[LaterWrite]) -> RuleOutcome:
    """Check that writes through the slow clock replace an earlier write that all primaries had."""
    slow = _by(SLOW, seen)
    breaches = [
        Breach(f"{write.label} lost to the earlier {before.label}", (before.index, write.index))
        for write, before, stays in slow
        if not stays
    ]
    return SLOW_CLOCK_WRITE_SUPERSEDES.judge(trial, len(slow), breaches=breaches)


def _trusted(trial: Trial, cut: RecordedFault) -> RuleOutcome:
    """Check that all nodes see each other as up, from the clock's change until the split."""
    settled_s = min((m.at_s for m in trial.head.marks if m.name == "settled"), default=math.inf)
    samples, breaches = find_suspected_nodes(trial, Window(settled_s, cut.began.from_s))
    return SKEWED_NODE_IS_NOT_SUSPECTED.judge(trial, samples, breaches=breaches)


def _lanes(trial: Trial, torn: Sequence[LaterWrite]) -> Iterator[RequestDiagram]:
    lost = next((later_write for later_write in _by(SLOW, torn) if not later_write.stays), None)
    if lost is None:
        return
    write = lost.write
    before = lost.before
    own = [op for op in trial.operations if op.bucket_and_key == write.bucket_and_key]
    yield RequestDiagram(
        trial=trial.name,
        title=f"How the later write to {write.key} was lost",
        description=(
            f"{before.client} wrote #{before.index} on side {before.side}, and it was acknowledged"
            f" at {before.returned_s:.3f} s. {write.client} wrote #{write.index} through"
            f" {write.node} on side {write.side}, {write.invoked_s - before.returned_s:.1f} s"
            f" later. {write.node} had not seen the first write, and its clock was {-OFF_S:g} s"
            f" behind, so when the replicas merged, #{before.index} had the later timestamp and"
            " won."
        ),
        operations=tuple(op.index for op in own),
        highlight=(before.index, write.index),
    )
