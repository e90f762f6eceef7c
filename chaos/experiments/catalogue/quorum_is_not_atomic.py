"""E19: reading and writing at a majority is not linearizable."""

from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from chaos.checkers.findings import (
    Finding,
    Measurement,
    Observation,
    RequestDiagram,
    make_observation,
)
from chaos.checkers.linearizability import history_check
from chaos.checkers.linearizability.history_check import NotLinearizable, Result, SearchGivenUp
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Operation, Trial
from chaos.checkers.recordings.windows import fault_window, requests_in
from chaos.checkers.rules.staleness import check_reads_for_staleness
from chaos.checkers.support.objects import placements_by_key
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.trial.context import ClientTraffic, TrialContext
from chaos.experiments.trial.plan import NODES, ClientPlan, TrialPlan
from chaos.faults.fault import Fault
from chaos.report.words import percent
from chaos.workloads.races import ReadWriteRaces

WRITER = "writer"
READERS = ("reader1", "reader2", "reader3", "reader4")

QUORUM = ConsistencyMode(r=2, w=2, sloppy=False, conflicts=Conflicts.LWW)
ONE = ConsistencyMode(r=1, w=1, sloppy=False, conflicts=Conflicts.LWW)
ALL = ConsistencyMode(r=3, w=1, sloppy=False, conflicts=Conflicts.LWW)

FAR: Final = "n1"
"""The node that takes all writes; its requests to other nodes are slow."""

KEYS: Final = 50
"""Keys for each mode. With five nodes, three keys in five have a given node as a primary."""

RATE_HZ: Final = 3.5
CALM_S: Final = 1.0
DELAYED_S: Final = 6.5

NEAR_MS: Final = (20, 20)
FAR_MS: Final = (180, 20)
"""The latency and jitter of requests between nodes."""


EVERY_KEY_WAS_CHECKED: Final = Rule("the linearizability check completed for every key", "key")
NON_LINEARIZABLE_HISTORY_FOUND: Final = Rule("a non-linearizable history was found", "key")


class RacedKeys(NamedTuple):
    """One mode's keys that were used during the delays, and the linearizability result of each.

    `stale` contains the indexes of the stale reads.
    """

    mode: ConsistencyMode
    operations: tuple[Operation, ...]
    results: Mapping[tuple[str, str], Result]
    stale: tuple[int, ...]

    @property
    def reads(self) -> int:
        return sum(not operation.is_write for operation in self.operations)

    @property
    def counterexamples(self) -> list[tuple[tuple[str, str], NotLinearizable]]:
        """The keys that are not linearizable, with their proofs, the clearest proof first."""
        found = [(k, r) for k, r in self.results.items() if isinstance(r, NotLinearizable)]
        return sorted(found, key=lambda example: self._unclear(example[1]))

    def _unclear(self, proof: NotLinearizable) -> tuple[int, bool, float]:
        """A sort key that prefers proofs with few operations, two readers, and reads far apart."""
        used = [op for op in self.operations if op.index in proof.operations and not op.is_write]
        readers = {op.client for op in used}
        apart_s = used[-1].invoked_s - used[0].returned_s if used else 0.0
        return len(proof.operations), len(readers) == 1, -apart_s


@conclude_each_trial
def check_raced_keys(trial: Trial) -> Iterator[Finding]:
    """Count each mode's stale reads and non-linearizable keys; R=W=2 must have such a key."""
    tried = {mode: _tried(trial, mode) for mode in trial.head.modes}
    results = [result for raced in tried.values() for result in raced.results.values()]
    unknown = sum(isinstance(result, SearchGivenUp) for result in results)
    yield _found(trial, tried[QUORUM])
    yield EVERY_KEY_WAS_CHECKED.judge(
        trial, len(results), unknown=f"{unknown} searches were abandoned" if unknown else ""
    )
    yield make_observation(
        "These results cover only the keys that clients raced on during the delay."
    )
    for mode, raced in tried.items():
        none = 0.0 if mode == ALL else None
        share = percent(len(raced.counterexamples), len(raced.results))
        yield Measurement(
            "keys_that_are_not_linearizable_percent", share, none, none, group=mode.name
        )
        yield Observation(
            "With R={r}, W={w}, {stale} of {reads:read} were stale, and {broken} of {keys:key}"
            " were not linearizable.",
            {"r": mode.r, "w": mode.w, "stale": len(raced.stale), "reads": raced.reads}
            | {"broken": len(raced.counterexamples), "keys": len(raced.results)},
        )
    yield from (
        _drawn(trial, raced, *raced.counterexamples[0])
        for raced in (tried[QUORUM], tried[ONE])
        if raced.counterexamples
    )


class QuorumIsNotAtomic(Experiment):
    """Quorums of two out of three are not linearizable."""

    id = "E19"
    name = "quorum-is-not-atomic"
    footnote = f"Keys are selected: {FAR}, which receives the racing writes, is a primary of each."
    hypothesis = (
        "With a strict quorum of R=W=2 and N=3, a read returns every write acknowledged before it"
        " began. The store is still not linearizable: while a write is in flight, one reader may"
        " see the new value and a later reader the old one."
    )
    faults = (
        "No links are cut. Requests between nodes are delayed by 0 to 40 ms, and requests from n1"
        " by 160 to 200 ms. Writes go through n1, so at first only n1 stores them. Read repair is"
        " disabled."
    )
    must_hold = (
        "With strict quorums and R + W > N, no read misses a write that was acknowledged before it"
        " began. Replicas converge."
    )
    predicted = (
        "R=2, W=2: many keys are not linearizable, but no read is stale. R=1, W=1: almost no keys"
        " are linearizable, and many reads are stale. R=3, W=1: all keys are linearizable here"
        " because every read includes n1, but a single node failure would block all such reads."
    )
    expect = (check_raced_keys,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return (
            TrialPlan(
                name="races",
                title="requests between nodes delayed, most of all from n1",
                modes=(QUORUM, ONE, ALL),
                clients=tuple(
                    ClientPlan(name=name, side="roaming", nodes=NODES)
                    for name in (WRITER, *READERS)
                ),
                node={"read_repair": False},
                expected_s=CALM_S + DELAYED_S + 8,
            ),
        )

    async def run_trial(self, stage: TrialContext) -> None:
        races = [
            ReadWriteRaces(mode, readers=READERS, written_at=FAR, keys=KEYS)
            for mode in stage.plan.modes
        ]
        await stage.prepare(*races)
        traffics = [
            ClientTraffic(workload=workload, rate_hz=RATE_HZ, clients=(WRITER,))
            for workload in races
        ]
        near = [node for node in stage.plan.nodes if node != FAR]
        delays = [
            Fault.of(
                "delay", sources, one_way=True, only="requests", delay_ms=ms, jitter_ms=jitter_ms
            )
            for sources, (ms, jitter_ms) in [(FAR, FAR_MS), *((node, NEAR_MS) for node in near)]
        ]
        async with stage.run_load(*traffics):
            await stage.run_for(CALM_S, "running without faults")
            async with stage.inject(*delays):
                await stage.run_for(DELAYED_S, "racing one writer against four readers on each key")


def _tried(trial: Trial, mode: ConsistencyMode) -> RacedKeys:
    raced = {
        op.bucket_and_key for op in requests_in(trial, fault_window(trial)) if op.mode == mode.name
    }
    operations = tuple(op for op in trial.operations if op.bucket_and_key in raced)
    return RacedKeys(
        mode=mode,
        operations=operations,
        results=history_check.check_each_key_linearizable(operations),
        stale=tuple(
            s.operation
            for s in check_reads_for_staleness(operations, trial.head.modes)
            if s.is_stale
        ),
    )


def _found(trial: Trial, tried: RacedKeys) -> RuleOutcome:
    """Require a non-linearizable key. Without one, reads and writes overlapped too little."""
    numbers = {"not_linearizable": len(tried.counterexamples)}
    unknown = "" if tried.counterexamples else "the racing requests did not overlap closely enough"
    outcome = NON_LINEARIZABLE_HISTORY_FOUND.judge(
        trial, len(tried.results), numbers, unknown=unknown
    )
    return replace(
        outcome, evidence=tried.counterexamples[0][1].operations if tried.counterexamples else ()
    )


def _drawn(
    trial: Trial, tried: RacedKeys, place: tuple[str, str], clearest: NotLinearizable
) -> RequestDiagram:
    """A diagram of one key's requests, which highlights those that are not linearizable."""
    own = [op for op in tried.operations if op.bucket_and_key == place]
    proof = sorted(
        (op for op in own if op.index in clearest.operations), key=attrgetter("invoked_s")
    )
    seen_s = max((op.returned_s for op in proof if not op.is_write), default=trial.head.duration_s)
    primaries = placements_by_key(trial)[place].primaries
    asked = ", ".join(dict.fromkeys(f"{op.client} used {op.node}" for op in proof if not op.note))
    return RequestDiagram(
        trial=trial.name,
        title=f"{tried.mode.name}: the history of {place[1]} is not linearizable",
        description=(
            f"{clearest.description} {place[1]} is stored on {' '.join(primaries)};"
            f" {asked}.{_why(proof, tried.mode)}"
        ),
        operations=tuple(op.index for op in own if op.invoked_s <= seen_s),
        highlight=clearest.operations,
    )


def _why(proof: Sequence[Operation], mode: ConsistencyMode) -> str:
    """Explain the proof: the write was either acknowledged or still in flight."""
    write = max((op for op in proof if op.is_write), key=attrgetter("invoked_s"), default=None)
    reads = [op for op in proof if not op.is_write]
    if write is None or not reads:
        return ""
    if write.returned_s <= reads[-1].invoked_s:
        if mode != ONE:
            return " The write had been acknowledged before the read began."
        return (
            " The write had been acknowledged by one primary, and the read went to a different one."
        )
    return (
        f" The write was sent to {write.node} at {write.invoked_s:.3f} s and was in flight until"
        f" {write.returned_s:.3f} s. One reader got a reply from a primary that had stored it, and"
        " a later reader only from primaries that had not."
    )
