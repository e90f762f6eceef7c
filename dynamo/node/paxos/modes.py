"""Decides whether an update is ordered, or merged with concurrent updates of its key."""

import enum
from typing import Final

from dynamo.core.buckets.merging_databases import has_majorities
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_settings import DATABASES, REDIS_TYPE
from dynamo.core.cluster.gossip_records import PROPERTIES, REGIONS, TYPE, GossipRecord
from dynamo.core.datatypes.operations import (
    TRANSACTION_STEPS,
    ObjectOperation,
    ReplaceObject,
    SwapSlot,
    Update,
    allows_only_one_winner,
    is_on_consistent_bucket,
    is_plain_set,
)
from dynamo.core.ids import Key, encode_bucket
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum, are_strict_majority_quorums
from dynamo.errors import BadRequest
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.storage.objects import ObjectStore

_DATABASES: Final = frozenset(DATABASES)


class UpdateMode(enum.Enum):
    """How an update is applied: whether it gets an ordering stamp, and needs a Paxos term.

    Attributes:
        MERGE: the update is merged with concurrent updates, as in a CRDT.
        CLAIM: like MERGE, for a write with one winner: SET NX, or a conditional put or delete with
            strict quorums. It needs a Paxos term, which keeps it from succeeding concurrently with
            a write of another coordinator.
        OVERWRITE: a plain SET in an ordered (linearizable) database.
        ORDERED: any other update in an ordered database, and each in a consistent bucket.
    """

    MERGE = False, False
    CLAIM = False, True
    OVERWRITE = True, False
    ORDERED = True, True

    def __init__(self, is_stamped: bool, needs_term: bool) -> None:
        self.is_stamped = is_stamped
        self.needs_term = needs_term


class UpdateModeSelector:
    """Tracks which Redis databases are ordered (their updates are linearizable).

    That depends on the database's properties, and on whether it is shared with other regions.

    Attributes:
        ordered: the databases whose updates are ordered, by type and name.
        linearizable: the databases whose reads must be linearizable. By default these are the
            ordered ones; the property `linearizable_reads` overrides that.
        independent: the databases with the property `independent_keys`.
    """

    def __init__(self, view: ClusterView, objects: ObjectStore) -> None:
        self._view = view
        self._renew_actor = objects.dot_generator.renew_actor
        self.ordered: dict[tuple[bytes, bytes], Properties] = {}
        self.linearizable: set[tuple[bytes, bytes]] = set()
        self.independent: set[tuple[bytes, bytes]] = set()
        self._refresh()
        view.on_change.append(self._on_gossip_record)

    def mode_of(self, key: Key, update: Update, read: ReadQuorum, write: WriteQuorum) -> UpdateMode:
        """The mode of an update with these quorums.

        Raises:
            BadRequest: the bucket is consistent, and the quorums are not strict majorities.
        """
        # Tell a consistent bucket by the operation, not by the bucket's properties: a coordinator
        # may not have heard of the bucket's type yet.
        for only in update.operations[:1]:
            if isinstance(only, ObjectOperation) and is_on_consistent_bucket(only):
                if not are_strict_majority_quorums(read, write):
                    raise BadRequest("consistent buckets require strict majority quorums")
                return UpdateMode.ORDERED
            if type(only) in TRANSACTION_STEPS and (
                type(only) is SwapSlot or key.bucket_type != REDIS_TYPE
            ):
                return UpdateMode.ORDERED
        bucket = key[:2]
        if bucket in self.ordered and are_strict_majority_quorums(read, write):
            overwrites = all(map(is_plain_set, update.operations))
            return UpdateMode.OVERWRITE if overwrites else UpdateMode.ORDERED
        if self.conditional_writes_need_term(key) and any(
            map(allows_only_one_winner, update.operations)
        ):
            return UpdateMode.CLAIM
        is_replacement = ReplaceObject in map(type, update.operations[:1])
        if is_replacement and are_strict_majority_quorums(read, write):
            return UpdateMode.CLAIM
        return UpdateMode.MERGE

    def conditional_writes_need_term(self, key: Key) -> bool:
        """Whether conditional writes of this key, such as SET NX, need a Paxos term.

        They do in every Redis database, since another node may already be ordering its updates.
        """
        return key[:2] in _DATABASES

    def _on_gossip_record(self, record: GossipRecord) -> None:
        if record.name[:1] in (PROPERTIES, TYPE, REGIONS):
            self._refresh()

    def _refresh(self) -> None:
        view = self._view
        before = self.ordered
        known = {
            database: its
            for database in DATABASES
            if (its := view.properties.properties_of(database)) is not None
        }
        self.ordered = {
            database: properties
            for database, properties in known.items()
            if has_majorities(properties)
            and view.regions.region_config.share_of(encode_bucket(database)) is None
        }
        self.linearizable = {
            database
            for database, its in known.items()
            if its.linearizable_reads
            or (its.linearizable_reads is None and database in self.ordered)
        }
        self.independent = {database for database, its in known.items() if its.independent_keys}
        if before.keys() - self.ordered.keys():
            # A database is no longer ordered, so write under a new actor. With the old actor, a
            # merged increment could build on the increments of an ordered update that later loses
            # to a higher stamp.
            self._renew_actor()
