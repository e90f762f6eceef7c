"""An operator's changes to the region config. Each returns the new config, or is refused."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Final, Literal

import msgspec
from msgspec.structs import replace

from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import Bucket, encode_bucket, type_prefix
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.regions.region_config import (
    ADDRESSES_MAX,
    EACH,
    REGIONS_MAX,
    SHARES_MAX,
    Card,
    Deletes,
    Name,
    Region,
    RegionConfig,
    RegionId,
    Share,
    ShareStage,
    State,
    prefixes_overlap,
)
from dynamo.errors import BadRequest

_POLICIES: Final = {
    Conflicts.SIBLINGS: "allow_mult",
    Conflicts.LATEST: "allow_mult=false",
    Conflicts.CAUSAL: "the default policy",
    Conflicts.LAST_WRITE_WINS: "last_write_wins",
}


class CardRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request for this region's card (connection details). It also names an unnamed region.

    Attributes:
        name: The region's name.
        addresses: The addresses to list on the card, if other regions cannot connect to the nodes'
            advertised addresses.
    """

    name: Name
    addresses: Annotated[list[str], msgspec.Meta(max_length=ADDRESSES_MAX)] = []


class RegionStateChange(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to pause, resume or remove the link to another region."""

    region: Name
    state: Literal["linked", "paused", "removed"]


class WaitRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to wait until another region has all writes acknowledged in this region."""

    region: Name
    timeout_s: Annotated[float, msgspec.Meta(gt=0, le=3600)] = 60.0


class ShareRequest(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True
):
    """A request to replicate a bucket type or a single bucket between regions.

    Attributes:
        bucket_type: The bucket type's name, or "default" for untyped buckets.
        bucket: The bucket's name, or empty for all buckets of the type.
        among: The participating regions, including this one. An empty list stops replication.
        claims: The region that coordinates conditional writes. "each" lets every region coordinate
            them independently, and "" disallows them in all regions.
        deletes: Whether a delete in this region wins against concurrent updates to the deleted
            data. If omitted, an existing setting is kept. A new share of a Redis database requires
            it, and other new shares default to "lose".
        even_if_paused: Take over conditional writes even if a paused region may still be deciding
            them.
    """

    bucket_type: Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
    bucket: str = ""
    among: Annotated[list[Name], msgspec.Meta(max_length=REGIONS_MAX)] = []
    claims: Annotated[str, msgspec.Meta(max_length=64)] = ""
    deletes: Deletes | None = None
    even_if_paused: bool = False

    @property
    def type_and_bucket(self) -> Bucket:
        """The shared bucket. An empty bucket name means the whole bucket type."""
        return Bucket(self.bucket_type.encode(), self.bucket.encode())

    @property
    def prefix(self) -> bytes:
        """The prefix of the shared keys in their encoded form."""
        return key_prefix_of(self.type_and_bucket)


def key_prefix_of(bucket: Bucket) -> bytes:
    """The prefix of the encoded keys of a bucket, or of a type if the bucket has no name."""
    # Raises if a name is too long.
    encoded = encode_bucket(Bucket(bucket.bucket_type, bucket.bucket or b"any"))
    return encoded if bucket.bucket else type_prefix(bucket.bucket_type)


def conflict_policy_and_datatype(properties: Properties) -> tuple[Conflicts, str]:
    """The conflict policy and data type, on which regions that share a bucket must agree."""
    return properties.conflicts, properties.datatype


def with_region_name(region_config: RegionConfig, name: str, identity: RegionId) -> RegionConfig:
    """The config with this region's name and id set. A region cannot be renamed."""
    if name == EACH:
        raise BadRequest(f'"{EACH}" is not a valid region name')
    if region_config.me and region_config.name != name:
        raise BadRequest(
            f"this cluster is already region {region_config.name} and cannot be renamed"
        )
    return region_config if region_config.me else replace(region_config, me=identity, name=name)


def with_card(
    region_config: RegionConfig, card: Card, partitions: int, *, has_tls: bool
) -> RegionConfig:
    """The config with another region added, or with its card (connection details) replaced."""
    if not region_config.me:
        raise BadRequest("this cluster is not a region yet: run `dynamo region card NAME` first")
    if card.identity == region_config.me:
        raise BadRequest(
            f"this card belongs to the local region, {region_config.name}: add it in the other"
            " regions"
        )
    known = region_config.regions.get(card.identity)
    if known and known.is_removed:
        raise BadRequest(
            f"{card.name} was permanently removed and may hold deleted values: export any data that"
            " exists only there, then rejoin it as a new cluster with empty data directories"
        )
    if card.name == EACH or region_config.region_named(card.name) not in (None, card.identity):
        raise BadRequest(
            f"a different region is already named {card.name}: remove it, or choose another name"
        )
    if card.partitions != partitions:
        raise BadRequest(
            f"{card.name} has {card.partitions} partitions but {region_config.name} has"
            f" {partitions}: [cluster] partitions must be the same in all regions"
        )
    if has_tls != bool(card.authority):
        without = card.name if has_tls else region_config.name
        raise BadRequest(f"{without} has no certificates: set [node] certs_dir in both regions")
    if not card.addresses:
        raise BadRequest(f"the card for {card.name} contains no addresses")
    if known:
        is_same = known.card == card
        return (
            region_config
            if is_same
            else region_config.with_region(replace(known, card=card, version=known.version + 1))
        )
    if sum(not region.is_removed for region in region_config.regions.values()) + 1 >= REGIONS_MAX:
        raise BadRequest(f"the limit of {REGIONS_MAX} regions has been reached")
    return region_config.with_region(Region(card))


def other_region_id(region_config: RegionConfig, name: str) -> RegionId:
    """The identity of another region that is not removed."""
    identity = region_config.region_named(name)
    if identity is None:
        if any(region.card.name == name for region in region_config.regions.values()):
            raise BadRequest(f"{name} was permanently removed")
        raise BadRequest(f"unknown region {name}: add its card with `dynamo region add`")
    if identity == region_config.me:
        raise BadRequest(
            f"{name} is the local region: specify a different region, or send the request to a node"
            " in another region"
        )
    return identity


def with_region_state(region_config: RegionConfig, name: str, state: State) -> RegionConfig:
    """The config with the region `name` paused, resumed or removed."""
    region = region_config.regions[other_region_id(region_config, name)]
    if state == "removed":
        # Keep its certificate authority, so that it can connect and learn that it was removed.
        bare = replace(region.card, addresses=())
        return region_config.with_region(
            replace(region, card=bare, version=region.version + 1, is_removed=True)
        )
    turns = region.turns if region.state == state else region.turns + 1
    return region_config.with_region(replace(region, turns=turns))


def without_share(region_config: RegionConfig, asked: ShareRequest) -> RegionConfig:
    """The config in which a bucket's sharing has ended. Data that was already replicated stays."""
    share = region_config.entries.get(asked.prefix.hex())
    if share is None or share.stage is ShareStage.ENDED:
        for other in region_config.shares.values():
            if prefixes_overlap(other.prefix, asked.prefix):
                raise BadRequest(
                    f"{other} is shared as a whole, so it can only be unshared under that name"
                )
        raise BadRequest(
            "this bucket or type is not shared: run `dynamo region status` to list the shares"
        )
    return region_config.with_share(replace(share, stage=ShareStage.ENDED))


def draft_share(
    region_config: RegionConfig, asked: ShareRequest, properties: Properties, origin: bytes
) -> Share:
    """Build the `Share` that an operator asks for, validated only against this region's config."""
    if region_config.name not in asked.among or len(set(asked.among)) < 2:
        raise BadRequest(
            f"a share must include this region ({region_config.name or 'unnamed'}) and at least one"
            " other region"
        )
    among = {
        name: region_config.me
        if name == region_config.name
        else other_region_id(region_config, name)
        for name in asked.among
    }
    if asked.claims not in ("", EACH, *among):
        raise BadRequest(f'claims must be decided by one of {", ".join(among)}, or by "{EACH}"')
    conflicts, datatype = conflict_policy_and_datatype(properties)
    if asked.deletes == "win" and not (datatype or asked.type_and_bucket[0] == REDIS_TYPE):
        raise BadRequest(
            "deletes can win only in Redis databases and data type buckets; to extend a session"
            " stored as a plain object, use a touch, which never undoes a delete"
        )
    before = region_config.entries.get(asked.prefix.hex())
    version = before.version + 1 if before else 1
    share = Share(
        prefix=asked.prefix,
        origin=origin,
        among=tuple(sorted(among.values())),
        conflicts=conflicts,
        datatype=datatype,
        group_separator=properties.group_separator,
        claims=among.get(asked.claims, asked.claims),
        since=version,
        version=version,
        deletes_win=asked.deletes == "win",
        era=before.era if before else 0,
    )
    if before and before.stage is not ShareStage.ENDED:
        if asked.deletes is None:
            share = replace(share, deletes_win=before.deletes_win)
        return replace(share, origin=before.origin, stage=before.stage, since=before.since)
    for other in region_config.shares.values():
        if prefixes_overlap(other.prefix, share.prefix):
            raise BadRequest(
                f"{other} is already shared, and a bucket cannot belong to more than one share"
            )
    if asked.deletes is None and asked.type_and_bucket.bucket_type == REDIS_TYPE:
        raise BadRequest(
            "specify what happens if one region deletes a key while another updates it: `--deletes"
            " win` discards the update, so that saving a session cannot undo a logout, and"
            " `--deletes lose` keeps it; use the same value in every region"
        )
    if len(region_config.shares) >= SHARES_MAX:
        raise BadRequest(
            f"the limit of {SHARES_MAX} shares has been reached: share a bucket type instead"
        )
    return share


def with_share(
    region_config: RegionConfig,
    share: Share,
    theirs: Mapping[RegionId, Share],
    *,
    is_empty: bool,
    is_undone: bool = False,
    era: int = 0,
) -> RegionConfig:
    """The config in which a bucket is newly shared, or shared with changed settings.

    Args:
        region_config: the region config.
        share: from `draft_share`.
        theirs: the other regions' entries for the same bucket.
        is_empty: whether no node of this region holds any key of the bucket.
        is_undone: whether regions that were left out can safely be added back, since no tombstone
            can have been collected without them.
        era: the new `Share.era`, if this region joins a bucket that others already share. With a
            new era, the bucket's flushes are counted from 0 again (`core/objects/generations.py`).
    """
    before = region_config.shares.get(share.origin)
    if before is None and theirs:
        first, founded = min(theirs.items())
        if not is_empty:
            name = region_config.name_of(first)
            raise BadRequest(
                f"{share} is not empty in {region_config.name}, but {name} shared it first, and"
                " only the first region may have data. Export the keys here if needed, delete them,"
                " and retry in a few minutes, once they are garbage-collected. If it is empty in"
                f" {name}, you can instead unshare it there and share it here first"
            )
        share = replace(share, origin=founded.origin, stage=ShareStage.JOINING, era=era)
    for region, other in theirs.items():
        is_back = bool(before and region not in before.among and other.stage != ShareStage.JOINING)
        if conflict := _conflict(
            region_config, share, region, other, is_foreign=is_back and not is_undone
        ):
            raise BadRequest(f"{share} cannot be shared: {conflict}")
    if before and _operator_settings(before) == _operator_settings(share):
        return region_config
    return region_config.with_share(share)


def check_conditional_takeover(
    region_config: RegionConfig, share: Share, asked: ShareRequest
) -> None:
    """Refuse to make this region the one that decides conditional writes while another is paused.

    The operator can override this with `even_if_paused`.
    """
    before = region_config.shares.get(share.origin)
    paused = [
        region_config.name_of(region_id)
        for region_id in region_config.other_regions_of(share)
        if region_id not in region_config.linked_regions
    ]
    if (
        before
        and before.claims != share.claims == region_config.me
        and paused
        and not asked.even_if_paused
    ):
        raise BadRequest(
            f"{conditional_takeover_warning(paused)} To take over the claims anyway, pass --yes"
        )


def conditional_takeover_warning(paused: Sequence[str]) -> str:
    """The warning for an operator who takes over conditional writes from paused regions."""
    return (
        f"{' and '.join(paused)} cannot be contacted while replication is paused. A lock granted"
        " there can be acquired by a second holder here until the same command is run there."
    )


def unshare_warning(share: str, here: str, left: Sequence[str], *, is_ended: bool) -> str:
    """The warning for an operator who stops sharing a bucket, with all or some regions."""
    names = " and ".join(left)
    if is_ended:
        return f"To share {share} with {names} again, {here} must first delete all its keys."
    return (
        f"Once the other regions have also stopped replicating {share} to {names}, all its keys"
        f" must be deleted from {names} before replication can be enabled again."
    )


def share_change_warning(region_config: RegionConfig, changed: RegionConfig, prefix: bytes) -> str:
    """A warning if a change of a share may be irreversible; otherwise ""."""
    before, after = (config.entries.get(prefix.hex()) for config in (region_config, changed))
    if before is None or after is None or before.stage is ShareStage.ENDED:
        return ""
    is_ended = after.stage is ShareStage.ENDED
    left = [
        region_config.name_of(region_id)
        for region_id in region_config.other_regions_of(before)
        if is_ended or region_id not in after.among
    ]
    if not left:
        return ""
    risk = unshare_warning(str(before), region_config.name, left, is_ended=is_ended)
    return f"{region_config.name} has stopped sharing {before} with {' and '.join(left)}. {risk}"


def _operator_settings(share: Share) -> tuple[object, ...]:
    """The settings of a shared bucket that an operator can change."""
    return share.among, share.claims, share.deletes_win


def _conflict(
    region_config: RegionConfig, share: Share, region: RegionId, other: Share, *, is_foreign: bool
) -> str:
    """Why `share` is incompatible with another region's entry `other`; "" if it is not."""
    name = region_config.name_of(region)
    before = region_config.shares.get(share.origin)
    if other.origin != share.origin or is_foreign:
        return (
            f"{name} has an independent copy, which may hold deleted values. Run `dynamo region"
            f" unshare` in {name} and delete the keys there; then share it here first"
        )
    if other.conflicts != share.conflicts:
        here = _POLICIES[share.conflicts]
        there = _POLICIES[other.conflicts]
        return f"it uses {here} here, but {there} in {name}"
    if other.datatype != share.datatype:
        here = share.datatype or "none"
        there = other.datatype or "none"
        return f"its data type is {here} here, but {there!s:.40} in {name}"
    if other.group_separator != share.group_separator:
        here = repr(share.group_separator)[1:] if share.group_separator else "none"
        there = repr(other.group_separator)[1:] if other.group_separator else "none"
        return (
            f"its group_separator is {here} here, but {there:.40} in {name}; create the type with"
            " the same separator in both regions"
        )
    # The region that takes over conditional writes must change its config last, so that two regions
    # never decide them at the same time.
    if other.claims != share.claims and (before is None or share.claims == region_config.me):
        claims = region_config.name_of(other.claims) or "nobody"
        return (
            f"in {name}, its claims are decided by {claims:.64}; use the same setting here, or"
            " change it there first"
        )
    return ""
