"""Gossip records about regions: the region config, rollback counters, fences and inner actors.

A region raises its *rollback counter* while it garbage-collects dead keys, and the other regions
remember the counter. A region whose disks show a lower counter has been rolled back, as to a backup
(`features/regions/node/rollback_guard.py`).

An *inner* actor is an actor id created after all nodes had stopped talking to a paused region. So
the paused region has no value that this actor wrote (`features/regions/node/actor_renewal.py`).
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from dynamo.core.buckets.property_settings import LEVEL_14_SLOTS_PREFIX
from dynamo.core.cluster.gossip_records import REGIONS, GossipRecord, newer_gossip_record
from dynamo.core.datatypes.updates import SETTLED_MS
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.ids import Actor, NodeId
from dynamo.core.regions.channels import CHANNELS, SharedChannels
from dynamo.core.regions.confirmations import RegionConfirmation, confirmed_by_all_ms
from dynamo.core.regions.fences import FENCE, FenceRegistry
from dynamo.core.regions.region_config import (
    EACH,
    NAME,
    RegionConfig,
    RegionId,
    decode_region_record,
    join_configs,
    merge_mappings,
)
from dynamo.core.versioning.actors import make_actor_for_node, make_actor_for_region
from dynamo.errors import BadRequest, NotReady

ROLLBACK_COUNTERS: Final = REGIONS + b"marks"
INNER: Final = REGIONS + b"inner/"

INNER_MAX: Final = 256
"""The most inner actors (writer ids drawn while a region is paused) that a node remembers.

Tombstones of keys written by older actors are collected only after the pause.
"""

_TOUCH_ACTORS: Final = 2**36
"""The size of the range of actor ids that one actor reserves for touches (TTL changes).

A touch's actor is the process's own actor, read as a number, plus a write counter
(`core/objects/touches.py`).
"""


class RollbackCounters(msgspec.Struct, frozen=True):
    """Counters that regions remember of each other, to detect one that was restored to old data.

    Attributes:
        own: this region's highest counter, which some of its nodes may not have stored yet.
        stored: for each region, the highest counter that all of its nodes have stored.
    """

    own: int = 0
    stored: dict[RegionId, int] = {}

    def to_gossip_record(self) -> GossipRecord:
        """The rollback counters for gossip."""
        return GossipRecord(
            ROLLBACK_COUNTERS, b"", msgspec.msgpack.encode(self, order="deterministic")
        )


class NodePauseActors(msgspec.Struct, frozen=True):
    """The actors (writer ids) that a node created while replication to a region was paused.

    The paused region has none of their writes.

    Attributes:
        version: rises with every change.
        actors: oldest first, each with the *seals* that identify the pauses in which it was drawn.
            There is one seal for each paused share: a hash of its linked regions' configs.
    """

    version: int = 0
    actors: tuple[tuple[Actor, tuple[bytes, ...]], ...] = ()

    def with_actor(self, actor: Actor, seals: tuple[bytes, ...]) -> "NodePauseActors":
        """A copy with `actor` added.

        `seals` identify the current pauses of regions. Actors that have none of them belong to
        earlier pauses, and are dropped.
        """
        kept = [entry for entry in self.actors if set(entry[1]) & set(seals)]
        return NodePauseActors(self.version + 1, (*kept, (actor, seals))[-INNER_MAX:])

    def to_gossip_record(self, node: NodeId) -> GossipRecord:
        """The actors for gossip."""
        return GossipRecord(
            INNER + node.encode(), self.version.to_bytes(8), msgspec.msgpack.encode(self)
        )


def are_actors_from_region_pause(actors: Iterable[Actor], inner: Iterable[bytes]) -> bool:
    """Whether all `actors` (writer ids) were created while a region was paused.

    `inner` lists the actors created then. The actors derived from them for touches (TTL changes)
    count too.
    """
    numbers = [int.from_bytes(actor) for actor in inner]
    return all(
        any((number - base) % 2**64 < _TOUCH_ACTORS for base in numbers)
        for number in map(int.from_bytes, actors)
    )


def join_region_gossip_records(first: GossipRecord, second: GossipRecord) -> GossipRecord:
    """Merge two versions of one gossip record about regions.

    Raises:
        CodecError: one is malformed.
    """
    if first.name == NAME:
        return join_configs(
            decode_region_record(first.body, RegionConfig),
            decode_region_record(second.body, RegionConfig),
        ).to_gossip_record()
    if first.name == ROLLBACK_COUNTERS:
        ours = decode_region_record(first.body, RollbackCounters)
        theirs = decode_region_record(second.body, RollbackCounters)
        return RollbackCounters(
            max(ours.own, theirs.own), merge_mappings(ours.stored, theirs.stored, max)
        ).to_gossip_record()
    return newer_gossip_record(first, second)


class RegionGossipRecords:
    """A node's gossiped state about regions, and the checks of client requests against it.

    Its methods take keys in their encoded form.

    Attributes:
        received_ms: per region, the time before which all its acknowledged writes have arrived
            here.
        confirmations: by share id and region, what that region has confirmed (`confirmations.py`).
        fenced: the key prefixes for which clients are refused, with the reasons (`fences.py`).
    """

    def __init__(self) -> None:
        self.region_config = RegionConfig()
        self.rollback_counters = RollbackCounters()
        self.received_ms: dict[RegionId, int] = {}
        self.confirmations = defaultdict[tuple[bytes, RegionId], RegionConfirmation](
            RegionConfirmation
        )
        self.channels = SharedChannels()
        self.fences = FenceRegistry()
        self.fenced: Mapping[bytes, str] = {}
        self._answering_regions: set[RegionId] = set()
        self._inner: dict[str, NodePauseActors] = {}

    @property
    def pause_actors_by_node(self) -> Mapping[str, NodePauseActors]:
        """For each node, the actors (writer ids) that it created while a region was paused."""
        return self._inner

    def apply(self, gossip_record: GossipRecord) -> None:
        """Apply a gossip record about regions, already merged with its known version.

        Raises:
            CodecError: it is malformed.
        """
        if gossip_record.name == NAME:
            self.region_config = decode_region_record(gossip_record.body, RegionConfig)
        elif gossip_record.name == ROLLBACK_COUNTERS:
            self.rollback_counters = decode_region_record(gossip_record.body, RollbackCounters)
        elif gossip_record.name.startswith(INNER):
            node = gossip_record.name.removeprefix(INNER).decode(errors="replace")
            self._inner[node] = decode_region_record(gossip_record.body, NodePauseActors)
        elif gossip_record.name.startswith(CHANNELS):
            self.channels.apply(gossip_record)
        elif gossip_record.name.startswith(FENCE):
            self.fences.apply(gossip_record)
        self.fenced = self.fences.reasons_by_prefix(self.region_config, self._answering_regions)

    def record_ping(self, region: RegionId, *, answers: bool) -> None:
        """Record whether a region answers this node's pings."""
        (self._answering_regions.add if answers else self._answering_regions.discard)(region)
        self.fenced = self.fences.reasons_by_prefix(self.region_config, self._answering_regions)

    def check_bucket_is_served(self, key: bytes) -> None:
        """Check that clients may use a key or bucket.

        Raises:
            NotReady: it is fenced (`fences.py`), or this region is still receiving its first copy.
        """
        if key.startswith(LEVEL_14_SLOTS_PREFIX):
            return
        for prefix, reason in self.fenced.items():
            if key.startswith(prefix):
                raise NotReady(reason)
        if key.startswith(self.region_config.not_yet_served_prefixes):
            raise NotReady(
                f"{self.region_config.name} has not finished the initial sync of"
                f" {self.region_config.share_of(key)}: run `dynamo region status` to see the"
                " progress"
            )

    def check_conditional_writes(self, key: bytes) -> None:
        """Check that this region may run conditional writes, such as SET NX, on a key.

        Raises:
            BadRequest: the key's bucket is shared, and another region or none decides them.
        """
        region_config = self.region_config
        share = self.region_config.share_of(key)
        if share is not None and share.claims not in (EACH, region_config.me):
            where = f"send it to {region_config.name_of(share.claims)}, or " if share.claims else ""
            raise BadRequest(
                f"this conditional write must have a single winner, but {region_config.name} does"
                f" not decide claims for {share}: {where}see `dynamo region share --claims`"
            )

    def is_actor_of_other_region(self, actor: Actor) -> bool:
        """Whether an actor (writer id) certainly belongs to another region, by its checksum."""
        region_config = self.region_config
        found = [
            region
            for region in region_config.regions
            if make_actor_for_region(actor, region) == actor
        ]
        return bool(found) and region_config.me not in found

    def may_be_copied(self, key: bytes) -> bool:
        """Whether an encoded key is in a share, even an ended one, that this region has joined."""
        shares = self.region_config.entries.values()
        return bool(shares) and any(share.era and key.startswith(share.prefix) for share in shares)

    def is_actor_of_this_region(self, actor: Actor, owners: Iterable[str]) -> bool:
        """Whether a node of this region created an actor. False if it is older than the region.

        The actor of a write without a local copy has only its node's checksum, so it is compared
        with `owners`, which has "cluster/node" for each member.
        """
        me = self.region_config.me
        return make_actor_for_region(actor, me) == actor or any(
            make_actor_for_node(actor, owner, me) == actor for owner in owners
        )

    def expiries_final_until_ms(self, key: bytes, at_ms: int) -> int:
        """The time, at most `at_ms`, up to which a key's expiries are final.

        An expiry is final once any TTL extension made before it in another region has arrived here.
        """
        region_config = self.region_config
        if not region_config.prefixes or (share := region_config.share_of(key)) is None:
            return at_ms
        received = (
            self.received_ms.get(region, 0) - SETTLED_MS
            for region in region_config.other_regions_of(share)
        )
        return max(min([at_ms, *received]), 0)

    def confirmed_until_ms(self, key: bytes) -> int:
        """The time up to which all regions have confirmed a key's updates (`confirmations.py`).

        It is `NEVER_MS` if the key is not shared with any region.
        """
        region_config = self.region_config
        if not region_config.prefixes or (share := region_config.share_of(key)) is None:
            return NEVER_MS
        regions = region_config.other_regions_of(share)
        return confirmed_by_all_ms(
            (self.confirmations[share.origin, region] for region in regions), NEVER_MS
        )

    def actors_created_in_pause(self, seal: bytes) -> list[bytes]:
        """The actors (writer ids) that this region's nodes created while another was paused.

        `seal` is the hash that identifies that pause (`NodePauseActors`).
        """
        return [a for record in self._inner.values() for a, seals in record.actors if seal in seals]
