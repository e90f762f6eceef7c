"""E13, E16, E34 and E35: disks that are lost, lose power or fail, and badly timed crashes."""

from collections.abc import Sequence
from random import Random
from typing import Final

from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Trial
from chaos.clusters.cluster import OLD_DISKS_REFUSED
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.moves import by_phase
from chaos.experiments.trial.plan import NODES, TrialPlan, in_each
from chaos.faults.fault import Fault
from chaos.faults.schedule import KillTrigger, ScheduledFault
from chaos.workloads.blind import Blind
from chaos.workloads.registers import Registers
from chaos.workloads.write_once import Once

STRICT: Final = ConsistencyMode(r=2, w=2, sloppy=False)
SLOPPY: Final = ConsistencyMode(r=2, w=2, sloppy=True)
ONE: Final = ConsistencyMode(r=1, w=1, sloppy=True)
SINGLE: Final = ConsistencyMode(r=1, w=1, sloppy=False, n=1)


class LostMemory(Experiment):
    """A node forgets everything, and clients go on writing through it.

    Riak lost writes in this way (issue 679 of riak_kv): a node that had forgotten its counters gave
    new writes the numbers of old ones, and other replicas took them for what they had seen.
    """

    id = "E13"
    name = "lost-memory"
    hypothesis = (
        "A node that lost its disk does not know which version numbers it has used. Other replicas"
        " must not mistake its new writes for old ones."
    )
    faults = (
        "A node is killed, its disk is emptied, and it starts again. Its links are slow, so that it"
        " takes writes for a while before it has its data back. Clients never stop."
    )
    must_hold = (
        "No write that W=2 nodes acknowledged is lost, before the wipe or after it. Siblings are"
        " exact, and replicas converge."
    )
    expect = (by_phase,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        node = Random(seed).choice(NODES)
        wipe = Fault.of("wipe", node)
        slow = Fault.of("delay", node, one_way=True, only="requests", delay_ms=150)
        return (
            TrialPlan(
                name="wiped",
                title="the disk of a node is emptied",
                load=(
                    *in_each((STRICT, SLOPPY), Registers, 60, keys=30, read_fraction=0.3),
                    # So many keys that most get no hint, which would bring their counters back.
                    *in_each((SLOPPY,), Blind, 80, keys=300),
                ),
                faults=[ScheduledFault(wipe, lasts_s=0.5), ScheduledFault(slow, lasts_s=9)],
                calm_s=6,
                after_s=2,
                node={"anti_entropy_interval_s": 3.0},
            ),
        )


class PowerCut(Experiment):
    """All nodes lose power at once."""

    id = "E16"
    name = "power-cut"
    hypothesis = (
        "An acknowledged write is on the disk. A killed process leaves what it wrote to the"
        " operating system, so only a power cut shows whether the store waits for the disk."
    )
    faults = (
        "Under load all nodes die within milliseconds. Everything that they had not synced is taken"
        " from their files, and they start again."
    )
    must_hold = "No acknowledged write is lost, W=1 included, and every node opens its store."
    expect = (by_phase,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return (
            TrialPlan(
                name="dark",
                title="no node has power",
                load=in_each((STRICT, ONE), Registers, 60, keys=60, read_fraction=0.2),
                faults=[ScheduledFault(Fault.of("power-cut", NODES), lasts_s=0.5)],
                calm_s=4,
                after_s=2.5,
            ),
        )


class TimedKills(Experiment):
    """All nodes are killed at the worst moments."""

    id = "E34"
    name = "timed-kills"
    hypothesis = "A node recovers all that it has acknowledged, at whatever moment it is killed."
    faults = (
        "The load pauses, and each node is killed while it writes its store's file. After the"
        " restart, all are killed right after a write is acknowledged."
    )
    must_hold = "No acknowledged write is lost, also with N=1, where no replica can repair a loss."
    predicted = "Requests fail only while nodes are down."
    expect = (by_phase,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        plan = TrialPlan(
            name="kills",
            title="two kills of all nodes",
            nodes=NODES[:3],
            load=(
                *in_each([SINGLE], Once, 40, keys=240, filler_bytes=100_000),
                *in_each([STRICT], Registers, 10, keys=10),
            ),
            faults=(
                ScheduledFault(
                    Fault.of("kill", NODES[:3]), lasts_s=0, trigger=KillTrigger.CHECKPOINT
                ),
                ScheduledFault(
                    Fault.of("kill", NODES[:3]),
                    lasts_s=0,
                    at_s=5,
                    trigger=KillTrigger.ACKNOWLEDGEMENT,
                ),
            ),
        )
        return (plan,)


def old_disk_refused(trial: Trial) -> RuleOutcome:
    """Whether the node exited on its old disk."""
    has_run = trial.head.figures.get(OLD_DISKS_REFUSED) == 0
    rule = Rule("a node does not run on an old disk")
    return rule.judge(trial, numbers={"nodes_that_ran_on": int(has_run)}, holds=not has_run)


class BadDisks(Experiment):
    """Two disks are full, and an old one returns."""

    id = "E35"
    name = "bad-disks"
    hypothesis = (
        "A replica that cannot store a write does not count towards W. A node notices when it is"
        " started on an old snapshot of its disk."
    )
    faults = (
        "The disks of n1 and n2 are full while clients write in bursts. Later n3 is started on a"
        " snapshot that is four seconds old, and then on an empty disk."
    )
    must_hold = "An acknowledged write is on W nodes and is not lost. n3 exits on its old disk."
    predicted = "Strict writes fail where both full disks are primaries of the key."
    safety = (old_disk_refused,)
    expect = (by_phase,)

    def trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        plan = TrialPlan(
            name="disks",
            title="full disks, then an old one",
            nodes=NODES[:4],
            load=(
                *in_each([STRICT], Once, 4, keys=240, burst=12, filler_bytes=2000),
                *in_each([SLOPPY], Registers, 20, keys=20),
            ),
            faults=(
                ScheduledFault(Fault.parse("fill-disk n1,n2"), lasts_s=4),
                ScheduledFault(Fault.parse("old-disk n3"), at_s=4, lasts_s=4),
            ),
            calm_s=1,
        )
        return (plan,)
