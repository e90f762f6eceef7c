"""Lets other regions detect that this one was rolled back, as to a backup or snapshot.

Old disks may hold values that were deleted and collected since. So each region has a counter, its
*mark*. A collection takes two waits (`proof.py`), and while its rounds run, the region raises its
mark twice in each wait. It stores the mark on all its nodes first, and then reports it to the other
regions. Both ends of a handshake refuse a region whose disks have a lower mark than it has
reported.

For example, region A is backed up at mark 5 and later reports mark 9. Restored, it presents 5 and
is refused. A refused region takes part in no round, so its mark never catches up.
"""

import asyncio

from dynamo.core.cluster.facts import Fact
from dynamo.core.regions.facts import MARKS, RollbackCounters
from dynamo.core.regions.region_config import RegionId
from dynamo.errors import DynamoError
from dynamo.node.calls import DONE
from dynamo.node.context import NodeContext
from dynamo.node.part import Asked, Handlers, Part
from dynamo.node.regions.proof import settle_s
from dynamo.node.regions.relay import TombstoneRelay
from dynamo.node.tasks import Tasks
from dynamo.rpc.messages.regions import StoreMarks


class RollbackGuard(Part):
    """Raises the mark of this region, and remembers those of the others."""

    def __init__(self, ctx: NodeContext, relay: TombstoneRelay, tasks: Tasks) -> None:
        self._ctx = ctx
        self._view = ctx.view
        self._relay = relay
        self._memory = ctx.facts
        self._tasks = tasks

    def handlers(self) -> Handlers:
        return {StoreMarks: lambda *request: self._tasks.spawn(self._store(*request), "marks")}

    async def _store(self, request: StoreMarks, asked: Asked) -> None:
        try:
            self._view.learn(Fact(MARKS, b"", request.marks))
            await self._memory.save_durably(MARKS)
        except DynamoError as error:
            asked.respond(error)
        else:
            asked.respond(DONE)

    def remember(self, region: RegionId, mark: int) -> None:
        """Record that all nodes of a region have stored this mark."""
        if mark > self._view.regions.rollback_counters.stored.get(region, 0):
            self._view.learn(RollbackCounters(stored={region: mark}).to_fact())

    async def step(self) -> None:
        """Pause, and raise the mark if there was a round and no other node has raised it."""
        ctx, facts = self._ctx, self._view.regions
        before = facts.rollback_counters.stored.get(ctx.region.config.me, 0)
        await asyncio.sleep(settle_s(ctx.cluster.stragglers_s_max) / 4)
        is_asked, self._relay.is_asked = self._relay.is_asked, False
        if is_asked and facts.rollback_counters.stored.get(ctx.region.config.me, 0) == before:
            mark = before + 1
            try:
                await ctx.region.ask_all(StoreMarks(RollbackCounters(own=mark).to_fact().body))
            except DynamoError:  # nothing is collected without that node
                return
            self.remember(ctx.region.config.me, mark)
