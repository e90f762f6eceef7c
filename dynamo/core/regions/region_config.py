"""The config of a region: the other regions, and the buckets that it shares with them.

Each region has a config of its own, which only its own operators change. So no region can make
another one share a bucket. Two region configs agree on a share if both give it the same
`share_settings_hash`.

The region config is one gossip record. Its entries only ever advance, also in a merge, so a region
config that was changed never equals an earlier one.
"""

import enum
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from hashlib import blake2b
from typing import Annotated, Final, Literal, NewType, TypeVar

import msgspec
from msgspec.structs import replace

from dynamo.core.buckets.property_settings import LEVEL_14_SLOTS_PREFIX
from dynamo.core.cluster.gossip_records import REGIONS, GossipRecord
from dynamo.core.ids import Bucket
from dynamo.core.quorums.quorum import Conflicts
from dynamo.errors import CodecError

REGION_CONFIG_BYTES_MAX: Final = 200_000

NAME: Final = REGIONS + b"book"

REGIONS_MAX: Final = 8
ADDRESSES_MAX: Final = 8
AUTHORITY_CHARS_MAX: Final = 16_384
SHARES_MAX: Final = 32
"""The most shared buckets and types. Each has its own hash trees, which take 2 MiB on a node."""

EACH: Final = "each"
"""A value of `Share.claims`: every region decides conditional writes for itself."""

RegionId = NewType("RegionId", str)
"""A random id, drawn when a cluster becomes a region. Names can be reused, but ids cannot."""

Name = Annotated[str, msgspec.Meta(pattern=r"\A[a-z0-9][a-z0-9._-]{0,63}\Z")]
_Identity = Annotated[RegionId, msgspec.Meta(pattern=r"\A[0-9a-f]{16}\Z")]
_Address = Annotated[str, msgspec.Meta(pattern=r"\A[!-~]{1,255}:[0-9]{1,5}\Z")]

State = Literal["linked", "paused", "removed"]
"""The state of the link to another region."""
Deletes = Literal["lose", "win"]
"""Whether a delete loses or wins against a concurrent update in another region."""

_K = TypeVar("_K")
_V = TypeVar("_V")


class Card(msgspec.Struct, frozen=True, kw_only=True):
    """The details that another region needs to link with this one. A card contains no secrets.

    Attributes:
        name: The region's name.
        identity: The region's random ID, which is never reused.
        cluster: The cluster name, as it appears in the nodes' certificates.
        partitions: The number of ring partitions in the region's cluster.
        addresses: The `host:port` addresses of some of the region's nodes. Any one of them is
            sufficient to reach the region.
        authority: The CA certificates that issued the nodes' certificates, in PEM format, or ""
            without TLS.
    """

    name: Name
    identity: _Identity
    cluster: Name
    partitions: int
    addresses: Annotated[tuple[_Address, ...], msgspec.Meta(max_length=ADDRESSES_MAX)]
    authority: Annotated[str, msgspec.Meta(max_length=AUTHORITY_CHARS_MAX)] = ""


class Region(msgspec.Struct, frozen=True):
    """Another region.

    Attributes:
        card: its latest connection details.
        version: rises each time the card is replaced.
        turns: how often the region was paused or resumed; odd while it is paused.
        is_removed: whether the region was permanently removed.
        gone: the nodes that it has removed. They may still run, with old data.
    """

    card: Card
    version: int = 1
    turns: int = 0
    is_removed: bool = False
    gone: tuple[str, ...] = ()

    @property
    def state(self) -> State:
        """Whether the region is linked, paused or removed. Only a linked one gets messages."""
        return "removed" if self.is_removed else "paused" if self.turns % 2 else "linked"


class ShareStage(enum.IntEnum):
    """A region's progress in joining a shared bucket. The numbers are stored, and only rise."""

    JOINING = 1
    """The region accepts no data until every node of every sharing region knows the share."""

    FILLING = 2
    """The region accepts replicated data, but serves no clients yet."""

    SERVING = 3
    ENDED = 4


def _always_encoded(default: _V) -> _V:
    """A field default that is encoded despite `omit_defaults`.

    Stored shares contain these fields, and nodes compare the bytes.
    """
    return msgspec.field(default_factory=lambda: default)


class Share(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A bucket or bucket type that is replicated between regions.

    Nodes compare the encoded bytes, also with stored ones, so a new field must be omitted while it
    has its default.

    Attributes:
        prefix: the prefix of its encoded keys.
        origin: a random id from the region that shared it first. Data of two origins is never
            merged, since one side may hold values that the other has deleted and collected.
        among: the regions that share it, including this one, sorted.
        conflicts: the conflict policy of its buckets.
        datatype: the data type of its buckets; "" if none.
        claims: the region that decides conditional writes, or `EACH`; "" if none may.
        stage: this region's progress in joining the share.
        since: the `version` with which this region began to share it.
        version: counts the changes of this entry.
        deletes_win: whether a delete in this region also cancels the concurrent updates of what it
            deletes. Regions need not agree on it.
        era: changes when this region joins it, so that the region's earlier flushes of the bucket
            do not count (`core/objects/generations.py`).
        group_separator: that of its bucket type; b"" if none. Keys cross regions with their tags,
            so a region with another separator would store them where its reads do not look.
    """

    prefix: Annotated[bytes, msgspec.Meta(min_length=2)]
    origin: bytes
    among: tuple[RegionId, ...]
    conflicts: Conflicts
    datatype: str = _always_encoded("")
    claims: str = _always_encoded("")
    stage: ShareStage = _always_encoded(ShareStage.SERVING)
    since: int = _always_encoded(1)
    version: int = _always_encoded(1)
    deletes_win: bool = False
    era: Annotated[int, msgspec.Meta(ge=0, lt=2**31)] = 0
    group_separator: bytes = b""

    @property
    def bucket(self) -> Bucket:
        """The shared bucket; its name is empty if the whole type is shared."""
        type_end = 1 + self.prefix[0]
        return Bucket(self.prefix[1:type_end], self.prefix[type_end + 2 :])

    @property
    def type_and_bucket(self) -> tuple[str, str]:
        """The names of `bucket` as text."""
        bucket_type, bucket = self.bucket
        return bucket_type.decode(errors="replace"), bucket.decode(errors="replace")

    def __str__(self) -> str:
        return "/".join(filter(None, self.type_and_bucket))


class RegionConfig(msgspec.Struct, frozen=True, dict=True):
    """This region's configuration: its linked regions and shared buckets.

    Attributes:
        me: the identity of this region; "" while the cluster is not a region.
        name: the name of this region.
        regions: the other regions, including removed ones.
        entries: the shares by their prefixes in hex, also those that have ended.
    """

    me: RegionId = RegionId("")
    name: str = ""
    regions: dict[RegionId, Region] = {}
    entries: dict[str, Share] = {}

    @cached_property
    def shares(self) -> Mapping[bytes, Share]:
        """The currently shared buckets by their `origin` id, in the order of their prefixes."""
        ordered = (share for _, share in sorted(self.entries.items()))
        return {share.origin: share for share in ordered if share.stage is not ShareStage.ENDED}

    @cached_property
    def prefixes(self) -> tuple[bytes, ...]:
        """The key prefixes of all shared buckets and bucket types."""
        return tuple(share.prefix for share in self.shares.values())

    @cached_property
    def not_yet_served_prefixes(self) -> tuple[bytes, ...]:
        """The key prefixes of the shared buckets that this region does not serve to clients yet."""
        return tuple(
            share.prefix for share in self.shares.values() if share.stage is not ShareStage.SERVING
        )

    @cached_property
    def linked_regions(self) -> Mapping[RegionId, Region]:
        """The regions that are neither paused nor removed."""
        return {
            key: region for key, region in sorted(self.regions.items()) if region.state == "linked"
        }

    @cached_property
    def dialled_regions(self) -> frozenset[RegionId]:
        """The regions that are not removed.

        The handshake with a paused region fails, but shows whether it has rejected this one.
        """
        return frozenset(key for key, region in self.regions.items() if region.state != "removed")

    def share_of(self, key: bytes) -> Share | None:
        """The `Share` that covers an encoded key or bucket; None if it is not shared."""
        if key.startswith(self.prefixes) and not key.startswith(LEVEL_14_SLOTS_PREFIX):
            for share in self.shares.values():
                if key.startswith(share.prefix):
                    return share
        return None

    def other_regions_of(self, share: Share) -> list[RegionId]:
        """The other regions that replicate a shared bucket, whether linked or paused."""
        return [r for r in share.among if r in self.regions and not self.regions[r].is_removed]

    def share_with_region(self, origin: bytes, region: RegionId) -> Share | None:
        """The shared bucket with this `origin` id; None unless `region` shares it and is linked."""
        share = self.shares.get(origin)
        return share if share and region in share.among and region in self.linked_regions else None

    def may_replicate_keys(self, origin: bytes, region: RegionId, keys: Iterable[bytes]) -> bool:
        """Whether these encoded keys may go to a region, or come from it.

        Sender and receiver both ask this, for every message that names a key or has a digest.
        """
        share = self.share_with_region(origin, region)
        if share is None or share.stage is ShareStage.JOINING:
            return False
        return all(key.startswith(share.prefix) for key in keys)

    def region_named(self, name: str) -> RegionId | None:
        """The region of this name that is not removed; it may be this one."""
        if name == self.name:
            return self.me
        present = (key for key, region in sorted(self.regions.items()) if not region.is_removed)
        return next((key for key in present if self.regions[key].card.name == name), None)

    def name_of(self, region: str) -> str:
        """The name of a region. Anything else, such as `EACH`, is returned as it is."""
        known = self.regions.get(RegionId(region))
        return known.card.name if known else self.name if region == self.me else region

    def share_settings_hash(self, share: Share, own_gone: tuple[str, ...]) -> bytes:
        """A hash of the settings on which all regions that share a bucket must agree.

        `own_gone` are the nodes that this region has removed, in order.
        """
        gone: dict[RegionId, tuple[str, ...] | None] = {self.me: own_gone}
        for region in self.other_regions_of(share):
            gone[region] = self.regions[region].gone if region in self.linked_regions else None
        # Regions may have recorded the default policy under either name (`with_current_policy`).
        conflicts = Conflicts.LATEST if share.conflicts is Conflicts.CAUSAL else share.conflicts
        agreed = share.prefix, share.origin, conflicts, share.datatype, share.claims, gone
        return blake2b(_encode(agreed) + share.group_separator, digest_size=8).digest()

    def with_region(self, region: Region) -> "RegionConfig":
        """The region config with a new or changed region."""
        return replace(self, regions={**self.regions, region.card.identity: region})

    def with_share(self, share: Share) -> "RegionConfig":
        """The region config with a new or changed share."""
        return replace(self, entries={**self.entries, share.prefix.hex(): share})

    def to_gossip_record(self) -> GossipRecord:
        """The region config for gossip."""
        return GossipRecord(NAME, b"", _encode(self))


_encode = msgspec.msgpack.Encoder(order="deterministic").encode


def prefixes_overlap(first: bytes, second: bytes) -> bool:
    """Whether a key can begin with both of these prefixes."""
    return first.startswith(second) or second.startswith(first)


def decode_region_record(data: bytes, kind: type[_V]) -> _V:
    """Decode a MessagePack record about regions as the type `kind`.

    Raises:
        CodecError: it is malformed.
    """
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise CodecError(f"invalid region record: {error!s:.100}") from error


def join_configs(first: RegionConfig, second: RegionConfig) -> RegionConfig:
    """The region config that has the changes of both."""
    me, name = max((first.me, first.name), (second.me, second.name))
    regions = merge_mappings(first.regions, second.regions, _join_regions)
    return RegionConfig(
        me, name, regions, merge_mappings(first.entries, second.entries, _join_shares)
    )


def merge_mappings(
    first: Mapping[_K, _V], second: Mapping[_K, _V], join: Callable[[_V, _V], _V]
) -> dict[_K, _V]:
    """Merge two mappings, combining the values of a common key with `join`."""
    return {
        **first,
        **{
            key: join(first[key], value) if key in first else value for key, value in second.items()
        },
    }


def _join_regions(first: Region, second: Region) -> Region:
    newer = max(first, second, key=lambda region: (region.version, _encode(region.card)))
    return replace(
        newer,
        turns=max(first.turns, second.turns),
        is_removed=first.is_removed or second.is_removed,
        gone=tuple(sorted({*first.gone, *second.gone})),
    )


def _join_shares(first: Share, second: Share) -> Share:
    def beginning(share: Share) -> tuple[int, bytes]:
        return share.since, share.origin

    if beginning(first) != beginning(second):
        return max(first, second, key=beginning)
    stage = max(first.stage, second.stage)
    both = replace(first, stage=stage), replace(second, stage=stage)
    return max(both, key=lambda share: (share.version, _encode(share)))
