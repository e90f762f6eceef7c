"""One cluster with many short, overlapping faults, as parts of the runner.

`plans.py` draws the cluster, its clients and its faults together, because they constrain each
other. A simulation has one round, and these phases:

trouble    clients and faults go on
calm       links are healed, machines run, clocks are right
quiet      nobody reads or writes; what the nodes do among themselves must suffice to make all
           replicas byte-identical, trees equal, hints none and all accounted for
judgement  the clients' rules (`workloads.py`); enough requests were answered (`service`)
collection tombstones and expired keys go, and the judgement is the same
sides      in some worlds, nodes are then removed on both sides of a split
"""

import asyncio
from dataclasses import dataclass, replace

from chaos.simulation.world import until
from tests.simulation.support.accidents import Accidents
from tests.simulation.support.asking import key_of
from tests.simulation.support.copies import (
    convergence_problems,
    hint_accounting_errors,
    misplaced_copies,
    wrong_trees,
)
from tests.simulation.support.full_disks import BAD_DISK_ERRORS, FULL_IN_MOVE
from tests.simulation.support.reshaping import Reshaper, leftover_data
from tests.simulation.support.sides import BOTH_SIDES, remove_on_both_sides
from tests.simulation.swarm.cluster import plans, workloads
from tests.simulation.swarm.cluster.nemesis import DISKS, LOSSES, SHORT, Nemesis
from tests.simulation.swarm.engine import trial
from tests.simulation.swarm.engine.part import Part
from tests.simulation.swarm.engine.plan import Plan, Round
from tests.simulation.swarm.features.table import FEATURES
from tests.simulation.swarm.parts.faults import Fault

QUIET_S_MAX = 120.0
"""How long replicas may take to be equal again when all is well, with nobody reading."""

COLLECTED_S_MIN = 40.0
COLLECTED_IN = 20
"""Tombstones may take so many seconds, and so many times `stragglers_s_max`: three looks with three
times that between them, and the same again for what only became one at the end of the quiet."""


class DrawnCluster(Part):
    """The nodes and settings of a plan, and the checks that follow those of the clients."""

    name = "drawn-cluster"
    plan = None

    @property
    def is_overloaded(self):
        return self.plan.options.settings.queued_bytes_max <= plans.QUEUED_BYTES_MAX

    @property
    def excused(self):
        plan = self.plan
        errors = {error for feature in plan.features for error in feature.excused}
        if self.is_overloaded or {*DISKS, *LOSSES, FULL_IN_MOVE, SHORT} & {*plan.troubles.kinds}:
            errors |= BAD_DISK_ERRORS
        if "scan" in plan.commands.styles:  # a node that has just joined may not list yet
            errors.add("key listing failed")
        if plan.has_losses and plan.keys and "rot" in plan.keys.events:
            errors |= {"damaged chunk detected", "discarding damaged copy of a large collection"}
        return errors

    def configure(self, options):
        return replace(self.plan.options, keep_all=options.keep_all)

    async def check(self):
        site = self.site
        if not (site.violations or self.is_overloaded):
            site.violations += self.world.service.broken_rules()
        if not site.violations and self.plan.options.settings.tombstone_collection:
            await self._check_collection()
        site.seen += self.world.service.counts
        for node in self.world.running_nodes():
            ledger = node.stores.hints.counts._asdict()  # durable, so the dead count as well
            site.seen.update({f"hints_{name}": count for name, count in ledger.items()})

    async def check_destructively(self):
        if not self.site.violations and BOTH_SIDES in self.plan.accidents:
            for text in await remove_on_both_sides(self.world, map(key_of, self.plan.mix.keys)):
                self.report("sides", "*", text)
            self.site.seen[f"accident {BOTH_SIDES}"] += 1

    async def wait_until_quiet(self):
        await self._wait_until_empty("unsettled", self._find_pending_repairs, QUIET_S_MAX)

    async def _check_collection(self):
        site = self.site
        within_s = COLLECTED_S_MIN + COLLECTED_IN * self.plan.options.cluster.stragglers_s_max
        since_s = self.world.true_time_s()

        def find_dead_keys():
            return [key for each in site.workloads for key in each.find_dead_keys(since_s)]

        await self._wait_until_empty("uncollected", find_dead_keys, within_s)
        if not site.violations:
            await self.wait_until_quiet()
        for workload in site.workloads:
            if not site.violations:
                await workload.judge_collected()

    async def _wait_until_empty(self, rule, find, within_s):
        try:
            await until(lambda: not find(), within_s=within_s, every_s=1)
        except TimeoutError:
            for text in find():
                self.report(rule, "*", text)

    def _find_pending_repairs(self):
        world = self.world
        by_n = {self.plan.n: []}
        for workload in self.site.workloads:
            for key in workload.keys:
                by_n.setdefault(workload.n_val_of(key), []).append(key)
        found = world.describe_disagreements() + hint_accounting_errors(world)
        for find in (convergence_problems, misplaced_copies, wrong_trees):
            found += [text for n, keys in by_n.items() for text in find(world, keys, n)]
        rebuilding = [
            node for node in world.running_nodes() if not node.stores.rebuild.has_all_data
        ]
        return found + [f"{node.view.me} has no vote yet" for node in rebuilding]


class OverlappingFaults(Fault):
    """Faults, membership changes and operator errors, with no recovery between them."""

    name = "overlapping-faults"
    is_steady = False
    plan = None

    def aim(self):
        """Each fault chooses its victims when it begins."""

    def begin(self):
        self.site.note(f"{self.plan.troubles}, {self.plan.reshapes}, {self.plan.keys}")

    async def last(self):
        world = self.world
        plan = self.plan
        nemesis = Nemesis(world, plan.troubles)
        reshaper = Reshaper(world, plan.reshapes, nemesis, plan.troubles.loser)
        mistakes = [kind for kind in plan.accidents if kind != BOTH_SIDES]
        accidents = Accidents(world, mistakes, plan.troubles.loser, plan.mix.keys)
        async with asyncio.TaskGroup() as tasks:
            for source in (nemesis, reshaper, accidents):
                tasks.create_task(source.run(self.site.round.onset_s + plan.trouble_s))
        await asyncio.wait(self.site.round.work)
        await world.end_faults()
        await accidents.finish()
        assert not accidents.wrongs(), accidents.wrongs()
        await reshaper.finish()
        await world.wait_until_healthy()
        await self.site.part(DrawnCluster.name).wait_until_quiet()
        self.site.seen += reshaper.counts + accidents.counts
        self.site.seen.update({f"trouble {kind}": count for kind, count in nemesis.counts.items()})

    async def check(self):
        for (_, epoch), placements in self.world.placements.items():
            if len(placements) > 1:
                self.report("fork", "*", f"two placements of epoch {epoch}")
        for text in leftover_data(self.world, self.plan.troubles.loser):
            self.report("left", "*", text)


def parts_of(plan):
    """The runner's plan for one of `plans.py`."""
    features = [workloads.Feature.using(name=each.__name__, kind=each) for each in plan.features]
    return Plan(
        nodes=plan.options.nodes,
        configurations=(DrawnCluster.using(plan=plan, loses_data=plan.has_losses),),
        workloads=tuple(kind.using(plan=plan) for kind in (*features, *workloads.WORKLOADS)),
        rounds=(Round((OverlappingFaults.using(plan=plan),)),),
    )


def run_plan(seed, plan):
    """Run and check a plan of `plans.py`, which a test may have changed."""
    return trial.run_plan(seed, parts_of(plan))


@dataclass(frozen=True, slots=True)
class ClusterProfile:
    """A profile whose parts are drawn together. With a `feature`, only that one has clients."""

    feature: type | None = None

    def including(self, names):
        if names:
            raise KeyError(f"the profile has no parts named {sorted(names)}")
        return self

    def draw(self, seed):
        plan = plans.draw_for(seed, self.feature) if self.feature else plans.draw(seed)
        has_slow_disks = seed >= plans.NAMED_SEEDS and seed % 16 in (4, 10)
        return parts_of(plans.with_slow_disks(plan) if has_slow_disks else plan)


PROFILES = {
    "cluster": ClusterProfile(),
    **{name: ClusterProfile(feature) for name, feature in FEATURES.items()},
}
