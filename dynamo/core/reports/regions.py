"""The report on regions: how far each is behind, and what waits for it."""

from typing import Literal

import msgspec


class RegionStatus(msgspec.Struct, frozen=True, kw_only=True):
    """Another region, as this one sees it.

    Attributes:
        name: of the region.
        state: what the operators have said of it.
        problem: why a node cannot reach it; "" if all can.
        lag_ms: it has all that was acknowledged here before so long ago. The rest would be lost
            with this region. None if that is not known, as after a restart until a comparison.
        queued_keys: wait to be sent to it.
        compared_ms_ago: when all nodes had last compared with it; None if one has not yet.
    """

    name: str
    state: Literal["linked", "paused", "removed"]
    problem: str = ""
    lag_ms: int | None = 0
    queued_keys: int = 0
    compared_ms_ago: int | None = None


class ShareStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A shared bucket or bucket type.

    Attributes:
        bucket_type: its name.
        bucket: empty for all buckets of the type.
        among: the names of its regions.
        claims: the region that decides claims, or "each"; "" if none may.
        stage: clients get 503 until it is "serving".
        problem: how another region's book differs; "" if none is known to.
        keys_received: copies that have come from other regions, since the nodes started.
        dead_keys: deleted and expired keys that are not collected yet.
        deletes: whether a delete in this region wins against concurrent updates of what it deletes.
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

    @property
    def name(self) -> str:
        """Its bucket type, and its bucket if it has one."""
        return "/".join(filter(None, (self.bucket_type, self.bucket)))


class Regions(msgspec.Struct, frozen=True, kw_only=True):
    """The regions, as one node or all nodes of a region see them.

    Attributes:
        name: of this region; "" if the cluster is none.
        regions: the others.
        shares: what this region shares.
        silent: its nodes that have not answered.
    """

    name: str = ""
    regions: list[RegionStatus] = []
    shares: list[ShareStatus] = []
    silent: list[str] = []

    def dead_keys(self, region: str) -> int:
        """The dead keys that cannot be collected without a region."""
        return sum(share.dead_keys for share in self.shares if region in share.among)


def of_all(own: Regions, others: list[Regions], silent: list[str]) -> Regions:
    """The worst that any node says of each region and share. A silent node's lag is unknown."""
    reports = [own, *others]
    regions = []
    for region in own.regions:
        same = [
            r
            for one in reports
            for r in one.regions
            if (r.name, r.state) == (region.name, region.state)
        ]
        is_whole = not silent or region.state == "removed"
        regions.append(
            msgspec.structs.replace(
                region,
                problem=max(one.problem for one in same),
                lag_ms=worst([one.lag_ms for one in same]) if is_whole else None,
                queued_keys=sum(one.queued_keys for one in same),
                compared_ms_ago=worst([one.compared_ms_ago for one in same]),
            )
        )
    shares = []
    for share in own.shares:
        name = share.bucket_type, share.bucket
        alike = [s for one in reports for s in one.shares if (s.bucket_type, s.bucket) == name]
        shares.append(
            msgspec.structs.replace(
                share,
                problem=max(one.problem for one in alike),
                keys_received=sum(one.keys_received for one in alike),
                dead_keys=sum(one.dead_keys for one in alike),
            )
        )
    return Regions(name=own.name, regions=regions, shares=shares, silent=silent)


def worst(times_ms: list[int | None]) -> int | None:
    """The longest of some times; None if one is unknown."""
    return None if None in times_ms else max(filter(None, times_ms), default=0)
