"""Begins, changes and ends the sharing of buckets, after asking local nodes and other regions.

A region that was left out of a share may hold values whose tombstones were collected since, so it
can rejoin only empty. But no tombstone is collected while the regions differ in the share's
settings (`tombstone_collection.py`). So leaving a region out can be undone as long as another
region of the share still has the former settings.
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from dynamo.core.buckets.merging_databases import has_majorities, merging_warning
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_settings import DATABASES, REDIS_TYPE
from dynamo.core.ids import encode_bucket
from dynamo.core.regions import changes
from dynamo.core.regions.changes import ShareRequest
from dynamo.core.regions.region_config import (
    RegionId,
    Share,
    ShareStage,
    decode_region_record,
    join_configs,
    prefixes_overlap,
)
from dynamo.errors import BadRequest, DynamoError, NotReady, UnknownBucketType
from dynamo.features.regions.messages.requests import (
    ReadChangeReadiness,
    RegionBarrier,
    RegionPing,
    RegionShares,
)
from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.features.regions.node.tombstone_collection import in_flight_wait_s
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import GOSSIP_RECORDS_MAX, ClusterView
from dynamo.node.membership.publisher import GossipRecordPublisher

log = logging.getLogger(__name__)

POLL_S: Final = 0.1

DIAL_S_MAX: Final = 5.0
"""How long to wait for a connection to a region, which may have been linked only a moment ago."""

CATCH_UP_S_MAX: Final = 20.0

TRIES_MAX: Final = 5


class ShareChanger:
    """Changes which buckets this region shares, and with which regions."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        publisher: GossipRecordPublisher,
        local: LocalRegion,
        link: RegionLink,
    ) -> None:
        self._ctx = ctx
        self._publisher = publisher
        self._local = local
        self._link = link
        self._view = view
        self._rng = ctx.rng

    async def apply_change(self, request: ShareRequest) -> str:
        """Share or unshare a bucket. Returns a warning if it is irreversible or restrictive.

        Raises:
            BadRequest: the request is invalid, and nothing was changed.
            NotReady: a node of this region, or a linked region of the share, does not answer. Or
                this region is to take over deciding conditional writes such as SET NX, and may
                still lack some that succeeded elsewhere.
        """
        before = self._local.config
        fences = self._view.regions.fences
        if not request.among and request.prefix in fences.prefixes_fenced_by_restore:
            await self._publisher.publish(
                fences.lift_restore_fence_gossip_record(request.prefix),
                peers_max=GOSSIP_RECORDS_MAX,
            )
            return ""
        for prefix, reason in fences.prefixes_fenced_by_restore.items():
            if prefixes_overlap(prefix, request.prefix):
                raise BadRequest(f"{reason}; unshare it by that name first")
        if request.among:
            await self._apply_share(request)
        else:
            await self._local.publish_config(changes.without_share(before, request))
        if warning := changes.share_change_warning(before, self._local.config, request.prefix):
            log.warning("region removed from a replicated bucket", extra={"reason": warning})
        return warning or merging_warning(
            database.bucket
            for database in DATABASES
            if before.share_of(encode_bucket(database)) is None
            and self._local.config.share_of(encode_bucket(database)) is not None
            and has_majorities(self._view.properties.require_properties(*database))
        )

    async def _apply_share(self, request: ShareRequest) -> None:
        for _ in range(TRIES_MAX):
            if await self._try_share(request):
                return
        raise NotReady("the replication settings were changed concurrently; try again")

    async def _try_share(self, request: ShareRequest) -> bool:
        """Try once to enter a shared bucket in the region config.

        Returns False if the region config changed while other nodes were asked, as when another
        shared bucket finished its first copy.
        """
        ctx = self._ctx
        region_config = self._local.config
        share = changes.draft_share(
            region_config, request, self._properties(request), self._rng.randbytes(8)
        )
        changes.check_conditional_takeover(region_config, share, request)
        before = region_config.shares.get(share.origin)
        is_growing = before is None or not set(share.among) <= set(before.among)
        offered = {
            region: await self._offered_share(region, share.prefix)
            for region in region_config.other_regions_of(share)
            if is_growing or region in region_config.linked_regions
        }
        theirs = {region: offer for region, offer in offered.items() if offer is not None}
        is_joining = theirs and before is None
        readiness_reports = await self._local.ask_all(
            ReadChangeReadiness(share.prefix if is_joining else b"")
        )
        asked_s = ctx.clock_s()
        is_undone = bool(
            before and is_growing and await self._undoes_removal(before, share, theirs)
        )
        if self._local.config.entries != region_config.entries:
            return False
        is_empty = not any(report.holds for report in readiness_reports.values())
        era = self._view.generations.next_era()
        changed = changes.with_share(
            self._local.config, share, theirs, is_empty=is_empty, is_undone=is_undone, era=era
        )
        if (
            before
            and before.stage is ShareStage.SERVING
            and before.claims != share.claims == region_config.me
        ):
            await self._catch_up(
                share, [r for r in theirs if theirs[r].stage is ShareStage.SERVING]
            )
        if is_undone and ctx.clock_s() > asked_s + in_flight_wait_s(ctx.cluster.stragglers_s_max):
            # Meanwhile the other region may have changed its settings and collected tombstones.
            return False
        await self._local.publish_config(join_configs(self._local.config, changed))
        return True

    async def _undoes_removal(
        self, before: Share, share: Share, theirs: Mapping[RegionId, Share]
    ) -> bool:
        """Whether the request only undoes the removal of a region from a shared bucket.

        It does if a remaining region still has the requested settings, since no tombstone can have
        been collected then.
        """
        for region, other in theirs.items():
            if region in before.among and other.stage is not ShareStage.JOINING:
                try:
                    pong = await self._link.call(region, RegionPing())
                except DynamoError as error:
                    raise NotReady(f"{self._local.config.name_of(region)}: {error}") from error
                terms = self._local.share_settings_hash(replace(share, claims=other.claims))
                if (share.origin, terms) in zip(pong.origins, pong.terms, strict=False):
                    return True
        return False

    async def _catch_up(self, share: Share, regions: list[RegionId]) -> None:
        """Wait until this region has the conditional writes that succeeded in `regions`.

        Otherwise a second client could win the same SET NX here.
        """
        ctx = self._ctx
        barrier = RegionBarrier(share.origin, 1 + self._rng.getrandbits(62))
        until_s = ctx.clock_s() + CATCH_UP_S_MAX
        for region in regions:
            while not await self._has_synced(region, barrier):
                if ctx.clock_s() > until_s:
                    raise NotReady(
                        f"{self._local.config.name} may be missing claims granted in"
                        f" {self._local.config.name_of(region)}; run `dynamo region wait"
                        f" {self._local.config.name}` there, then repeat this command"
                    )
                await asyncio.sleep(POLL_S)

    async def _has_synced(self, region: RegionId, barrier: RegionBarrier) -> bool:
        try:
            return (await self._link.call(region, barrier)).is_done
        except DynamoError:
            return False

    def _properties(self, request: ShareRequest) -> Properties:
        registry = self._view.properties
        names = request.type_and_bucket
        properties = registry.properties_of(names)
        if properties is None or registry.is_type_closing(names.bucket_type):
            raise UnknownBucketType(names.bucket_type)
        if properties.consistent:
            raise BadRequest(
                "a consistent bucket cannot be shared, because each region would accept writes"
                " independently"
            )
        if names.bucket_type == REDIS_TYPE and not request.claims:
            raise BadRequest(
                "specify which region decides conditional writes such as SET NX: `--claims REGION`"
                " for a single winner (other regions reject these writes), or `--claims each` for"
                " one winner per region"
            )
        for bucket, own in registry.properties_in_use().items():
            is_part = changes.key_prefix_of(bucket).startswith(request.prefix)
            if is_part and changes.conflict_policy_and_datatype(
                own
            ) != changes.conflict_policy_and_datatype(properties):
                name = bucket.bucket.decode(errors="replace")
                raise BadRequest(
                    f"bucket {name!r} handles conflicts differently from its bucket type; reset"
                    " the bucket's properties"
                )
        return properties

    async def _offered_share(self, region: RegionId, prefix: bytes) -> Share | None:
        """How another region shares a key prefix with this one; None if it does not.

        All its shares are fetched, so that the prefix is not revealed to it.
        """
        link = self._link
        until_s = self._ctx.clock_s() + DIAL_S_MAX
        while not link.is_up(region) and self._ctx.clock_s() < until_s:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        try:
            held = await link.call(region, RegionShares())
        except DynamoError as error:
            name = self._local.config.name_of(region)
            why = link.connection_state(region).problem or error
            raise NotReady(f"region {name} cannot be reached: {why}") from error
        shares = (decode_region_record(encoded, Share) for encoded in held.shares)
        return next((share for share in shares if share.prefix == prefix), None)
