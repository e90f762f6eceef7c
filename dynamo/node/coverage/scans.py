"""Scans one partition at R replicas in parallel, and merges their pages.

Each replica answers with a page of keys in the order of their storage keys. The keys up to the end
of the shortest page are merged, because all replicas have listed that far. A replica that is not
ahead of the others is then asked for its next page. One that fails is replaced by the next of the
preference list, which begins after the keys that were merged.

    n1   a b c d|          merged: up to d; then n1 is asked to go on behind d
    n2   a b   d e f|      e and f of n2 wait for the next merge

Only primaries count, and `hint_survey.py` may exclude some and raise R. If too few are left, the
scan fails, or is marked as partial and continues with any replicas, including stand-ins.

While a partition moves, R of its old replicas and R of the new ones have to scan it, as for a read.
If its replicas change during the scan, the new ones continue after the keys that were merged.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, NamedTuple

from dynamo.core.cluster.preference_list import PreferenceList, Slot
from dynamo.core.cluster.replica_counts import Counts, ReplicaCount, lookup_by_bucket_or_type
from dynamo.core.ids import KEY_BYTES_MAX, NodeId, decode_key
from dynamo.core.queries.query import Completeness
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum
from dynamo.core.quorums.requirements import (
    QuorumRequirement,
    first_unmet_requirement,
    scaled_quorum,
)
from dynamo.errors import (
    CodecError,
    DeadlineExceeded,
    DynamoError,
    QuorumError,
    StaleEpoch,
    StorageError,
)
from dynamo.node.calls import Send
from dynamo.node.coverage.replica_scans import ReplicaScan, merge_sort_key
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.coverage import KeysPage, ListKeys

PAGE_KEYS: Final = 500

CATCH_UP_S: Final = 0.02
"""The pause before retrying a scan refused for a stale placement, if no newer one has arrived."""


class MergedKeys(NamedTuple):
    """Encoded keys that all scanning replicas have listed.

    Attributes:
        live: keys for which some replica has a value, and none has only tombstones.
        contested: keys for which one replica has a value, and another only tombstones.
    """

    live: list[bytes]
    contested: list[bytes]


@dataclass(slots=True)
class ListingContext:
    """The parameters of one listing and its failed nodes, shared by all its partition scans.

    Attributes:
        prefix: what the encoded keys begin with.
        quorum: how many replicas scan a partition.
        conflicts: the bucket's conflict resolution, which decides whether a key counts as live.
        buckets_only: one live key of each bucket is enough.
        deadline_s: when the listing times out, by the event loop's clock.
        step_timeout_s: if not 0, the timeout for each page or read, in place of an overall
            deadline.
        completeness: if given, the result may be partial.
        doubtful: the nodes that may lack or hide sloppy writes (`hint_survey.py`).
        hint_slots: the holders and targets of the hints to list as well (`hinted_keys.py`).
        empty_gateways: the gateways that are known to hold no hints.
        has_stand_ins: false if every node is a primary of every key. Hints then count towards no
            quorum, unless the cluster has just shrunk, so a doubtful node may replace a failed one.
        is_in_group: its keys are read with the bucket's own quorum (`group_search.py`).
        failed: nodes that failed to answer; asked again only if nobody else is left.
        reasons: the error messages of failed nodes.
    """

    view: ClusterView
    send: Send
    clock_s: Callable[[], float]
    prefix: bytes = field(kw_only=True)
    quorum: ReadQuorum = field(kw_only=True)
    conflicts: Conflicts = field(kw_only=True)
    buckets_only: bool = field(kw_only=True)
    deadline_s: float = field(kw_only=True)
    replica_timeout_s: float = field(kw_only=True)
    step_timeout_s: float = field(default=0.0, kw_only=True)
    completeness: Completeness | None = field(default=None, kw_only=True)
    doubtful: frozenset[NodeId] = field(default=frozenset(), kw_only=True)
    hint_slots: tuple[Slot, ...] = field(default=(), kw_only=True)
    empty_gateways: frozenset[NodeId] = field(default=frozenset(), kw_only=True)
    has_stand_ins: bool = field(default=True, kw_only=True)
    is_in_group: bool = field(default=False, kw_only=True)
    failed: set[NodeId] = field(default_factory=set, init=False)
    reasons: dict[NodeId, str] = field(default_factory=dict, init=False)
    _first_counts: Counts = field(init=False)

    def __post_init__(self) -> None:
        self._first_counts = self._counts()

    def _counts(self) -> Counts:
        placement = self.view.ring.placement
        return placement.counts if placement else {}

    def _changed_count(self) -> ReplicaCount | None:
        """The keys' replica count (n_val) if it has changed since the listing began, else None.

        A listing may outlast several changes of n_val, and `replica_count_overrides` has only the
        last change.
        """
        count = lookup_by_bucket_or_type(self._counts(), self.prefix)
        return None if count == lookup_by_bucket_or_type(self._first_counts, self.prefix) else count

    def with_prefix(self, prefix: bytes) -> "ListingContext":
        """A copy of these listing parameters that lists all keys with another prefix."""
        coverage = replace(self, prefix=prefix, buckets_only=False)
        coverage._first_counts = self._first_counts
        return coverage

    @property
    def current_quorum(self) -> ReadQuorum:
        """The listing's quorum, with the keys' present number of replicas."""
        count = self._changed_count()
        return self.quorum if count is None else replace(self.quorum, n=count.n)

    def read_quorum(self, key: bytes) -> ReadQuorum:
        """The quorum for reading one of the encoded keys now: as many primaries as list it."""
        quorum = self.current_quorum
        if self.is_partial or self.is_in_group or (not quorum.sloppy and not self.doubtful):
            return quorum
        preference = self.preference_list(self.view.ring.partition_of(key))
        # The read stays sloppy, so that it sees writes that are waiting for their disks.
        return replace(quorum, pr=min(self._required_primary_count(preference), quorum.n))

    @property
    def is_partial(self) -> bool:
        """Whether the result has been marked as partial."""
        return self.completeness is not None and self.completeness.is_partial

    def mark_partial_or_raise(self, error: QuorumError) -> None:
        """Continue without a quorum if partial results are allowed."""
        if self.completeness is None:
            raise error
        self.completeness.is_partial = True

    def is_reliable(self, primary: NodeId) -> bool:
        """Whether a primary's answers count towards R."""
        return primary not in self.doubtful or (bool(self.failed) and not self.has_stand_ins)

    def requirements_for(self, preference: PreferenceList) -> list[QuorumRequirement]:
        """What the primaries that are reliable must meet, for a partition to be complete."""
        need = QuorumRequirement("R", self._required_primary_count(preference))
        # A listing's error reports a shortfall in total before one in a single replica set.
        return [need, *preference.requirements_for([need], self.quorum.n)]

    def _required_primary_count(self, preference: PreferenceList) -> int:
        """R, plus the copies of a write that doubtful nodes other than the primaries may hide."""
        if not self.doubtful:
            return self.required_replica_count
        copies_among = self.view.placement.largest_quorum_among
        primaries = self.doubtful.intersection(preference.primaries)
        count = self.required_replica_count + copies_among(self.doubtful) - copies_among(primaries)
        n = self.quorum.n
        if preference.joint_sets and len(old := preference.joint_sets[0]) < n:
            # The count is scaled to each replica set, and older writes are only in the old one.
            hidden = copies_among(self.doubtful) - copies_among(self.doubtful & old)
            needed = scaled_quorum(self.required_replica_count, len(old), n) + hidden
            while count < n and scaled_quorum(count, len(old), n) < needed:
                count += 1
        return count

    def request_next_page(
        self,
        partition: int,
        replica: ReplicaScan,
        epoch: int,
        timeout_s: float,
        on_reply: Callable[[Reply | DynamoError], None],
    ) -> None:
        """Ask a replica for its next page.

        The replica refuses if the partition's replicas have changed since the placement `epoch`.
        """
        node, stands_in_for = replica.slot
        request = ListKeys(
            partition=partition,
            bucket=self.prefix,
            after=replica.after,
            limit=PAGE_KEYS,
            buckets_only=self.buckets_only,
            stands_in_for=stands_in_for or "",
            policy=self.conflicts,
            epoch=epoch,
        )
        self.send(node, request, timeout_s, lambda _, reply: on_reply(reply))

    def preference_list(self, partition: int) -> PreferenceList:
        """The current preference list of a partition."""
        return self.view.ring.preference_list(partition, self.quorum.n, self._replica_count())

    def partition_groups(self) -> Sequence[tuple[PreferenceList, Sequence[int]]]:
        """All partitions, grouped by their current primaries (`Ring.partition_groups`)."""
        return self.view.ring.partition_groups(self.quorum.n, self._replica_count())

    def _replica_count(self) -> ReplicaCount | None:
        overrides = self.view.replica_count_overrides
        return self._changed_count() or overrides.override_for(self.prefix, self.quorum.n)

    @property
    def spare_count(self) -> int:
        """N - R, for the fewest replicas for which a write may have been made."""
        fewest = n = self.quorum.n
        if (count := self._replica_count()) is not None:
            fewest = min(n, count.n, count.former if self.view.placement.resizing else n)
        return fewest - scaled_quorum(self.required_replica_count, fewest, n)

    @property
    def remaining_s(self) -> float:
        """The time until the deadline."""
        return self.deadline_s - self.clock_s()

    def extend_deadline(self) -> None:
        """Set the deadline to `step_timeout_s` from now, if the listing has such a limit."""
        if self.step_timeout_s:
            self.deadline_s = self.clock_s() + self.step_timeout_s

    @property
    def required_replica_count(self) -> int:
        """How many primaries have to scan a partition if no node is doubtful."""
        return max(self.quorum.required_acks, self.quorum.pr)

    def quorum_error(self, what: str, needed: int, got: int) -> QuorumError:
        """The error for too few replicas, with what is known of their failures."""
        error = QuorumError(what, needed=needed, got=got, definite=True)
        error.reason = "; ".join(f"{node}: {why}" for node, why in self.reasons.items())
        return error

    def reachable_replica_slots(self, preference: PreferenceList) -> list[Slot]:
        """Who can be asked for a partition now: primaries before stand-ins, this node first."""
        view = self.view
        slots = preference.sloppy_slots_among(view.reachable)
        return sorted(
            (slot for slot in slots if slot.stands_in_for is None or self.quorum.sloppy),
            key=lambda slot: (
                slot.stands_in_for is not None,
                not self.is_reliable(slot.node),
                slot.node in self.failed,
                slot.node in preference.joining_replicas,
                slot.node in view.lagging and not self.buckets_only,
                # Prefer this node, except when listing buckets. Then keep the primaries' order: a
                # bucket with a lower n_val than its type is only on the first primaries.
                self.buckets_only or slot.node != view.me,
            ),
        )

    def is_page_valid(self, page: KeysPage) -> bool:
        """Whether a page has only keys that were asked for, and not too many."""
        keys = page.keys
        dead = page.dead
        return max(len(keys), len(dead)) <= PAGE_KEYS and all(map(self._is_wanted, keys + dead))

    def _is_wanted(self, key: bytes) -> bool:
        prefix = self.prefix
        if not self.buckets_only:
            return key.startswith(prefix) and 0 < len(key) - len(prefix) <= KEY_BYTES_MAX
        try:
            decode_key(key)
        except CodecError:
            return False
        return key.startswith(prefix)


class PartitionScan:
    """The scan of one partition.

    Attributes:
        partition: the partition's number.
        coverage: the parameters of the listing.
        ended: all keys were merged.
    """

    def __init__(self, partition: int, coverage: ListingContext) -> None:
        """Prepare the scan. `begin` sends the first requests."""
        self.partition = partition
        self.coverage = coverage
        self.ended = False
        self._replicas: list[ReplicaScan] = []
        self._tried_nodes: set[NodeId] = set()
        self._epoch = coverage.view.ring.epoch
        self._preference = coverage.preference_list(partition)
        self._refused_epoch: int | None = None
        self._is_exhausted = False
        self._merged_until = b""
        self._wakeup = asyncio.Event()

    def begin(self) -> None:
        """Request the next page from each replica that has no page buffered or requested.

        Raises:
            QuorumError: too few replicas can be asked. The request had no effect (`definite`).
            DeadlineExceeded: no time is left.
        """
        coverage = self.coverage
        timeout_s = min(coverage.remaining_s, coverage.replica_timeout_s)
        if timeout_s <= 0:
            raise DeadlineExceeded(definite=True)
        self._replace_failed()
        for replica in self._replicas:
            if not replica.has_page and not replica.is_asked:
                replica.is_asked = True
                on_reply = partial(self._on_reply, replica)
                coverage.request_next_page(
                    self.partition, replica, self._epoch, timeout_s, on_reply
                )

    @property
    def _is_ready(self) -> bool:
        has_replicas = bool(self._replicas) or self._is_exhausted
        return has_replicas and all(replica.has_page for replica in self._replicas)

    async def read_next_keys(self) -> MergedKeys:
        """The next keys, none of which was returned before.

        Raises:
            QuorumError: too few replicas answer. The request had no effect (`definite`).
            DeadlineExceeded: the replicas did not answer in time.
        """
        while not self._is_ready:
            if not self._replicas and self._refused_epoch == self.coverage.view.ring.epoch:
                await asyncio.sleep(CATCH_UP_S)
            self._wakeup.clear()
            self.begin()
            if self._wakeup.is_set():
                # This node answers itself at once, so nothing else would run until the scan ends.
                await asyncio.sleep(0)
            elif not self._is_ready:  # dropping a failed replica may have made it ready
                await self._wakeup.wait()
        await asyncio.sleep(0)  # yield even if all pages had already arrived
        return self._merge()

    def _replace_failed(self) -> None:
        """Drop the failed replicas, and add others until the quorum is met.

        Raises:
            QuorumError: there are too few.
        """
        coverage = self.coverage
        self._replicas = [replica for replica in self._replicas if not replica.has_failed]
        if not self._replicas:
            self._epoch = coverage.view.ring.epoch
            self._preference = coverage.preference_list(self.partition)
        slots = coverage.reachable_replica_slots(self._preference)
        untried = [slot for slot in slots if slot.node not in self._tried_nodes]
        needs = coverage.requirements_for(self._preference)
        while shortfall := first_unmet_requirement(needs, self._reliable_nodes()):
            if not (untried and self._is_reliable(untried[0])):
                coverage.mark_partial_or_raise(coverage.quorum_error(*shortfall))
                for slot in untried:
                    self._add(slot)
                self._is_exhausted = True
                return
            self._add(untried.pop(0))

    def _is_reliable(self, slot: Slot) -> bool:
        return slot.stands_in_for is None and self.coverage.is_reliable(slot.node)

    def _reliable_nodes(self) -> set[NodeId]:
        return {replica.slot.node for replica in self._replicas if self._is_reliable(replica.slot)}

    def _add(self, slot: Slot) -> None:
        self._tried_nodes.add(slot.node)
        self._replicas.append(ReplicaScan(slot, self._merged_until))

    def _on_reply(self, replica: ReplicaScan, reply: KeysPage | DynamoError) -> None:
        coverage = self.coverage
        node = replica.slot.node
        if replica not in self._replicas:
            return  # it was asked with an older placement
        if isinstance(reply, StaleEpoch):
            self._restart()
            return
        if isinstance(reply, StorageError):
            coverage.reasons[node] = str(reply)
        replica.add_reply(reply, coverage.is_page_valid)
        if replica.has_failed:
            coverage.failed.add(node)
        self._wakeup.set()

    def _restart(self) -> None:
        """Drop all replicas after a placement change, so that the new ones continue the scan."""
        self._replicas = []
        self._refused_epoch = self._epoch
        self._tried_nodes.clear()
        self._is_exhausted = False
        self._wakeup.set()

    def _merge(self) -> MergedKeys:
        """Merge the keys that all replicas have listed."""
        ends = [replica.last for replica in self._replicas if replica.last]
        until = min(ends, key=merge_sort_key) if ends else None
        live: dict[bytes, None] = {}
        dead: set[bytes] = set()
        for replica in self._replicas:
            some_live, some_dead = replica.pop_keys_until(until)
            live.update(dict.fromkeys(some_live))
            dead.update(some_dead)
        if until is None:
            self.ended = True
        else:
            self._merged_until = until
        if dead.isdisjoint(live):
            return MergedKeys(list(live), [])
        return MergedKeys(
            [key for key in live if key not in dead], [key for key in live if key in dead]
        )
