"""Pings each other region once a second, and records the status in its answer.

The answer has a hash of each share's settings, the region's clock, and a hash of its *offer*: its
shares, its removed nodes and its certificate authority. The offer is fetched when its hash changes.
"""

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from dynamo.core.ids import is_node_id
from dynamo.core.regions.confirmations import DeliveryReport
from dynamo.core.regions.region_config import RegionId, Share, decode_region_record
from dynamo.errors import DynamoError, Overloaded
from dynamo.features.regions.messages.requests import RegionPingReply, RegionShares
from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.features.regions.node.rollback_guard import RollbackGuard
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView

log = logging.getLogger(__name__)

PING_S: Final = 1.0

GONE_MAX: Final = 1024


@dataclass(slots=True)
class RemoteRegionStatus:
    """The status that a region last reported.

    Attributes:
        terms: for each bucket that it shares with this region, a hash of the share's settings. The
            keys are share ids (`origin`).
        shares: the buckets that it shares with this region, by the same ids.
        fetched_for: the hash of its shares, removed nodes and CA, and the version of its card, as
            they were when `shares` was fetched. If either changes, `shares` is fetched again.
        clock_ahead_ms: its time is ahead of this region's by at least so much; behind if negative.
    """

    terms: Mapping[bytes, bytes] = field(default_factory=dict)
    shares: Mapping[bytes, Share] = field(default_factory=dict)
    fetched_for: tuple[bytes, int] | None = None
    clock_ahead_ms: int | None = None


class RegionPinger:
    """Pings the other regions.

    Attributes:
        remote_statuses: by region, for those that are pinged.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        local: LocalRegion,
        link: RegionLink,
        rollback_guard: RollbackGuard,
    ) -> None:
        self.remote_statuses: dict[RegionId, RemoteRegionStatus] = {}
        self._ctx = ctx
        self._view = view
        self._time = time
        self._local = local
        self._link = link
        self._wire = link.wire
        self._rollback_guard = rollback_guard

    async def ping_and_sleep(self, region: RegionId) -> None:
        """Ping a region unless it is removed, record its answer, and sleep until the next ping."""
        ctx = self._ctx
        sent_s = self._ctx.clock_s()
        pong = (
            await self._link.ping(region) if region in self._local.config.dialled_regions else None
        )
        if pong is not None:
            await self._apply_pong(region, pong, ctx.ms_since(sent_s))
        await self._update_fence(region, has_answered=pong is not None)
        await asyncio.sleep(PING_S if pong else PING_S / 2)

    async def _update_fence(self, region: RegionId, *, has_answered: bool) -> None:
        """Record whether a region refuses this one for good (`core/regions/fences.py`)."""
        gossip_records = self._view.regions
        gossip_records.record_ping(region, answers=self._link.is_up(region))
        known = gossip_records.fences.refusal_reason_of_region(region)
        refusal = self._link.expulsions.pop(region, known)
        if (reason := "" if has_answered else refusal) != known:
            log.warning(
                "remote region %s this region",
                "rejects" if reason else "accepts",
                extra={"reason": reason, "region": self._local.config.name_of(region)},
            )
            with suppress(Overloaded):  # the next refused dial leads to another try
                await self._local.publish(
                    gossip_records.fences.refusal_gossip_record(region, reason)
                )

    async def _apply_pong(self, region: RegionId, pong: RegionPingReply, took_ms: int) -> None:
        gossip_records = self._view.regions
        heard = self.remote_statuses[region]
        heard.terms = dict(zip(pong.origins, pong.terms, strict=False))
        # The remote clock was read at some time during the ping. Take the smallest skew that fits,
        # so that a slow link does not look like a wrong clock.
        least_ms = pong.now_ms - self._time.now_ms()
        heard.clock_ahead_ms = min(max(least_ms, 0), least_ms + took_ms)
        gossip_records.received_ms[region] = max(
            gossip_records.received_ms.get(region, 0), pong.delivered_ms
        )
        self._record_receipts(region, pong)
        shares = (share for share in self._local.config.shares.values() if region in share.among)
        is_agreed = all(
            heard.terms.get(share.origin) == self._local.share_settings_hash(share)
            for share in shares
        )
        try:
            self._rollback_guard.remember_counter(region, pong.mark)
            current = pong.offer, self._local.config.regions[region].version
            if current != heard.fetched_for or not is_agreed:
                await self._fetch_offer(region)
                heard.fetched_for = current
        except DynamoError:  # the next ping tries again
            return

    def _record_receipts(self, region: RegionId, pong: RegionPingReply) -> None:
        """Advance what a region has confirmed (`core/regions/confirmations.py`)."""
        gossip_records = self._view.regions
        stragglers_ms = max(pong.stragglers_ms, round(1000 * self._ctx.cluster.stragglers_s_max))
        for origin, there_ms in zip(pong.origins, pong.received_ms, strict=False):
            if share := self._local.config.share_with_region(origin, region):
                # This region must have received the writes too, since it also makes updates.
                here_ms = gossip_records.expiries_final_until_ms(share.prefix, self._time.now_ms())
                receipt = DeliveryReport(pong.now_ms, min(there_ms, here_ms))
                gossip_records.confirmations[origin, region].record(
                    receipt, pong.delivered_ms, stragglers_ms
                )

    async def _fetch_offer(self, region: RegionId) -> None:
        held = await self._link.call(region, RegionShares())
        shares = (decode_region_record(encoded, Share) for encoded in held.shares)
        self.remote_statuses[region].shares = {share.origin: share for share in shares}
        known = self._local.config.regions[region]
        known = replace(known, gone=tuple(filter(is_node_id, held.gone[:GONE_MAX])))
        card = replace(
            known.card, authority=self._wire.renewed_authority(known.card, held.authority)
        )
        if card != known.card:
            known = replace(known, card=card, version=known.version + 1)
        self._view.merge_gossip_record(self._local.config.with_region(known).to_gossip_record())
