"""The workloads of the profile `cluster`, each of which runs and checks one kind of client."""

import asyncio

from chaos.simulation.world import EPOCH_MS
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum
from dynamo.core.versioning.siblings import EMPTY
from tests.simulation.support.asking import get, key_of, seen_in, shown_in
from tests.simulation.support.calm import request_with_retries
from tests.simulation.support.checks import Outcome, check
from tests.simulation.support.copies import (
    copies_by_node,
    only_copy_is_damaged,
    primaries,
    tombstones,
)
from tests.simulation.support.redis_clients import SLIDING, RedisClients
from tests.simulation.swarm.cluster.datatypes import DatatypeClients
from tests.simulation.swarm.cluster.history import History
from tests.simulation.swarm.cluster.index_clients import Seekers
from tests.simulation.swarm.cluster.last_write_wins_checks import check_newest
from tests.simulation.swarm.cluster.object_clients import CHANGING, Client
from tests.simulation.swarm.cluster.operators import Operators
from tests.simulation.swarm.cluster.script_clients import ScriptClients
from tests.simulation.swarm.cluster.ttl_clients import Visitors
from tests.simulation.swarm.conditions.consistent_keys import CONSISTENT
from tests.simulation.swarm.conditions.races import RACE_TYPES
from tests.simulation.swarm.engine.workload import Workload

_TYPES_WITH_OWN_N_VAL = ("default", "redis", *SLIDING, CONSISTENT, *RACE_TYPES)


class ClusterWorkload(Workload):
    """`set_up` creates `driver`, which has the clients, their `counts` and a method `run`.

    Attributes:
        plan: from `plans.py`.
        keys: each `Key` whose replicas must converge before `judge` is called.
    """

    lead_s = 0.001
    plan = None

    @property
    def keys(self):
        return self.driver.keys

    @property
    def until_s(self):
        return self.site.round.onset_s + self.plan.trouble_s

    async def run(self):
        await self.driver.run(self.until_s)

    async def check(self):
        if not self.site.violations:  # the final reads may rely on what is broken
            await self.judge()
        self.site.seen += self.driver.counts

    async def judge(self):
        """Apply the rules that need the end. All is well again, and the replicas are equal."""
        self.site.violations += await self.driver.broken_rules()

    def find_dead_keys(self, since_s):
        """The keys that were dead at that true time, and have yet to be collected."""
        return []

    async def judge_collected(self):
        """Apply the rules again after the collection of tombstones."""

    def n_val_of(self, key):
        if self.plan.mix.follows_n_val or key.bucket_type.decode() in _TYPES_WITH_OWN_N_VAL:
            return self.site.properties_of(key[:2]).n_val
        return self.plan.n

    def stored_state(self, name):
        """What a key's first primary holds; all hold the same by now."""
        key = key_of(name)
        [first, *_] = primaries(next(self.world.running_nodes()), key, self.n_val_of(key))
        state = copies_by_node(self.world, key)[first][0]
        return decode_siblings(state) if state else EMPTY


class Objects(ClusterWorkload):
    """The rules of `checks` and `last_write_wins_checks`. Every node returns what is stored."""

    name = "objects"

    @property
    def keys(self):
        return list(map(key_of, self.plan.mix.keys))

    async def run(self):
        plan = self.plan
        self._history = history = History(
            self.site.now_s,
            copies_may_go=plan.has_losses,
            losses_are_noticed=plan.losses_are_noticed,
        )
        async with asyncio.TaskGroup() as tasks:
            for number in range(1, plan.mix.clients + 1):
                client = Client(self.world, f"c{number}", plan.mix, history)
                tasks.create_task(client.run(self.until_s))

    async def check(self):
        history = self._history
        if not self.site.violations:
            await self.judge()
        self.site.violations += history.violations
        seen = self.site.seen
        seen.update({f"writes {outcome.value}": history.count(outcome) for outcome in Outcome})
        seen.update({f"refused {error}": count for error, count in history.refusals.items()})
        seen["bulk keys"] = history.bulk_keys
        seen["reads"] = len(history.reads)
        seen["siblings"] = sum(len(read.values) > 1 for read in history.reads)
        seen["deletes"] = sum(write.deletes for write in history.writes)

    async def judge(self):
        final = {name: self.stored_state(name) for name in self.plan.mix.keys}
        policies = {name: self.site.properties_of(key_of(name)[:2]).conflicts for name in final}
        shown = {name: shown_in(state, policies[name]) for name, state in final.items()}
        self._check_history(final, shown, policies)
        for name, values in shown.items():
            for node in self.world.names:
                state = await self._read_all_primaries(node, key_of(name))
                if state is None or shown_in(state, policies[name]) != values:
                    returned = "nothing in time" if state is None else sorted(seen_in(state).values)
                    text = f"replicas hold {sorted(values)}, and {node} answers {returned}"
                    self.report("answers", name, text)

    judge_collected = judge

    def find_dead_keys(self, _since_s):
        return tombstones(self.world, self.keys)

    def _check_history(self, final, shown, policies):
        """Buckets that have always kept siblings have stricter rules than the others."""
        history = self._history
        changing = {name for name in final if name.startswith(CHANGING)}
        with_siblings = {name for name in final if policies[name] is Conflicts.SIBLINGS}
        siblings = with_siblings - changing
        newest = final.keys() - siblings
        self.site.violations += check(
            [write for write in history.writes if write.key in siblings],
            [read for read in history.reads if read.key in siblings],
            {name: values for name, values in shown.items() if name in siblings},
            copies_may_go=history.copies_may_go,
        )
        self.site.violations += check_newest(
            [write for write in history.writes if write.key in newest],
            [read for read in history.reads if read.key in newest],
            {name: seen_in(state).values for name, state in final.items() if name in newest},
            shown,
            copies_may_go=history.copies_may_go,
            changing=changing,
            with_siblings=with_siblings & newest,
        )

    async def _read_all_primaries(self, node, key):
        """None if one of them is too slow again and again."""
        world = self.world
        n = self.n_val_of(key)
        r = min(n, len(world.names))  # n_val may have been raised while members left
        if only_copy_is_damaged(world, key, n):  # that primary fails reads until the key is written
            r -= 1
        quorum = ReadQuorum(n=n, r=r, pr=r, sloppy=False)
        what = f"a read of {key.key.decode()} at {node}"
        return await request_with_retries(world, what, lambda: get(world, node, key, quorum))


class PropertyChanges(ClusterWorkload):
    name = "property-changes"
    keys = ()

    async def run(self):
        self.driver = Operators(self.world, self.plan.changes, copies_may_go=self.plan.has_losses)
        if self.plan.changes.bucket_types:
            await super().run()

    async def check(self):
        self.site.violations += self.driver.broken_rules()
        count = self.driver.history.count
        self.site.seen.update({f"changes {outcome.value}": count(outcome) for outcome in Outcome})


class Expiry(ClusterWorkload):
    name = "expiry"

    @property
    def keys(self):
        return map(key_of, self.plan.visits.keys)

    async def set_up(self):
        self.driver = Visitors(self.world, self.plan.visits, copies_may_go=self.plan.has_losses)

    async def check(self):
        await super().check()
        self.site.violations += self.driver.violations

    async def judge(self):
        self.site.violations += self.driver.broken_rules()

    judge_collected = judge

    def find_dead_keys(self, since_s):
        return self.driver.dead(EPOCH_MS + int(1000 * since_s))


class Datatypes(ClusterWorkload):
    name = "datatypes"

    @property
    def keys(self):
        return map(key_of, self.plan.datatype_keys)

    async def set_up(self):
        self.driver = DatatypeClients(self.world, self.plan)

    async def judge(self):
        self.site.violations += self.driver.broken_rules(self.stored_state)

    judge_collected = judge


class Queries(ClusterWorkload):
    name = "queries"

    @property
    def keys(self):
        return map(key_of, self.plan.sought_keys)

    async def set_up(self):
        quorums_meet = not self.plan.has_losses or self.plan.losses_are_noticed
        self.driver = Seekers(self.world, self.plan.sought_keys, quorums_meet=quorums_meet)


class RedisCommands(ClusterWorkload):
    name = "redis-commands"

    async def set_up(self):
        self.driver = RedisClients(self.world, self.plan.commands)


class Scripts(ClusterWorkload):
    name = "scripts"

    async def set_up(self):
        self.driver = ScriptClients(self.world, self.plan.commands)


class Feature(ClusterWorkload):
    """The clients of one `kind` in `features/table.py`."""

    kind = None

    async def set_up(self):
        self.driver = self.kind(self.world, self.plan)
        await self.driver.prepare()

    async def judge(self):
        await self.driver.judge()
        self.site.violations += self.driver.violations

    async def judge_collected(self):
        counted = self.driver.counts.copy()
        await self.driver.judge_collected()
        self.site.violations += self.driver.violations
        self.site.seen += self.driver.counts - counted


WORKLOADS = (PropertyChanges, Scripts, RedisCommands, Queries, Datatypes, Expiry, Objects)
"""The runner checks the last one first."""
