"""What the clients of one feature need in order to take part in the swarm.

A subclass in `table.py` works in some of the worlds that have Redis clients. In those, most clocks
are right, and a node that has lost data knows it.
"""

import asyncio
from collections import Counter
from contextlib import suppress

from chaos.simulation.process import ProcessDied
from dynamo.errors import DynamoError
from tests.simulation.support.checks import Violation
from tests.simulation.support.redis_clients import Error, send


class FeatureClients:
    """Clients that exercise one feature and check the responses against its invariants.

    Attributes:
        share: the fraction of simulations with Redis clients that include these clients.
        excused: errors that nodes may log because of these clients.
        keys: each `Key` whose replicas must converge before `judge` is called.
        counts: event counts, under the names that the swarm prints.
    """

    share = 0.3
    excused = frozenset()

    def __init__(self, world, plan):
        self.world, self.plan, self.rng = world, plan, world.rng(type(self).__name__)
        self.keys, self.counts, self.violations = [], Counter(), []

    @classmethod
    def adapt(cls, plan, rng):
        """The plan with the settings that these clients need."""
        return plan

    async def prepare(self):
        """Set the cluster up, before the faults begin."""

    async def run(self, until_s):
        """Work amid the faults until then, by the loop's clock."""
        raise NotImplementedError

    async def judge(self):
        """Apply the rules that need the end. All is well again, and the replicas are equal."""

    async def judge_collected(self):
        """Apply those for the time after the tombstones are collected, if the world does that."""

    async def send(self, kind, *commands, node=None):
        """The replies of any node to a pipeline. Enough of each `kind` must be answered."""
        world, node = self.world, node or self.rng.choice(self.world.names)
        began_s, replies = world.loop.time(), await send(world, node, *commands)
        failure = next((reply for reply in replies if isinstance(reply, Error)), None)
        if kind:
            world.service.note(kind, node, began_s, failure)
        world.trace.note_readable_event(
            f"{commands!s:.300} at {node} from {began_s:.6f}: {replies!s:.300}"
        )
        return replies

    async def try_at(self, request):
        """The result of a request to the `Api` of any node; None if it fails, as it may."""
        node = self.rng.choice(self.world.names)
        with suppress(DynamoError, ProcessDied, TimeoutError):
            if node in self.world.machines and self.world.machines[node].is_serving:
                return await asyncio.wait_for(self.world.ask(node, request), 30)
        return None

    async def repeat(self, step, until_s, pause_s):
        """Take one step after the other, with pauses of that mean."""
        while self.world.loop.time() + (wait_s := self.rng.expovariate(1.0) * pause_s) < until_s:
            await asyncio.sleep(wait_s)
            await step()

    def broken(self, rule, key, text):
        """Report a violation."""
        self.violations.append(Violation(rule=rule, key=key, text=text))
