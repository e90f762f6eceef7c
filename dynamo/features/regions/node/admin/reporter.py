"""This node's own view of the regions and shares: its status report and its metrics."""

import math
from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from dynamo.core.regions.region_config import RegionId, Share
from dynamo.core.regions.share_audit import audit_share
from dynamo.core.reports.regions import (
    Regions,
    RegionStatus,
    ShareStatus,
    longest_time,
    slowest_key,
)
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.features.regions.node.pinger import RemoteRegionStatus
from dynamo.features.regions.node.sending.large_keys import SLOW_S
from dynamo.features.regions.node.sending.replication_streams import ReplicationStreams
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Part


class RegionReporter(Part):
    """Reports on the regions."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        local: LocalRegion,
        link: RegionLink,
        channels: ReplicationStreams,
        heard: Mapping[RegionId, RemoteRegionStatus],
        dead_keys: Callable[[Share], int],
    ) -> None:
        self._ctx = ctx
        self._time = time
        self._local = local
        self._link = link
        self._view = view
        self._channels = channels
        self._remote_statuses = heard
        self._wire = link.wire
        self._dead_keys = dead_keys
        self._started_s = ctx.clock_s()

    def report(self, *, names_keys: bool = False) -> Regions:
        """The status of the regions.

        Key names may be secret, so they are left out unless `names_keys` is set.
        """
        region_config = self._local.config
        regions = sorted(
            map(self._status_of, region_config.regions),
            key=lambda status: (status.name, status.state),
        )
        shares = list(map(self._share_status, region_config.shares.values()))
        fenced = list(self._view.regions.fenced.values())
        report = Regions(name=region_config.name, regions=regions, shares=shares, fenced=fenced)
        return report if names_keys else report.without_key_names()

    def _status_of(self, region: RegionId) -> RegionStatus:
        ctx = self._ctx
        channels = self._channels.streams_to_region(region)
        known = self._local.config.regions[region]
        lag_s = self._channels.lag_s(region)
        compared = [channel.anti_entropy.compared_s for channel in channels]
        ago_ms = [None if at_s is None else ctx.ms_since(at_s) for at_s in compared]
        until_s = None if known.is_removed else self._wire.valid_until_s(known.card)
        status = RegionStatus(
            name=known.card.name,
            state=known.state,
            problem=self._link.connection_state(region).problem if known.state == "linked" else "",
            lag_ms=None if lag_s == math.inf else math.ceil(1000 * lag_s),
            queued_keys=sum(len(channel.outbox) for channel in channels),
            compared_ms_ago=longest_time(ago_ms) if ago_ms else None,
            authority_left_s=until_s and until_s - self._time.now_ms() // 1000,
        )
        if not self._link.is_up(region):
            return status
        obstacles = (
            stream.barriers.obstacle for stream in channels if stream.outbox.lag_s > SLOW_S
        )
        return replace(
            status,
            waits_for=max(obstacles, default=""),
            slow_key=slowest_key(channel.outbox.large_keys.slowest_key() for channel in channels),
            clock_ahead_ms=self._remote_statuses[region].clock_ahead_ms,
        )

    def _problem_with(self, share: Share, region: RegionId) -> str:
        if not self._link.is_up(region):
            return ""
        terms = self._remote_statuses[region].terms.get(share.origin)
        name = self._local.config.name_of(region)
        if terms is None:
            return f"{name} does not share it; run `dynamo region share` there, or `unshare` here"
        if terms == self._local.share_settings_hash(share):
            return ""
        theirs = self._remote_statuses[region].shares.get(share.origin, share)
        if (share.claims, theirs.claims) == (self._local.config.me, region):
            return (
                f"both {self._local.config.name} and {name} decide its claims, so a lock can have"
                " two holders; in one of the two regions, share it again with --claims set to the"
                " other"
            )
        return (
            f"its regions, pauses or claims are configured differently in {name}; run the same"
            " commands there"
        )

    def _own_problem(self, share: Share) -> str:
        """Why this region's bucket properties no longer fit the share; "" if they do."""
        registry = self._view.properties
        region = self._local.config.name
        if registry.properties_of(share.bucket) is None:
            return (
                f"its bucket type is not active in {region}; restore the type in [cluster]"
                " bucket_types"
            )
        found = next(audit_share(registry, share), None)
        return "" if found is None else f"in {region}, {found}"

    def _share_status(self, share: Share) -> ShareStatus:
        region_config = self._local.config
        others = self._local.config.other_regions_of(share)
        bucket_type, bucket = share.type_and_bucket
        return ShareStatus(
            bucket_type=bucket_type,
            bucket=bucket,
            among=sorted(map(region_config.name_of, (region_config.me, *others))),
            claims=region_config.name_of(share.claims),
            stage=("joining", "filling", "serving")[share.stage - 1],
            problem=self._own_problem(share)
            or max((self._problem_with(share, region) for region in others), default=""),
            keys_received=self._local.counts.received[share.origin],
            dead_keys=self._dead_keys(share),
            deletes="win" if share.deletes_win else "lose",
            other_deletes=sorted(
                region_config.name_of(region)
                for region, heard in self._remote_statuses.items()
                if region in others
                and heard.shares.get(share.origin, share).deletes_win != share.deletes_win
            ),
        )

    def metrics(self) -> Sequence[Metric]:
        ctx = self._ctx
        counts = self._local.counts
        report = self.report

        def lag_s() -> float:
            worst_s = max(map(self._channels.lag_s, self._local.config.linked_regions), default=0.0)
            return round(min(worst_s, ctx.clock_s() - self._started_s), 3)

        def clock_difference_s() -> float:
            return (
                max((abs(region.clock_ahead_ms or 0) for region in report().regions), default=0)
                / 1000
            )

        return [
            Gauge(
                "region_lag_seconds",
                "age of the oldest write that may not have reached a linked region",
                lag_s,
            ),
            Gauge(
                "regions_unreachable",
                "linked regions that this node cannot reach",
                lambda: sum(
                    not self._link.is_up(region) for region in self._local.config.linked_regions
                ),
            ),
            Gauge(
                "region_clock_difference_seconds",
                "lower bound on the largest clock difference between this region and a linked"
                " region",
                clock_difference_s,
            ),
            Gauge(
                "region_queued_keys",
                "keys queued for replication to other regions",
                lambda: sum(len(channel.outbox) for channel in self._channels),
            ),
            Gauge(
                "region_shares_unsettled",
                "replicated buckets that do not serve clients yet, or on which the regions"
                " disagree",
                lambda: sum(bool(s.problem) or s.stage != "serving" for s in report().shares),
            ),
            Gauge(
                "region_shares_fenced",
                "replicated buckets that are unavailable because this region was restored or is"
                " rejected by another region",
                lambda: len(self._view.regions.fenced),
            ),
            Gauge(
                "region_dead_keys",
                "tombstones and expired keys in replicated buckets that this node has yet to"
                " collect",
                lambda: sum(share.dead_keys for share in report().shares),
            ),
            CounterMetric(
                "region_keys_sent", "keys sent to other regions", lambda: counts.keys_sent
            ),
            CounterMetric(
                "region_keys_received",
                "keys received from other regions",
                lambda: counts.received.total(),
            ),
            CounterMetric(
                "region_pages_failed",
                "key batches that another region did not acknowledge",
                lambda: counts.pages_failed,
            ),
            CounterMetric(
                "region_bytes_out", "bytes sent to other regions", lambda: self._link.bytes_out
            ),
        ]
