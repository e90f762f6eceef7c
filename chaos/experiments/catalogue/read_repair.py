"""E28: a read repairs a replica that is behind, with hints and anti-entropy off."""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from chaos.checkers.findings import Finding, make_measurements, make_observation
from chaos.checkers.outcomes import Rule
from chaos.checkers.recordings.modes import STRICT
from chaos.checkers.recordings.recording import Trial
from chaos.clusters.local.waiting import wait_until
from chaos.experiments.experiment import Experiment, conclude_each_trial
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.experiments.trial.run_plan import run_plan
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.workloads.clients.lab_client import LabRequestTarget
from chaos.workloads.registers import Registers

KEYS: Final = 100

REPAIR_S_MAX: Final = 10.0

BEHIND: Final = "keys that replicas held unlike before they were read"
LEFT: Final = "keys that they hold unlike afterwards"
READ_REPAIRS_ALL_REPLICAS: Final = Rule(
    "a single read repairs all replicas of its key", "differing key", needs_cases=True
)


@conclude_each_trial
def check_read_repair(trial: Trial) -> Iterator[Finding]:
    """Compare the keys that differed before the reads with those that differ after them."""
    before, after = (int(trial.head.figures.get(name, 0)) for name in (BEHIND, LEFT))
    unknown = "" if LEFT in trial.head.figures else "replicas were not compared after the reads"
    yield READ_REPAIRS_ALL_REPLICAS.judge(
        trial, before, {"after_the_reads": after}, holds=not after, unknown=unknown
    )
    yield from make_measurements(
        keys_that_differed=trial.head.figures.get(BEHIND),
        keys_left_after_the_reads=trial.head.figures.get(LEFT),
    )
    if unknown:
        yield make_observation("The replicas were not compared after the reads.")
        return
    yield make_observation(
        "{keys_that_differed} of {keys} keys differed when the node restarted, and"
        " {keys_left_after_the_reads} still differed after each was read once.",
        keys=KEYS,
    )


class ReadRepair(Experiment):
    """Reads repair stale replicas."""

    id = "E28"
    name = "read-repair"
    hypothesis = (
        "A read returns once two replicas respond, and is compared with the third shortly"
        " afterwards. A stale replica receives the latest state, so frequently read keys are"
        " repaired without hints or anti-entropy."
    )
    faults = (
        "A node is killed while clients write, and is then restarted. Hinted handoff and"
        " anti-entropy are disabled, so only reads can repair it. Each key is then read once."
    )
    must_hold = "All replicas have converged after the reads, and no acknowledged write is lost."
    predicted = "Three in five of the written keys have a replica on the killed node."
    expect = (check_read_repair,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return (
            TrialPlan(
                name="missed",
                title="a node missed several seconds of writes",
                load=load_per_mode((STRICT,), Registers, 80, keys=KEYS, read_fraction=0.0),
                faults=[ScheduledFault(Fault.of("kill", Random(seed).choice(NODES)), lasts_s=4.0)],
                after_s=0.0,
                loads_until_recovered=False,  # only the reads that follow may repair the node
                node={"anti_entropy": False, "hinted_handoff": False, "hint_age_s_max": 1.0},
            ),
        )

    async def run_trial(self, stage: TrialContext) -> None:
        await run_plan(stage)
        await stage.wait_until_noticed()
        stage.figures[BEHIND] = await stage.count_divergent_keys()
        stage.say("reading each key once")
        [client, *_] = stage.clients.values()
        for _, bucket, key in stage.placements:
            await client.get(
                LabRequestTarget(STRICT, "read once", bucket, key, client.draw_node(stage.rng))
            )

        async def all_mended() -> bool:
            stage.figures[LEFT] = await stage.count_divergent_keys()
            return not stage.figures[LEFT]

        await wait_until(all_mended, within_s=REPAIR_S_MAX)
