"""The worlds of `transactions/`, with clients that use consistent buckets over HTTP.

The invariants of that folder apply. `ports.py`, `sightings.py` and `watches.py` list more, and
these are the last two:

minority  A transaction gets a definite 503 if its node lacks a majority for one of its keys. Its
          other keys stay available.
valid     No request is rejected as malformed, or gets a 500.
"""

import asyncio
import itertools
from dataclasses import replace

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients
from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.simulation.swarm.object_transactions.clients import ObjectClients
from tests.simulation.swarm.object_transactions.entries import Entry
from tests.simulation.swarm.object_transactions.groups import ObjectGroup
from tests.simulation.swarm.object_transactions.listings import ObjectListings
from tests.simulation.swarm.object_transactions.ports import ResendingPorts
from tests.simulation.swarm.object_transactions.watches import GroupWatch
from tests.simulation.swarm.transactions import trial
from tests.simulation.swarm.transactions.events import TransactionEvents

FOLLOWED_S_MAX = 20.0
"""After faults. Without any, a watch must follow within `PROMPT_S`."""


def run_plan(seed, plan, **options):
    """Run and check a plan. The seed determines everything that the plan leaves open."""
    return trial.run_plan(seed, plan, trial_class=_ObjectTrial, **options)


class _ObjectEvents(TransactionEvents):
    async def _check_side(self, side):
        await super()._check_side(side)
        group = self._trial.new_group([])
        reachable = list(itertools.islice(self._keys_with_majority(group, side), 1))
        cut_off = self._keys_with_majority(group, side, has_majority=False)
        group.strings += [*reachable, *itertools.islice(cut_off, 1)]
        if group.strings == reachable:
            return
        for node in side:
            new_token = self._trial.clients.new_token
            entries = [Entry("put", name, value=new_token()) for name in group.names]
            call = await group.transact(node, entries)
            group.counts["objects: transactions in a minority"] += 1
            if call.outcome is not Outcome.FAILED or not call.error.startswith("503"):
                group.report("minority", f"on the side {side}, {call}")
            for name in reachable:
                read, version = await group.get(node, name)
                if version is None:
                    group.report("minority", f"on the side {side}, {read} after {call}")


class _ObjectTrial(trial.TransactionTrial):
    def __init__(self, world, plan, messages, stalls):
        super().__init__(world, plan, messages, stalls)
        self._ports = HttpPorts(world)
        is_complete = "wipe" not in plan.events
        self.listings = ObjectListings(world, self.groups, self._ports, is_complete=is_complete)
        self.clients = ObjectClients(world, plan, self.listings)
        self._events = _ObjectEvents(self)
        self._attempts = asyncio.TaskGroup()
        self._retrying_ports = ResendingPorts(world, plan, self._attempts)
        self._watches = {}
        self._watching = []

    async def run(self):
        serve_clients(self.world)
        with application(self.world):
            async with self._attempts:
                try:
                    result = await super().run()
                finally:
                    for task in self._watching:
                        task.cancel()
        ports = self._retrying_ports
        # A cluster that was restored from backups has lost some of its recorded results.
        violations = ports.violations if self.plan.past != "backup" else []
        return replace(
            result, violations=result.violations + violations, seen=result.seen + ports.counts
        )

    def new_group(self, strings):
        group = ObjectGroup(
            self.world, len(self.groups), strings, self._ports, self._retrying_ports
        )
        self.groups.append(group)
        if strings:
            self._watches[group] = watch = GroupWatch(group, self._rng.choice(self.world.names))
            self._watching.append(self._attempts.create_task(watch.run()))
        return group

    async def _judge(self):
        await self._retrying_ports.wait_for_copies()
        await super()._judge()

    async def _check_recovered(self, group):
        await super()._check_recovered(group)
        await self.listings.list_keys(group, self._rng.choice(self.world.names))
        if group in self._watches and group not in self._rolled_back:
            within_s = trial.PROMPT_S if self.plan.is_calm else FOLLOWED_S_MAX
            await self._watches[group].check_followed(within_s)
