"""The pub/sub channels that a region shares, by prefix. Each prefix is gossiped separately.

Messages are not stored, so channels need neither the joining stages nor the agreed settings of
shared buckets.
"""

from typing import Annotated, Final

import msgspec

from dynamo.core.cluster.gossip_records import REGIONS, GossipRecord
from dynamo.core.regions.changes import other_region_id
from dynamo.core.regions.region_config import (
    REGIONS_MAX,
    SHARES_MAX,
    Name,
    RegionConfig,
    RegionId,
    decode_region_record,
)
from dynamo.errors import BadRequest

CHANNELS: Final = REGIONS + b"channels/"

_KNOWN_MAX: Final = 256  # the most prefixes ever shared; unshared ones keep their gossip records


class ChannelSharing(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to share the pub/sub channels whose names start with a prefix.

    Attributes:
        prefix: The literal prefix of the channel names. Patterns are not supported.
        among: The participating regions, including this one. An empty list stops the sharing.
    """

    prefix: Annotated[str, msgspec.Meta(min_length=1, max_length=100)]
    among: Annotated[list[Name], msgspec.Meta(max_length=REGIONS_MAX)] = []


class SharedChannels:
    """The shared channel prefixes, each with the regions that it is shared with."""

    def __init__(self) -> None:
        self._versions: dict[bytes, int] = {}
        self._others: dict[bytes, tuple[RegionId, ...]] = {}

    def apply(self, gossip_record: GossipRecord) -> None:
        """Apply the gossiped list of regions for one prefix. Raises `CodecError` if malformed."""
        prefix = gossip_record.name.removeprefix(CHANNELS)
        self._others[prefix] = decode_region_record(gossip_record.body, tuple[RegionId, ...])
        self._versions[prefix] = int.from_bytes(gossip_record.version)

    def regions_by_prefix(self, region_config: RegionConfig) -> dict[bytes, list[RegionId]]:
        """The prefixes that are shared, each with its other regions, linked or paused."""
        present = {
            region for region, record in region_config.regions.items() if not record.is_removed
        }
        shares = {
            prefix: sorted(present.intersection(regions))
            for prefix, regions in self._others.items()
        }
        return {prefix: others for prefix, others in sorted(shares.items()) if others}

    def prefix_usage(self) -> float:
        """The used fraction of the lifetime limit on prefixes."""
        return len(self._versions) / _KNOWN_MAX

    def prefixes(self, region: str) -> tuple[bytes, ...]:
        """The prefixes of the channels that are shared with a region."""
        return tuple(prefix for prefix, others in self._others.items() if region in others)

    def change_gossip_record(
        self, region_config: RegionConfig, asked: ChannelSharing
    ) -> GossipRecord:
        """The record to gossip that shares or unshares a prefix. Raises `BadRequest` if invalid."""
        prefix = asked.prefix.encode()
        shares = self.regions_by_prefix(region_config)
        if not asked.among and prefix not in shares:
            raise BadRequest(
                "this prefix is not shared: run `dynamo region status` to list the shares"
            )
        if asked.among and (region_config.name not in asked.among or len(set(asked.among)) < 2):
            raise BadRequest(
                f"a share must include this region ({region_config.name or 'unnamed'}) and at least"
                " one other region"
            )
        if b"*" in prefix:
            raise BadRequest("channels are shared by prefix, not by pattern: omit the *")
        if prefix not in shares and len(shares) >= SHARES_MAX:
            raise BadRequest(
                f"the limit of {SHARES_MAX} shared prefixes has been reached: share a shorter"
                " prefix"
            )
        if prefix not in self._versions and len(self._versions) >= _KNOWN_MAX:
            raise BadRequest(
                f"the lifetime limit of {_KNOWN_MAX} distinct shared prefixes has been reached:"
                " reuse an earlier prefix"
            )
        others = sorted(
            {
                other_region_id(region_config, name)
                for name in asked.among
                if name != region_config.name
            }
        )
        version = self._versions.get(prefix, 0) + 1
        return GossipRecord(CHANNELS + prefix, version.to_bytes(8), msgspec.msgpack.encode(others))
