"""E17: a lost machine is removed while another node is down, and that node then returns."""

import asyncio
import json
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Final

from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.modes import SLOPPY, STRICT
from chaos.checkers.recordings.recording import Trial
from chaos.errors import ClusterError
from chaos.experiments.experiment import Experiment
from chaos.experiments.measurements.moves import measure_requests_by_phase
from chaos.experiments.trial.context import ClientTraffic, TrialContext
from chaos.experiments.trial.plan import NODES, TrialPlan, load_per_mode
from chaos.faults.fault import Fault
from chaos.workloads.registers import Registers
from dynamo.errors import DynamoError

MODES: Final = (STRICT, SLOPPY)

WATCHED_S: Final = 5.0
_LOOK_S: Final = 0.05

BACK: Final = "nodes that take the removed node for a member"
FORGOT: Final = "times that a node had known of the removal, and did no more"
NODE_STAYS_REMOVED: Final = Rule("a removed node stays removed", "removal", is_safety=True)


def check_stays_removed(trial: Trial) -> RuleOutcome:
    """Check that no node lists the removed node as a member again."""
    back, forgot = (int(trial.head.figures.get(name, 0)) for name in (BACK, FORGOT))
    numbers = {"nodes_that_list_it": back, "times_forgotten": forgot}
    unknown = "" if FORGOT in trial.head.figures else "membership was not checked"
    return NODE_STAYS_REMOVED.judge(trial, 1, numbers, holds=not (back or forgot), unknown=unknown)


class RemovedNode(Experiment):
    """A dead machine is removed while another node is down."""

    id = "E17"
    name = "removed-node"
    hypothesis = (
        "A removed node stays removed, even if a node that still lists it as a member restarts."
        " Gossip keeps the newest state, not the most recently received."
    )
    faults = (
        "A node is killed. While it is down, a second node is permanently lost with its disk, and"
        " an operator removes it from the cluster. The first node then restarts with its outdated"
        " membership. Requests to it are delayed by half a second, so it gossips before it learns"
        " of the removal."
    )
    must_hold = (
        "No node lists the removed node as a member, no acknowledged write is lost, siblings are"
        " exact, and every key is on three of the four remaining nodes."
    )
    safety = (check_stays_removed,)
    expect = (measure_requests_by_phase,)

    def plan_trials(self, cuts: Sequence[str], seed: int) -> tuple[TrialPlan, ...]:
        plan = TrialPlan(
            name="removed",
            title="one node is down, and another is lost",
            load=load_per_mode(MODES, Registers, 50, keys=40),
            convergence_s_max=60.0,
        )
        return (plan,)

    async def run_trial(self, stage: TrialContext) -> None:
        away, gone = stage.rng.sample(NODES, 2)
        traffics = [
            ClientTraffic(workload=flow.make_workload(), rate_hz=flow.rate_hz)
            for flow in stage.plan.load
        ]
        async with stage.run_load(*traffics):
            await stage.run_for(stage.plan.calm_s, "running without faults")
            # Delay requests to the absent node, or it might learn of the removal before it gossips.
            others = [node for node in NODES if node not in (away, gone)]
            late = Fault.of("delay", others, away, one_way=True, only="requests", delay_ms=500)
            async with stage.inject(late), stage.inject(Fault.of("kill", away)):
                await stage.inject_permanently(Fault.of("wipe", gone))
                await stage.wait_until_noticed()
                await stage.remove_member(gone)
                await stage.run_for(1, f"{gone} was removed while {away} is down")
            stage.say(f"{away} restarted with {gone} still in its member list")
            await _watch(stage, gone)
            await stage.wait_until_moved()


async def _watch(stage: TrialContext, gone: str) -> None:
    """Count the nodes that learn of the removal and then lose it again through gossip."""
    until_s = stage.clock_s() + WATCHED_S
    knows = set[str]()
    responded = set[str]()
    forgot = 0
    while stage.clock_s() < until_s:
        for node in stage.serving_nodes:
            try:
                members = await stage.observer.read_members(node)
            except DynamoError:
                continue  # a busy machine, or a crash that another rule reports
            responded.add(node)
            if gone not in members:
                knows.add(node)
            elif node in knows:
                knows.remove(node)
                forgot += 1
        await asyncio.sleep(_LOOK_S)
    # Also read the logs: polling misses a removal that gossip undoes and redoes between two polls,
    # or while the returning node is still starting.
    logged = sum(
        _revivals(stage.deployment.directory / node / "log", gone) for node in stage.serving_nodes
    )
    stage.figures |= {FORGOT: max(forgot, logged), BACK: len(responded - knows)}
    if silent := sorted(set(stage.serving_nodes) - responded):
        raise ClusterError(f"cannot read the member list of {', '.join(silent)}")


def _revivals(log: Path, member: str) -> int:
    """How often a node has logged a different state for a member after `removed`."""
    states = []
    for line in log.read_text(errors="replace").splitlines():
        with suppress(ValueError):
            match json.loads(line):
                case {"member": name, "state": state} if name == member:
                    states.append(state)
    return sum(before == "removed" != after for before, after in pairwise(states))
