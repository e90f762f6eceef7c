"""The small, hostile world of `ordering/trial.py`, with the keys of a consistent bucket.

Some worlds have the racing conditional writes of `raced_keys.py` instead.

It has the same faults of single messages, events and rules for errors. In some worlds clients begin
at the previous feature level, and write while the cluster is upgraded.
"""

import random
from dataclasses import dataclass, fields, replace

from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.ids import Bucket, Key, encode_key
from tests.simulation.support.checks import Outcome
from tests.simulation.support.redis_clients import Error
from tests.simulation.support.scenario import in_world
from tests.simulation.support.upgrades import upgrade
from tests.simulation.swarm.conditions.clients import with_bucket_types
from tests.simulation.swarm.conditions.consistent_keys import CONSISTENT, MIXES, ConsistentKey
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.conditions.raced_keys import RacedKey
from tests.simulation.swarm.ordering import plans as ordering
from tests.simulation.swarm.ordering.messages import FaultyMessages
from tests.simulation.swarm.ordering.trial import OrderingTrial

BUCKET = Bucket(CONSISTENT.encode(), b"b")
RACED_BUCKET = Bucket(b"default", b"b")
PROPERTIES = {"consistent": True, "compression": True}


@dataclass(frozen=True, slots=True, kw_only=True)
class ConditionsPlan(ordering.OrderingPlan):
    """One world. Its only `past` is "upgrade", and it has no pipelines."""

    mixes: tuple[str, ...] = MIXES
    is_raced: bool = False

    @property
    def options(self):
        options = ordering.OrderingPlan.options.fget(self)
        return with_bucket_types(options, {CONSISTENT: PROPERTIES})


def draw(seed):
    """What a seed stands for."""
    drawn, rng = ordering.draw(f"{seed}/conditions"), random.Random(f"{seed}/conditions")
    plan = ConditionsPlan(**{field.name: getattr(drawn, field.name) for field in fields(drawn)})
    past = "upgrade" if drawn.past in ("upgrade", "loosen") else None
    mixes = rng.sample(MIXES, 3)
    is_raced = past is None and rng.random() < 0.4
    return replace(plan, mixes=mixes, grouped=0.0, past=past, is_raced=is_raced)


def run_plan(seed, plan, *, keep_all=False, read_s=None):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    messages, options = FaultyMessages(), replace(plan.options, keep_all=keep_all, read_s=read_s)
    with messages.installed():
        return in_world(seed, options, lambda world: ConditionsTrial(world, plan, messages).run())


class ConditionsTrial(OrderingTrial):
    """One world."""

    def __init__(self, world, plan, messages):
        super().__init__(world, plan, messages)
        self._ports, self._flushes = HttpPorts(world), []

    async def _prepare(self):
        """The requests during an upgrade stay in the histories, but need not be answered."""
        world = self.world
        if not self.plan.past:
            await super()._prepare()
            return
        world.trace.note_readable_event(str(self.plan))
        for level_max in (LEVEL_MIN, LEVEL_MAX):
            for machine in world.machines.values():
                if machine.process:
                    world.crash(machine.name)
                machine.level_max = level_max
            await world.start_all()
        self.keys = [self._new_key() for _ in range(self.plan.keys)]
        await self.round()
        await self.round(lambda: upgrade(world, self._rng.choice(world.names)))
        await world.wait_until_healthy()
        self._counts["past upgrade"] += 1
        self._replies.clear()

    def _new_key(self):
        """Keys of one partition share a promise and a floor."""
        ring, plan = self.world.node("n1").ring, self.plan
        bucket = RACED_BUCKET if plan.is_raced else BUCKET
        keys = (Key(*bucket, b"c%d_" % number) for number in self._numbers)
        name = next(key for key in keys if ring.partition_of(encode_key(key)) == 0)
        if plan.is_raced:
            self._all_keys.append(RacedKey(self.world, self._ports, name, self._note_outcome))
            return self._all_keys[-1]
        mix, note = self._rng.choice(plan.mixes), self._note_reply
        key = ConsistentKey(self.world, self._ports, name, mix, plan.ttls_s, self._flushes, note)
        self._all_keys.append(key)
        return key

    def _kept_or_new(self, key):
        """Old ETags and contexts matter most after deletes, and after their collection."""
        return key if not key.is_used_up and self._rng.random() < 0.7 else self._new_key()

    def _note_reply(self, invocation, _began_s, error):
        if invocation.verb not in ("flush", "restore"):
            self._note_outcome(invocation.node, invocation, invocation.outcome, error)

    def _note_outcome(self, node, request, outcome, error):
        prefix = "ERR outcome unknown:" if outcome is Outcome.UNKNOWN else "TRYAGAIN"
        self._replies[node].append((request, error and Error(f"{prefix} {error}")))
