"""Fences: a cluster that is cut off from other regions for good does not serve shared buckets.

restored   This cluster is a backup or clone, so not a region (`node/membership/clone_check.py`).
           Each bucket that its original shared is fenced, until an operator unshares it.
refused    Another region has removed this one, or has found that it runs on outdated disks.
           A bucket shared with that region is fenced while no other region that shares it
           answers, until the refusing region is removed here.

Writes to such a bucket would never reach the other regions, and reads may show what those regions
have deleted. A dump still works.
"""

from collections.abc import Set
from typing import Final

import msgspec

from dynamo.core.cluster.gossip_records import REGIONS, GossipRecord
from dynamo.core.regions.region_config import RegionConfig, RegionId, decode_region_record

FENCE: Final = REGIONS + b"fence/"
_RESTORED: Final = FENCE + b"restored/"
_REFUSED: Final = FENCE + b"refused/"
_FENCED_MESSAGE: Final = (
    "rejects reads and writes in this region, because writes would never be replicated"
)


class Fence(msgspec.Struct, frozen=True):
    """A block on a bucket that is no longer replicated with the other regions.

    Attributes:
        version: rises with every change.
        reason: why clients are refused; "" once the fence is lifted.
    """

    version: int = 0
    reason: str = ""


class FenceRegistry:
    """The fences that a node knows: which shared buckets refuse clients, and why."""

    def __init__(self) -> None:
        self._fences: dict[bytes, Fence] = {}

    def apply(self, record: GossipRecord) -> None:
        """Apply a gossip record whose name begins with `FENCE`.

        Raises:
            CodecError: it is malformed.
        """
        self._fences[record.name] = decode_region_record(record.body, Fence)

    @property
    def prefixes_fenced_by_restore(self) -> dict[bytes, str]:
        """The key prefixes fenced because this cluster is a backup or clone, with the reasons."""
        return {
            name.removeprefix(_RESTORED): fence.reason
            for name, fence in sorted(self._fences.items())
            if fence.reason and name.startswith(_RESTORED)
        }

    def refusal_reason_of_region(self, region: RegionId) -> str:
        """Why the other `region` permanently refuses to link with this one; "" if it does not."""
        return self._fences.get(_REFUSED + region.encode(), Fence()).reason

    def reasons_by_prefix(
        self, region_config: RegionConfig, answering: Set[RegionId]
    ) -> dict[bytes, str]:
        """All fenced key prefixes, each with the error message for its clients."""
        found = self.prefixes_fenced_by_restore
        for share in region_config.shares.values():
            others = region_config.other_regions_of(share)
            refusing = next(filter(self.refusal_reason_of_region, others), None)
            if refusing and answering.isdisjoint(others):
                name = region_config.name_of(refusing)
                found[share.prefix] = (
                    f"{share} {_FENCED_MESSAGE}: {self.refusal_reason_of_region(refusing)}."
                    f" Redirect its clients to {name}, or continue independently with `dynamo"
                    f" region remove {name}` in {region_config.name}"
                )
        return found

    def fence_gossip_records_after_restore(self, original: RegionConfig) -> list[GossipRecord]:
        """The records that make a backup or clone refuse the clients of formerly shared buckets.

        `original` is the region config of the cluster that it was copied from.
        """
        gossip_records = []
        for share in original.shares.values():
            if others := ", ".join(map(original.name_of, original.other_regions_of(share))):
                reason = (
                    f"{share} {_FENCED_MESSAGE}: this cluster is a backup or clone of"
                    f" {original.name}, which shared it with {others}. Redirect its clients there,"
                    " or continue independently with `dynamo region unshare` here"
                )
                gossip_records.append(self._change_gossip_record(_RESTORED + share.prefix, reason))
        return gossip_records

    def lift_restore_fence_gossip_record(self, prefix: bytes) -> GossipRecord:
        """The record to gossip so that a backup or clone serves the keys with `prefix` again."""
        return self._change_gossip_record(_RESTORED + prefix, "")

    def refusal_gossip_record(self, region: RegionId, reason: str) -> GossipRecord:
        """The gossip record to gossip when the other `region` permanently refuses this one.

        An empty `reason` takes that back, so the buckets shared with it are served again.
        """
        return self._change_gossip_record(_REFUSED + region.encode(), reason)

    def _change_gossip_record(self, name: bytes, reason: str) -> GossipRecord:
        fence = Fence(self._fences.get(name, Fence()).version + 1, reason)
        return GossipRecord(name, fence.version.to_bytes(8), msgspec.msgpack.encode(fence))


def without_bucket_name(message: str) -> str:
    """A fence's error message for a reader who may not see the name with which it begins."""
    _, found, cause = message.rpartition(_FENCED_MESSAGE)
    return f"A shared bucket {_FENCED_MESSAGE}{cause if found else ''}"
