"""Clients whose commands must be linearizable (`ordering/rules.py`), amid all faults of the swarm.

certain   a healthy cluster without spikes of latency leaves no outcome unknown
"""

import asyncio

from tests.simulation.features.clients import FeatureClients
from tests.simulation.ordering.keys import (
    LINEARIZABLE_READS,
    MIXES,
    PLAIN_READS,
    JudgedKey,
    make_reads_linearizable,
)
from tests.simulation.support.checks import Outcome
from tests.simulation.support.service import HEALTHY

KEYS_IN_USE = 3
COMMANDS_MAX = 40


class OrderingClients(FeatureClients):
    """They send bursts of commands for one key through several nodes."""

    share = 0.7

    def __init__(self, world, plan):
        super().__init__(world, plan)
        self._judged, self._in_use = [], {}
        options = plan.options
        self._is_punctual = not options.weather.spike_share and options.commit_s[1] < 0.1

    async def prepare(self):
        await make_reads_linearizable(self.world)

    async def run(self, until_s):
        async with asyncio.TaskGroup() as group:

            async def burst():
                key = self._key(self.rng.randrange(KEYS_IN_USE))
                for _ in range(self.rng.choice([1, 2, 3])):
                    group.create_task(key.ask(self.rng.choice(self.world.names)))

            await self.repeat(burst, until_s, self.plan.commands.pause_s)

    def _key(self, slot):
        key = self._in_use.get(slot)
        if key is None or key.is_used_up or len(key.history) >= COMMANDS_MAX:
            database, mix = (
                self.rng.choice([PLAIN_READS, LINEARIZABLE_READS]),
                self.rng.choice(MIXES),
            )
            name, ttls_s = f"ordered{len(self.keys)}", self.plan.commands.ttls_s
            key = JudgedKey(self.world, database, name, mix, ttls_s, self._note_reply)
            self._in_use[slot] = key
            self._judged.append(key)
            self.keys.append(key.key)
        return key

    def _note_reply(self, invocation, began_s, error):
        service, node = self.world.service, invocation.node
        service.note("ordered command", node, began_s, error)
        is_unknown = invocation.outcome is Outcome.UNKNOWN
        if is_unknown and self._is_punctual and service.state(node, began_s, 0) == HEALTHY:
            self.broken("certain", node, f"{invocation}: {error}")

    async def judge(self):
        for key in self._judged:
            await key.read_at_last()
            key.judge(self.plan.commands.error_s)
            self.violations += key.violations
            self.counts += key.counts
            key.counts.clear()

    judge_collected = judge
