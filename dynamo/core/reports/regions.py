"""The report on regions: how far each is behind, and what waits for it."""

from collections.abc import Iterable
from typing import Literal

import msgspec
from msgspec.structs import replace


class SlowKey(msgspec.Struct, frozen=True, kw_only=True):
    """A large key that is taking a long time to replicate to another region.

    Attributes:
        bucket: The key's bucket type and bucket.
        key: The key's name, or "" if the caller is not permitted to list all keys.
        size_bytes: The size of the key's stored state.
        arrived_bytes: The number of bytes that have reached the other region.
        waited_ms: The time since the key was written, or since anti-entropy found it.
        problem: Why the transfer is stalled, or "" if it is progressing or queued.
    """

    bucket: str
    key: str = ""
    size_bytes: int
    arrived_bytes: int = 0
    waited_ms: int
    problem: str = ""


class RegionStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a remote region, as seen from this region.

    Attributes:
        name: The region's name.
        state: Whether the region is linked, paused or removed.
        problem: Why a node cannot reach the region, or "" if all nodes can.
        lag_ms: The replication lag, or null if it is unknown, for example between a restart and the
            next anti-entropy run. Acknowledged writes older than this have reached the remote
            region. Newer writes may be lost if this region is lost.
        queued_keys: The number of keys waiting to be sent to the region.
        compared_ms_ago: The time since all nodes last ran anti-entropy with the region, or null if
            any node has not done so yet.
        waits_for: Why the lag is high or unknown even though the region is reachable, or "".
        slow_key: The large key that has waited longest for replication, if the delay is
            significant.
        clock_ahead_ms: A lower bound on how far the region's clock is ahead of this region's, or
            null if unknown. It is negative if the clock is behind.
        authority_left_s: The time until this region's copy of the remote CA certificate expires, or
            null without TLS.
    """

    name: str
    state: Literal["linked", "paused", "removed"]
    problem: str = ""
    lag_ms: int | None = 0
    queued_keys: int = 0
    compared_ms_ago: int | None = None
    waits_for: str = ""
    slow_key: SlowKey | None = None
    clock_ahead_ms: int | None = None
    authority_left_s: int | None = None


class ShareStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a bucket or bucket type that is replicated between regions.

    Attributes:
        bucket_type: The bucket type's name.
        bucket: The bucket's name, or empty for all buckets of the type.
        among: The participating regions.
        claims: The region that coordinates conditional writes. "each" lets every region coordinate
            them independently, and "" disallows them in all regions.
        stage: The setup stage. Clients receive status 503 until it is "serving".
        problem: How another region's configuration differs, or "" if no difference is known.
        keys_received: The number of key copies received from other regions since the nodes started.
        dead_keys: The number of deleted and expired keys that have not been garbage-collected yet.
        deletes: Whether a delete in this region wins against concurrent updates to the deleted
            data.
        other_deletes: The regions whose `deletes` setting differs from this region's.
    """

    bucket_type: str
    bucket: str
    among: list[str]
    claims: str
    stage: Literal["joining", "filling", "serving"]
    problem: str = ""
    keys_received: int = 0
    dead_keys: int = 0
    deletes: Literal["lose", "win"] = "lose"
    other_deletes: list[str] = []

    @property
    def name(self) -> str:
        """The shared bucket as "type/bucket", or "type" if a whole type is shared."""
        return "/".join(filter(None, (self.bucket_type, self.bucket)))


class ChannelShareStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of pub/sub channels that this region shares with other regions.

    Attributes:
        prefix: The literal prefix of the channel names. Patterns are not supported.
        among: The participating regions, including this one.
        refused_by: The regions that do not share these channels in return, and therefore drop their
            messages.
    """

    prefix: str
    among: list[str]
    refused_by: list[str]


class Regions(msgspec.Struct, frozen=True, kw_only=True):
    """The status of cross-region replication, as seen by one node or by all nodes in a region.

    Attributes:
        name: This region's name, or "" if the cluster is not a region.
        regions: The other regions.
        shares: The buckets and bucket types that this region replicates.
        channels: The channels that this region shares. Reports from a single node omit them.
        silent: The nodes in this region that did not respond.
        fenced: The cause and the remedy for each bucket that is rejecting all client requests.
        warning: A warning about the change just made, such as that it is irreversible, or "".
    """

    name: str = ""
    regions: list[RegionStatus] = []
    shares: list[ShareStatus] = []
    channels: list[ChannelShareStatus] = []
    silent: list[str] = []
    fenced: list[str] = []
    warning: str = ""

    def waiting_dead_key_count(self, region: str) -> int:
        """The number of deleted or expired keys whose collection needs `region`."""
        return sum(share.dead_keys for share in self.shares if region in share.among)

    def without_key_names(self) -> "Regions":
        """The report for somebody who may not see the names of keys."""
        regions = [
            replace(region, slow_key=region.slow_key and replace(region.slow_key, key=""))
            for region in self.regions
        ]
        return replace(self, regions=regions)


def combine_region_reports(own: Regions, others: list[Regions], silent: list[str]) -> Regions:
    """Merge the nodes' reports, keeping the worst status of each region and shared bucket.

    If any node did not answer, the lag is unknown.
    """
    reports = [own, *others]
    regions = []
    for region in own.regions:
        same = [
            r
            for report in reports
            for r in report.regions
            if (r.name, r.state) == (region.name, region.state)
        ]
        ahead_ms = [status.clock_ahead_ms for status in same if status.clock_ahead_ms is not None]
        is_whole = not silent or region.state == "removed"
        regions.append(
            replace(
                region,
                problem=max(status.problem for status in same),
                lag_ms=longest_time([status.lag_ms for status in same]) if is_whole else None,
                queued_keys=sum(status.queued_keys for status in same),
                compared_ms_ago=longest_time([status.compared_ms_ago for status in same]),
                waits_for=max(status.waits_for for status in same),
                slow_key=slowest_key(status.slow_key for status in same),
                clock_ahead_ms=max(ahead_ms, key=abs, default=None),
            )
        )
    shares = []
    for share in own.shares:
        name = share.bucket_type, share.bucket
        alike = [
            s for report in reports for s in report.shares if (s.bucket_type, s.bucket) == name
        ]
        shares.append(
            replace(
                share,
                problem=max(status.problem for status in alike),
                keys_received=sum(status.keys_received for status in alike),
                dead_keys=sum(status.dead_keys for status in alike),
            )
        )
    fenced = sorted({reason for report in reports for reason in report.fenced})
    return Regions(name=own.name, regions=regions, shares=shares, silent=silent, fenced=fenced)


def slowest_key(keys: Iterable[SlowKey | None]) -> SlowKey | None:
    """The key most worth reporting: a stuck one, or else one in transit."""
    found = filter(None, keys)
    return max(
        found, key=lambda key: (bool(key.problem), key.arrived_bytes, key.waited_ms), default=None
    )


def longest_time(times_ms: list[int | None]) -> int | None:
    """The longest of some times; None if one is unknown."""
    return None if None in times_ms else max(filter(None, times_ms), default=0)
