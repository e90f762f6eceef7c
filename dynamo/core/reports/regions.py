"""The report on regions: how far each is behind, and what waits for it."""

from collections.abc import Iterable
from typing import Literal

import msgspec
from msgspec.structs import replace


class SlowKey(msgspec.Struct, frozen=True, kw_only=True):
    """A large key that takes long to replicate to another region.

    Attributes:
        bucket: its bucket type and bucket.
        key: its name; "" for a caller who may not list all keys.
        size_bytes: the size of the key's stored state.
        arrived_bytes: how many of these bytes have reached the other region.
        waited_ms: the time since the key was written, or since anti-entropy found it.
        problem: why it is stuck; "" if it makes progress or waits for its turn.
    """

    bucket: str
    key: str = ""
    size_bytes: int
    arrived_bytes: int = 0
    waited_ms: int
    problem: str = ""


class RegionStatus(msgspec.Struct, frozen=True, kw_only=True):
    """Another region, as this one sees it.

    Attributes:
        name: the name of the region.
        state: whether operators have linked, paused or removed the region.
        problem: why a node cannot reach it; "" if all can.
        lag_ms: the replication lag. Acknowledged writes older than this have arrived there; newer
            ones may be lost if the reporting region is lost. None if unknown, as after a restart
            until anti-entropy has run.
        queued_keys: the number of keys that wait to be sent to the region.
        compared_ms_ago: the time since all nodes last ran anti-entropy with the region; None if one
            has not yet.
        waits_for: why the lag is long or unknown although the region can be reached; else "".
        slow_key: the large key that has waited longest for replication, if the wait is long.
        clock_ahead_ms: the least by which its clock is ahead of this region's; negative if it is
            behind, and None if unknown.
        authority_left_s: the time until its certificate authority, as known here, expires; None
            without TLS.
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
    """A shared bucket or bucket type.

    Attributes:
        bucket_type: the name of the bucket type.
        bucket: empty for all buckets of the type.
        among: the names of its regions.
        claims: the region that decides conditional writes, or "each"; "" if none may.
        stage: clients get 503 until it is "serving".
        problem: how another region's configuration differs; "" if no difference is known.
        keys_received: copies that have come from other regions, since the nodes started.
        dead_keys: deleted and expired keys that are not collected yet.
        deletes: whether a delete in this region wins against concurrent updates of what it deletes.
        other_deletes: the regions whose `deletes` setting differs from this region's.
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
    """Channels that this region shares.

    Attributes:
        prefix: the prefix of the channel names. It is not a pattern.
        among: the names of the regions, with this one.
        refused_by: the regions that do not share these channels back, and so drop their messages.
    """

    prefix: str
    among: list[str]
    refused_by: list[str]


class Regions(msgspec.Struct, frozen=True, kw_only=True):
    """The regions, as one node or all nodes of a region see them.

    Attributes:
        name: the name of this region; "" if the cluster is not a region.
        regions: the other regions.
        shares: what this region shares.
        channels: the channels that it shares; only in the report of all nodes.
        silent: its nodes that have not answered.
        fenced: for each bucket that serves no client, why, and what to do.
        warning: after a change, a warning if the change may be irreversible; otherwise "".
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
            replace(one, slow_key=one.slow_key and replace(one.slow_key, key=""))
            for one in self.regions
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
            for one in reports
            for r in one.regions
            if (r.name, r.state) == (region.name, region.state)
        ]
        ahead_ms = [one.clock_ahead_ms for one in same if one.clock_ahead_ms is not None]
        is_whole = not silent or region.state == "removed"
        regions.append(
            replace(
                region,
                problem=max(one.problem for one in same),
                lag_ms=longest_time([one.lag_ms for one in same]) if is_whole else None,
                queued_keys=sum(one.queued_keys for one in same),
                compared_ms_ago=longest_time([one.compared_ms_ago for one in same]),
                waits_for=max(one.waits_for for one in same),
                slow_key=slowest_key(one.slow_key for one in same),
                clock_ahead_ms=max(ahead_ms, key=abs, default=None),
            )
        )
    shares = []
    for share in own.shares:
        name = share.bucket_type, share.bucket
        alike = [s for one in reports for s in one.shares if (s.bucket_type, s.bucket) == name]
        shares.append(
            replace(
                share,
                problem=max(one.problem for one in alike),
                keys_received=sum(one.keys_received for one in alike),
                dead_keys=sum(one.dead_keys for one in alike),
            )
        )
    fenced = sorted({reason for one in reports for reason in one.fenced})
    return Regions(name=own.name, regions=regions, shares=shares, silent=silent, fenced=fenced)


def slowest_key(keys: Iterable[SlowKey | None]) -> SlowKey | None:
    """The key most worth reporting: a stuck one, or else one in transit."""
    found = filter(None, keys)
    return max(
        found, key=lambda it: (bool(it.problem), it.arrived_bytes, it.waited_ms), default=None
    )


def longest_time(times_ms: list[int | None]) -> int | None:
    """The longest of some times; None if one is unknown."""
    return None if None in times_ms else max(filter(None, times_ms), default=0)
