"""Runs the Python client's updates beside other writes and through faults, and checks each key.

A key gets only a few writes in a round, so that a later write seldom hides a mistake. Some keys are
used again in the next round, when all replicas have their earlier values.
"""

import asyncio
import warnings
from collections import Counter
from contextlib import AsyncExitStack

from chaos.simulation.application import application
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.support.upgrades import upgrade
from tests.simulation.swarm.causal.plans import Round
from tests.simulation.swarm.cluster.trial import Result
from tests.simulation.swarm.ordering.events import ClusterEvents
from tests.simulation.swarm.updates.faults import UpdateFaults
from tests.simulation.swarm.updates.history import SHORT_TTL_S, KeyHistory
from tests.simulation.swarm.updates.rules import KeyCheck
from tests.simulation.swarm.updates.site import CONSISTENT, Site
from tests.simulation.swarm.updates.users import User

LEAD_S = 0.3
"""The fault begins this long after the round."""

ONSET_S = (LEAD_S - 0.015, LEAD_S)
"""The fault meets the requests that start in this range, for example between a read and a write."""

STARTS_S = ((0, 2 * LEAD_S), (0, 4.5), (0, 4.5))

SEQUEL_DELAYS_S = ((0.05, 0.3), (1.1, 1.8), (2.1, 2.4))
"""When a sequence continues: at once, after the grace period, or after the replica timeout."""

PAUSES_S = (0.002, 0.01, 0.02, 0.05, 0.1, 0.1, 0.5, 2.0)
"""Each key has one of these as the longest pause before its steps, most of which then overlap."""

RIVALS = (0, 1, 1, 2, 2, 3)
STEPS_MAX = (1, 1, 2, 3)
PREPARED_SHARE = 0.75
"""This fraction of a round's keys has been written before."""

STRAGGLERS_S_MAX = 3.0
COLLECTION_S = 10 * STRAGGLERS_S_MAX
"""By then, the nodes have collected the tombstones."""


def run_plan(seed, plan, *, keep_all=False):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    settings = {"stragglers_s_max": STRAGGLERS_S_MAX} if plan.collects_tombstones else {}
    options = WorldOptions(
        nodes=plan.nodes,
        seeds=plan.nodes,
        partitions=8,
        weather=LatencyProfile(spike_s=0.02),
        cluster=ClusterConfig(bucket_types={CONSISTENT: {"consistent": True}}, **settings),
        keep_all=keep_all,
    )
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", message=".*stand-ins")
        return in_world(seed, options, lambda world: _Trial(world, plan).run())


class _Trial:
    def __init__(self, world, plan):
        self._world = world
        self._plan = plan
        self._site = Site(world, plan)
        self._faults = UpdateFaults(self._site)
        self._rng = world.rng("trial")
        self._keys = []
        self._is_reshaped = False
        self._violations = []
        self._seen = Counter()

    async def run(self):
        world = self._world
        world.trace.note_readable_event(str(self._plan))
        await self._site.start()
        with application(world):
            async with AsyncExitStack() as stack:
                await self._site.open_clients(stack)
                await self._write_first_values()
                for planned in self._plan.rounds:
                    if not self._violations:
                        await self._run_round(planned)
        if self._plan.collects_tombstones and not self._violations:
            await asyncio.sleep(COLLECTION_S)
            await self._check_keys()
        return Result(
            violations=self._violations,
            digest=world.trace.digest(),
            trace=str(world.trace),
            seen=self._seen + world.sum_counters(),
            troubles=len(self._plan.rounds),
            callbacks=world.loop.callbacks_run,
            virtual_s=world.loop.time(),
        )

    def _new_key(self):
        kinds = [(mix, "default") for mix in (*self._plan.mixes, *self._plan.sequences)]
        kinds += [(mix, CONSISTENT) for mix in self._plan.consistent_mixes]
        key = KeyHistory(f"k{len(self._keys)}", *self._rng.choice(kinds))
        self._keys.append(key)
        return key

    def _new_user(self, key):
        return User(self._site, key, self._world.rng(f"user {self._rng.random()}"))

    async def _write_first_values(self):
        keys = [self._new_key() for _ in range(int(self._plan.keys * PREPARED_SHARE))]
        await asyncio.gather(*(self._new_user(key).put() for key in keys))
        await self._finish_round(Round())

    async def _run_round(self, planned):
        self._seen.update(f"updates: {name}" for name in (planned.fault, planned.event) if name)
        keys = self._rng.sample(self._keys, int(self._plan.keys * PREPARED_SHARE))
        keys += [self._new_key() for _ in range(self._plan.keys - len(keys))]
        async with asyncio.TaskGroup() as tasks:
            for key in keys:
                if key.mix in self._plan.sequences:
                    self._start_sequence(tasks, key)
                else:
                    self._start_mix(tasks, key)
            await asyncio.sleep(LEAD_S / 2)
            event = tasks.create_task(self._begin_event(planned.event))
            await asyncio.sleep(LEAD_S / 2)
            if planned.event != "move":
                await event  # an operator's command needs a healthy cluster
            await getattr(self._faults, planned.fault)()
        await self._finish_round(planned)

    async def _begin_event(self, event):
        world = self._world
        self._is_reshaped |= event in ("join", "move", "raise_n_val")
        if event == "join":
            await world.start(world.add_machine())
        elif event == "move":
            await ClusterEvents(world).move()
        elif event == "raise_n_val":
            await self._site.raise_n_val()
        elif event == "upgrade":
            await asyncio.sleep(LEAD_S / 2 - 0.01)  # among the requests that the fault meets
            await upgrade(world, self._rng.choice(world.names))

    def _start_sequence(self, tasks, key):
        first, *others = key.mix.split(", ")
        start_s = LEAD_S - self._rng.uniform(0, 0.025)
        tasks.create_task(self._use(key, [first], start_s, 0))
        delay_s = self._rng.uniform(*self._rng.choice(SEQUEL_DELAYS_S))
        tasks.create_task(self._use(key, others, LEAD_S + delay_s, 0))

    def _start_mix(self, tasks, key):
        rng = self._rng
        is_at_onset = rng.random() < self._plan.onset_share
        start_s = rng.uniform(*ONSET_S if is_at_onset else rng.choice(STARTS_S))
        pause_s = rng.choice(PAUSES_S)
        steps_max = rng.choice(STEPS_MAX)
        if (
            "expiring_put" in key.mix
        ):  # the first value expires at about the time of the other steps
            lead_s = SHORT_TTL_S * rng.uniform(0.5, 1.02)
            tasks.create_task(self._use(key, ["expiring_put"], start_s - lead_s, 0))
        for delay_s in (0, *(rng.uniform(0, pause_s) for _ in range(rng.choice(RIVALS)))):
            steps = rng.choices(key.mix.split(), k=rng.randint(1, steps_max))
            longest_s = rng.choice((pause_s, max(PAUSES_S)))
            tasks.create_task(self._use(key, steps, start_s + delay_s, longest_s))

    async def _use(self, key, steps, start_s, pause_s):
        user = self._new_user(key)
        await asyncio.sleep(start_s)
        for step in steps:
            await getattr(user, step)()
            await asyncio.sleep(self._rng.uniform(0, pause_s))

    async def _finish_round(self, planned):
        await self._site.settle()  # takes longer than the short TTL
        for key in self._keys:
            for request in key.requests:
                if request.settled_s > self._site.now_s():
                    self._faults.classify(request, planned.fault)
                    self._seen[f"updates: {request.step} {request.outcome.value}"] += 1
        await self._check_keys()

    async def _check_keys(self):
        for key in self._keys:
            siblings = await self._site.read_all_replicas(self._rng.choice(self._world.names), key)
            primaries = None if self._is_reshaped else self._site.primaries(key)
            check = KeyCheck(key, siblings, primaries, self._plan.skew_ms / 1000)
            self._violations += check.violations()
            self._seen["updates: keys with siblings"] += check.has_conflict
