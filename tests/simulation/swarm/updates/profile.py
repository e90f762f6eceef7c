"""Runs the Python client's updates beside other writes and through faults, and checks each key.

A key gets only a few writes in a round, so that a later write seldom hides a mistake. Some keys are
used again in the next round, when all replicas have their earlier values.
"""

import asyncio
import warnings
from contextlib import contextmanager

from chaos.simulation.front_ends import url
from dynamo import Client
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Key
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.copies import primaries
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.plan import Choice, Profile
from tests.simulation.swarm.engine.workload import Workload
from tests.simulation.swarm.parts import operations
from tests.simulation.swarm.updates import faults
from tests.simulation.swarm.updates.history import SHORT_TTL_S, KeyHistory
from tests.simulation.swarm.updates.rules import KeyCheck
from tests.simulation.swarm.updates.users import BUCKET, CONSISTENT_MIXES, MIXES, SEQUENCES, User

LEAD_S = 0.3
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

CLIENTS_PER_NODE = 2
STRAGGLERS_S_MAX = 3.0
COLLECTION_S = 10 * STRAGGLERS_S_MAX
"""By then, the nodes have collected the tombstones."""


class Updates(Workload):
    """The users of an application.

    Attributes:
        keys: how many are in use in each round.
        mixes, sequences, consistent_mixes: if all are empty, the seed draws a few of each.
        onset_share: the fraction of the keys whose first request is in flight when a fault begins.
        skew_ms: the clocks of a minority of the nodes are wrong by up to this much.
        collects_tombstones: the keys are checked once more after their tombstones are collected.
        python_clients: each client with the nodes that it knows.
    """

    name = BUCKET
    lead_s = LEAD_S
    keys = 60
    mixes = sequences = consistent_mixes = ()
    onset_share = OneOf(0.2, 0.5, 0.8)
    skew_ms = OneOf(0, 0, 50, 1500, 60_000)
    collects_tombstones = OneOf(False, False, False, True)

    @property
    def cluster_settings(self):
        return {"stragglers_s_max": STRAGGLERS_S_MAX} if self.collects_tombstones else {}

    @contextmanager
    def installed(self):
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", message=".*stand-ins")
            yield

    async def set_up(self):
        rng = self.rng
        names = self.world.names
        if not (self.mixes or self.sequences):
            self.mixes = rng.sample(MIXES, 6)
            self.sequences = rng.sample(SEQUENCES, rng.choice((0, 2, 5)))
            self.consistent_mixes = rng.sample(CONSISTENT_MIXES, rng.randint(0, 1))
        for name in rng.sample(names, (len(names) - 1) // 2):
            self.world.set_clock(name, rng.randint(-self.skew_ms, self.skew_ms))
        await self.site.wait_until_repaired()
        # Most clients know one node, so that their side of a partition is known.
        self.python_clients = [
            (await self.site.resources.enter_async_context(Client([*map(url, known)])), known)
            for known in [*([name] for name in names * CLIENTS_PER_NODE), names]
        ]
        self._keys = []
        self._is_reshaped = False
        keys = [self._new_key() for _ in range(int(self.keys * PREPARED_SHARE))]
        await asyncio.gather(*(self._new_user(key).put() for key in keys))
        await self.finish_round()

    async def run(self):
        self._is_reshaped |= any(part.name != "upgrade" for part in self.site.round.operations)
        keys = self.rng.sample(self._keys, int(self.keys * PREPARED_SHARE))
        keys += [self._new_key() for _ in range(self.keys - len(keys))]
        async with asyncio.TaskGroup() as tasks:
            for key in keys:
                if key.mix in self.sequences:
                    self._start_sequence(tasks, key)
                else:
                    self._start_mix(tasks, key)

    async def finish_round(self):
        await self.site.wait_until_repaired()  # takes longer than the short TTL
        for key in self._keys:
            for request in key.requests:
                if request.settled_s > self.site.now_s():
                    faults.classify(request, self.site)
                    self.count(f"{request.step} {request.outcome.value}")
        await self._check_keys()

    async def check(self):
        if self.collects_tombstones:
            await asyncio.sleep(COLLECTION_S)
            await self._check_keys()

    def _new_key(self):
        kinds = [(mix, "default") for mix in (*self.mixes, *self.sequences)]
        kinds += [(mix, "consistent") for mix in self.consistent_mixes]
        self._keys.append(key := KeyHistory(f"k{len(self._keys)}", *self.rng.choice(kinds)))
        return key

    def _new_user(self, key):
        return User(self, key, self.site.new_rng("user"))

    def _start_sequence(self, tasks, key):
        first, *others = key.mix.split(", ")
        start_s = LEAD_S - self.rng.uniform(0, 0.025)
        tasks.create_task(self._use(key, [first], start_s, 0))
        delay_s = self.rng.uniform(*self.rng.choice(SEQUEL_DELAYS_S))
        tasks.create_task(self._use(key, others, LEAD_S + delay_s, 0))

    def _start_mix(self, tasks, key):
        rng = self.rng
        is_at_onset = rng.random() < self.onset_share
        start_s = rng.uniform(*ONSET_S if is_at_onset else rng.choice(STARTS_S))
        pause_s = rng.choice(PAUSES_S)
        steps_max = rng.choice(STEPS_MAX)
        if "expiring_put" in key.mix:  # the first value expires at about the time of the others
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
            await asyncio.sleep(self.rng.uniform(0, pause_s))

    async def _check_keys(self):
        for history in [] if self.site.violations else self._keys:
            key = Key(history.bucket_type.encode(), BUCKET.encode(), history.name.encode())
            node = self.rng.choice(self.world.names)
            siblings = await self._read_all_replicas(node, key, is_consistent=history.is_consistent)
            nodes = None if self._is_reshaped else primaries(self.world.node(node), key)
            check = KeyCheck(history, siblings, nodes, self.skew_ms / 1000)
            self.site.violations += check.violations()
            self.count("keys with siblings", check.has_conflict)

    async def _read_all_replicas(self, node, key, *, is_consistent):
        """The key's siblings. Unlike a response, they have the exact time of their expiry."""
        options = RequestOptions() if is_consistent else RequestOptions(r="all", pr="all")
        view = await self.world.ask(
            node, lambda api: api.objects.get(key, options, RequestScope(10.0))
        )
        return [value for _, value in view.values]


RAISE_N_VAL = operations.ChangeReplicaCount.using(n_vals=(5,))

PROFILE = Profile(
    nodes=(3, 5),
    workloads=Choice((Updates,)),
    faults=Choice(tuple(faults.FAULTS.values()), counts=(0, *[1] * 20)),
    operations=Choice(
        (operations.Join, operations.ChangeWeights, RAISE_N_VAL, operations.Upgrade), (0, 0, 1)
    ),
    rounds=(2,),
)
