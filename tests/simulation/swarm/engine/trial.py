"""Runs one plan: starts the cluster, runs each round, and checks the final state."""

import asyncio
from collections import ChainMap
from contextlib import ExitStack

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import SUPERVISED_S, WorldOptions
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.engine import invariants
from tests.simulation.swarm.engine.guarantees import DETECTION_S, TRANSACTION_ROUND_TRIPS
from tests.simulation.swarm.engine.plan import pairs_of
from tests.simulation.swarm.engine.result import Result
from tests.simulation.swarm.engine.site import RoundClock, Site
from tests.simulation.swarm.engine.workload import BUCKET_TYPES, KeyStaysUnavailableError

STARTED_S = 1.0
"""The earliest start of the first round."""

LEAD_S = (0.05, 0.25)
"""How long the clients work before a round's first fault, apart from round trips."""

CALM_S = 3.0
CALM_TRANSACTIONS = 6
"""A round without a fault lasts this many seconds, and the time for this many transactions."""


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open.

    Raises:
        Exception: something has failed that is not a rule. Its notes hold the trace.
    """
    trial = _Trial(seed, plan)
    options = WorldOptions(
        nodes=plan.nodes,
        seeds=plan.nodes,
        partitions=8,
        weather=LatencyProfile(spike_s=0.02),
        cluster=ClusterConfig(bucket_types=BUCKET_TYPES),
        keep_all=keep_all,
    )
    with ExitStack() as patches:
        for part in trial.parts:
            options = part.configure(options)
            patches.enter_context(part.installed())
        excused = {error for part in trial.parts for error in part.excused}
        return in_world(seed, options, trial.run, excused=excused)


def assert_detected(bug, rule, plan, seeds=range(20)):
    """Assert that a planted bug breaks a rule in one of these seeds, which passes without it."""
    for seed in seeds:
        with bug():
            broken = run_plan(seed, plan).broken_rules
        if rule in broken:
            result = run_plan(seed, plan)
            assert not result.violations, f"seed {seed}: {result}"
            return
    raise AssertionError(f"no seed of {seeds} breaks the rule {rule!r}; the last broke {broken}")


class _AllClusters:
    """The main cluster as `application` sees it, with the machines of all other clusters added."""

    def __init__(self, site):
        self._site = site

    def __getattr__(self, name):
        return getattr(self._site.world, name)

    @property
    def machines(self):
        return ChainMap(*(world.machines for world in self._site.clusters))


class _Trial:
    def __init__(self, seed, plan):
        self._site = site = Site(seed, plan)
        self._rng = site.new_rng("trial")
        self._configurations = [kind(site) for kind in plan.configurations]
        for kind in plan.workloads:
            site.workloads.append(kind(site))
        self._rounds = [
            ([kind(site) for kind in each.faults], [kind(site) for kind in each.operations])
            for each in plan.rounds
        ]
        in_rounds = [part for faults, operations in self._rounds for part in faults + operations]
        self.parts = site.parts = self._configurations + in_rounds + site.workloads
        self._met = set()

    async def run(self, world):
        site = self._site
        site.world = world
        site.clusters.append(world)
        site.note(str(site.plan))
        serve_clients(world)
        for part in self.parts:
            part.prepare_machines(world)
        await world.start_all()
        with application(_AllClusters(site)):
            async with asyncio.TaskGroup() as site.task_group, site.resources:
                site.in_background(self._supervise())
                await self._set_up()
                for faults, operations in self._rounds:
                    await self._run_round(faults, operations)
                await self._check()
                site.cancel_background_tasks()
                for part in self.parts:
                    await part.check_destructively()
                invariants.check_stalls(site)
        return Result.of(
            world,
            violations=site.violations,
            seen=site.seen + world.sum_counters(),
            met=frozenset(self._met),
            troubles=len(site.faults),
        )

    async def _supervise(self):
        """Restart the nodes that exit, and retire those that have left."""
        while True:
            await asyncio.sleep(SUPERVISED_S)
            for world in self._site.worlds:
                await world.restart_exited_nodes()

    async def _set_up(self):
        site = self._site
        for workload in site.workloads:
            if workload.properties:
                response = await site.set_properties(workload.bucket, workload.properties)
                assert response.status == 204, response
        for part in self.parts:
            await site.wait_until_settled()
            await part.set_up()
        await site.wait_until_settled()
        await asyncio.sleep(STARTED_S - site.now_s())

    async def _run_round(self, faults, operations):
        site = self._site
        level = min(node.view.level for node in site.world.running_nodes())
        workloads = [workload for workload in site.workloads if workload.level <= level]
        for workload in workloads:
            await workload.prepare_round()
        site.round = RoundClock(faults, operations, site.now_s() + self._draw_lead_s())
        for part in operations + faults:
            part.aim()
        site.faults += faults
        async with asyncio.TaskGroup() as tasks:
            working = [tasks.create_task(workload.run()) for workload in workloads]
            actions = {part: tasks.create_task(part.run()) for part in operations}
            site.round.actions = actions.values()
            site.round.work = working
            await asyncio.gather(*map(self._run_fault, faults), *actions.values())
            if working:
                await asyncio.wait(working, timeout=self._draw_aftermath_s(faults))
            site.round.has_ended.set()
        if all(workload.awaits_recovery for workload in workloads):
            await site.wait_until_settled()
        for workload in workloads:
            await workload.finish_round()
        effective = faults + [part for part, action in actions.items() if action.result()]
        site.seen.update(f"ran {part.name}" for part in effective)
        self._met |= pairs_of(self._configurations + workloads + effective)

    async def _run_fault(self, fault):
        timing = self._site.round
        await asyncio.sleep(timing.onset_s - self._site.now_s())
        if fault is not timing.faults[0]:
            await asyncio.sleep(self._rng.uniform(0, self._rng.choice((0.05, 2))))
        await fault.run()

    @property
    def _transaction_s(self):
        return TRANSACTION_ROUND_TRIPS * self._site.round_trip_s

    def _draw_lead_s(self):
        usual_s = self._rng.uniform(*LEAD_S) + self._rng.uniform(1, 2) * self._transaction_s
        return max(filter(None, (each.lead_s for each in self._site.workloads)), default=usual_s)

    def _draw_aftermath_s(self, faults):
        """How long the clients go on after the faults and operations have ended."""
        if wanted_s := max(workload.aftermath_s for workload in self._site.workloads):
            return wanted_s
        calm_s = CALM_S + CALM_TRANSACTIONS * self._transaction_s
        return self._rng.choice((0.5, 0.5, DETECTION_S + calm_s / 2)) if faults else calm_s

    async def _check(self):
        if not any(part.disables_repair for part in self.parts):
            if self._site.regions:
                await self._site.wait_until_repaired()
            await invariants.wait_for_convergence(self._site)
        for part in reversed(self.parts):
            try:
                await part.check()
            except KeyStaysUnavailableError as error:
                part.report("stays unavailable", "*", str(error))
        await invariants.check_locks(self._site)
        await invariants.check_nodes(self._site)
