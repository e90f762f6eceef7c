"""Proves that another region has every write of a share acknowledged here before a given time.

1. Every node reports that it holds no hints. So each such write is on one of its primaries.
2. After that, every node begins and ends a full comparison, a *pass*, of all that it holds
   (`anti_entropy.py`). So a write quorum in the other region has each of these keys.
3. The placement has not changed, so no write has escaped the passes by moving to a node that had
   already been compared.

All nodes must answer, as one that is down may have the only copy of a write. The proof ends the
resync of an outbox that lost keys, lets a new region serve, and answers `dynamo region wait`.
"""

import asyncio
import math
from typing import Final

from dynamo.core.regions.region_config import RegionId
from dynamo.errors import DynamoError, NotReady
from dynamo.features.regions.messages.requests import ReadComparisonProgress
from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.features.regions.node.sending.outbox import Outbox
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView

POLL_S: Final = 0.25
RETRY_S: Final = 1.0


class SyncBarriers:
    """Runs *sync barriers*: full comparisons that prove a region has a bucket's earlier writes.

    Attributes:
        synced_s: the region has all that was acknowledged before this time.
        obstacle: what the current sync barrier waits for.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        local: LocalRegion,
        link: RegionLink,
        origin: bytes,
        region: RegionId,
        outbox: Outbox,
    ) -> None:
        self.synced_s = -math.inf
        self.obstacle = ""
        self._ctx = ctx
        self._view = view
        self._local = local
        self._link = link
        self._origin = origin
        self._region = region
        self._outbox = outbox
        self._ticket = 0, 0.0

    def check_or_request_sync(self, since_s: float) -> bool:
        """Whether the other region is proven to have all writes acknowledged before `since_s`.

        If not, this requests a full comparison (a sync barrier) that will prove it.
        """
        if self.synced_s <= since_s:
            self._outbox.require_resync(math.inf, since_s)
        return self.synced_s > since_s

    def check_or_request_sync_by_id(self, ticket: int) -> bool:
        """Like `check_or_request_sync`, since the other region first sent this request id."""
        if self._ticket[0] != ticket:
            self._ticket = ticket, self._ctx.clock_s()
        return self.check_or_request_sync(self._ticket[1])

    async def run_barrier_when_needed(self) -> None:
        """Wait until the other region may lack writes, then have all nodes compare with it."""
        await self._outbox.needs_resync.wait()
        await asyncio.sleep(POLL_S / 10)
        began_s = self._ctx.clock_s()
        try:
            await self._sync_barrier()
        except DynamoError as error:
            self.obstacle = str(error)
        else:
            self.synced_s = began_s
            self.obstacle = ""
            self._outbox.record_synced(began_s)
        await asyncio.sleep(RETRY_S)

    async def _sync_barrier(self) -> None:
        view = self._view
        same = view.ring.epoch, view.peers()
        read = ReadComparisonProgress(self._origin, self._region, 0)

        async def wait_for(what: str) -> None:
            self.obstacle = what
            await asyncio.sleep(POLL_S)
            self._check_link()

        self._check_link()
        hinting = sorted({view.me, *view.peers()})
        while True:
            now = await self._local.ask_each(dict.fromkeys(hinting, read))
            if not (hinting := [node for node, passes in now.items() if passes.has_hints]):
                break
            await wait_for(f"{hinting[0]} in {self._local.config.name} has hints to deliver")
        before = await self._local.ask_all(read)
        requests = {
            n: ReadComparisonProgress(self._origin, self._region, p.begun + 1)
            for n, p in before.items()
        }
        while True:
            now = await self._local.ask_each(requests)
            if any(passes.process != before[node].process for node, passes in now.items()):
                raise NotReady("a node restarted during the comparison")
            if not (
                requests := {
                    n: request for n, request in requests.items() if now[n].done < request.wanted
                }
            ):
                break
            problem = max(now[node].problem for node in requests)
            await wait_for(
                problem or f"{min(requests)} in {self._local.config.name} is still comparing data"
            )
        if same != (view.ring.epoch, view.peers()):
            raise NotReady("partitions moved during the comparison")

    def _check_link(self) -> None:
        if not self._link.can_replicate_to(self._origin, self._region):
            raise NotReady(
                self._link.connection_state(self._region).problem or "the region link is closed"
            )
