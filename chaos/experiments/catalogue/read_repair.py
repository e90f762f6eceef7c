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
REPAIRED: Final = Rule(
    "one read repairs the replicas of its key", "differing key", needs_cases=True
)


@conclude_each_trial
def check_read_repair(trial: Trial) -> Iterator[Finding]:
    """Compare the keys that differed before the reads with those that differ after them."""
    before, after = (int(trial.head.figures.get(name, 0)) for name in (BEHIND, LEFT))
    yield REPAIRED.judge(trial, before, {"after_the_reads": after}, holds=not after)
    yield from make_measurements(keys_that_differed=before, keys_left_after_the_reads=after)
    yield make_observation(
        "{keys_that_differed} of {keys} keys differed when the node was back;"
        " {keys_left_after_the_reads} after one read each.",
        keys=KEYS,
    )


class ReadRepair(Experiment):
    """Reads repair the replicas that they find behind."""

    id = "E28"
    name = "read-repair"
    hypothesis = (
        "A read is answered by two replicas and compared with the third a moment later. A replica"
        " that is behind gets the newest state, so hot keys are repaired without hints or"
        " anti-entropy."
    )
    faults = (
        "A node is killed while clients write, and comes back. Hints and anti-entropy are off, so"
        " only reads can repair it. Then each key is read once."
    )
    must_hold = "All replicas are equal after the reads, and nothing acknowledged is lost."
    predicted = "Three in five of the keys that were written have a replica on the dead node."
    expect = (check_read_repair,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        return (
            TrialPlan(
                name="missed",
                title="a node missed some seconds of writes",
                load=load_per_mode((STRICT,), Registers, 80, keys=KEYS, read_fraction=0.0),
                faults=[ScheduledFault(Fault.of("kill", Random(seed).choice(NODES)), lasts_s=4.0)],
                after_s=0.0,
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
