"""Restores the pages of a dump: reads what the primaries hold, merges, and sends them the result.

Only primaries count towards W, and no hints are kept: a restore would fill their space, and
anti-entropy brings the keys to a replica that is down. Each page waits for all primaries that can
be reached, so that the slowest does not fall behind. A lagging primary is left out if W can be met
without it.

A data type is restored by an update instead if its key is in an ordered (linearizable) database, so
that no other write comes between reading the key and restoring it. The same goes for large
collections whose members must be compared, and for every key of a consistent bucket.

A dry run reads and decides in the same way, and then sends nothing.
"""

import asyncio
import dataclasses
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_settings import SLOTS_TYPE
from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.cluster.preference_list import PreferenceList
from dynamo.core.consistent_buckets import require_single_object
from dynamo.core.datatypes.operations import MergeDumped, RestoreObject, Update
from dynamo.core.dumps.verdicts import FINAL_VERDICTS, OUTCOMES, Outcome, Verdict, verdict_of_update
from dynamo.core.encoding.codec import clock_of, decode_siblings
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.ids import Bucket, NodeId, bucket_and_type_prefixes, decode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.quorums.tally import QuorumVerdict
from dynamo.errors import (
    DeadlineExceeded,
    DynamoError,
    NotReady,
    OutcomeUnknown,
    QuorumError,
    UnknownBucketType,
)
from dynamo.features.dumps.rules.contents import (
    IMPORT_ORIGIN,
    DumpOrigin,
    KeySelection,
    RestoreKeysRequest,
)
from dynamo.features.dumps.rules.decisions import RestoreRules, decide
from dynamo.features.dumps.rules.origins import completed_restore_gossip_record, restored_until_ms
from dynamo.features.dumps.rules.states import DumpedState
from dynamo.features.dumps.rules.unfinished import RestoreRecord
from dynamo.node.context import NodeContext
from dynamo.node.coverage import scans
from dynamo.node.coverage.bulk_replica_client import BulkReplicaClient, MergedKeyCopies
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import GOSSIP_RECORDS_MAX, ClusterView
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.node.paxos.modes import UpdateModeSelector
from dynamo.node.peers.put_batches import BATCH_BYTES_MAX, split_batch_reply
from dynamo.node.requests.key_request import KeyRequest, WriteRequest
from dynamo.node.requests.scope import RequestScope
from dynamo.node.work_budget import BYTES_PER_STEP
from dynamo.rpc.messages.replicas import KEYS_MAX, ReplicaPut, ReplicaPuts

PAGE_S: Final = 5.0
"""After this time a page is answered with the keys restored so far."""

_KEY_STEPS: Final = 32  # the `WorkBudget` cost of reading, merging and sending one key

UPDATES_AT_ONCE: Final = 128
_UPDATE_HEADER_BYTES: Final = 64
_UPDATE_BYTES_PER_S_MIN: Final = 2**20  # gives the largest value about as long as its PUT had


class _RestoreGroup(NamedTuple):
    """The rules, quorum and replicas of the keys of one bucket in one partition."""

    rules: RestoreRules
    quorum: WriteQuorum
    preference: PreferenceList
    reachable: Sequence[NodeId]
    read: ReadQuorum
    is_ordered: bool
    is_consistent: bool


class DumpRestorer:
    """Restores dumps."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        replica_client: BulkReplicaClient,
        modes: UpdateModeSelector,
        update: Callable[..., WriteRequest[Any]],
        publisher: GossipRecordPublisher,
    ) -> None:
        self._publisher = publisher
        self._modes = modes
        self._work_budget = ctx.work_budget
        self._update = update
        self._update_bytes_max = ctx.config.siblings_bytes_max - _UPDATE_HEADER_BYTES
        self._view = view
        self._replica_client = replica_client
        self._time = time
        self._cluster_ms = time.majority_lower_bound_ms
        self._stragglers_s_max = ctx.cluster.stragglers_s_max
        self._batch_bytes_max = min(ctx.config.siblings_bytes_max, BATCH_BYTES_MAX)
        self._clock_s = asyncio.get_running_loop().time

    async def restore_page(
        self, states: Mapping[bytes, DumpedState], request: RestoreKeysRequest, own: DumpOrigin
    ) -> list[Verdict]:
        """Restore these encoded keys in order: as many as time allows, and at least one.

        `request` has the options, and `own` identifies this cluster. The call is safe to retry
        after any error.

        Raises:
            UnknownBucketType: the type of a key is not active.
            QuorumError: too few primaries of a key have answered, or stored it.
            RequestError: the replicas have changed, or failed in between.
        """
        until_s = self._clock_s() + PAGE_S
        keys = list(states)
        verdicts: dict[bytes, Verdict] = {}
        share = self._work_budget.new_share()
        while (done := len(verdicts)) < len(keys) and (not done or self._clock_s() < until_s):
            page_keys = keys[done : done + scans.PAGE_KEYS]
            page_bytes = sum([len(states[key].encoded) for key in page_keys])
            # Wait before reading, because states may be held only for a limited time.
            await share.spend(len(page_keys) * _KEY_STEPS + page_bytes // BYTES_PER_STEP)
            groups = self._groups(page_keys, request, own)
            verdicts |= await self._restore_batch(states, groups, request)
        return list(verdicts.values())

    def confirmed_now_ms(self) -> int:
        """The cluster time, for the start of a restore.

        Raises:
            NotReady: it is in doubt. A time in the future would let the restore replace later
                writes, and would pause tombstone collection until then.
        """
        reason = self._time.why_unsynchronised
        if reason or not self._cluster_ms():
            raise NotReady(
                f"a restore needs the cluster time, which {self._view.me} does not have:"
                f" {reason or 'too few machines have replied'}"
            )
        return self._time.now_ms()

    def require_current_generation(self, keys: Iterable[bytes]) -> None:
        """Raise `OutcomeUnknown` if the bucket of one of these encoded keys has been flushed."""
        generations = self._view.generations
        if generations.known and not all(map(generations.is_in_current_generation, keys)):
            raise OutcomeUnknown("a bucket was flushed during the restore: restore the page again")

    async def end_restore(self, request: RestoreKeysRequest) -> None:
        """Record that a restore has ended, so that the same command begins a new one."""
        for record in RestoreRecord(
            self._view.gossip_records.get, request, {}
        ).ending_gossip_records():
            await self.publish(record)

    async def record_completion(self, request: RestoreKeysRequest, selection: KeySelection) -> None:
        """Remember that this cluster has had the keys of a dump (`../rules/origins.py`)."""
        if not selection.prefix:
            record = completed_restore_gossip_record(request.origin, selection, request.dumped_ms)
            await self.publish(record)

    async def publish(self, record: GossipRecord) -> None:
        """Send a record of a restore to all nodes."""
        with suppress(
            OutcomeUnknown
        ):  # this node's disk is full, but gossip spreads the gossip record
            await self._publisher.publish(record, peers_max=GOSSIP_RECORDS_MAX)

    async def _restore_batch(
        self,
        states: Mapping[bytes, DumpedState],
        groups: Mapping[bytes, _RestoreGroup],
        request: RestoreKeysRequest,
    ) -> dict[bytes, Verdict]:
        """Read, decide on and write the first keys of `groups`, as many as one read returns."""
        epoch = self._view.ring.epoch
        began_s = self._clock_s()
        nodes = {key: group.reachable for key, group in groups.items()}
        found = await self._replica_client.read(list(groups), nodes.__getitem__, epoch)
        now_ms = self._cluster_ms()
        if request.roll_back and not now_ms:  # an expired value would replace a live one
            raise NotReady("a roll-back needs the cluster time, but too few machines have replied")
        verdicts: dict[bytes, Verdict] = {}
        lacking: dict[NodeId, dict[bytes, bytes]] = defaultdict(dict)
        updates: list[tuple[bytes, MergeDumped | RestoreObject]] = []
        for copies in found:
            key = copies.key
            group = groups[key]
            dumped = states[key]
            _require_quorum(group, copies.clocks, {})
            verdict, state = decide(dumped, copies.state, group.rules, now_ms)
            verdicts[key] = verdict
            if self._needs_update(group, dumped, copies, verdict):
                if request.dry_run:
                    verdicts[key] = _predict_update(group, dumped, copies, verdict, now_ms)
                else:
                    updates.append((key, _operation(group, dumped)))
            elif state:
                clock = clock_of(state)
                for node in group.reachable:
                    if copies.clocks.get(node) != clock:
                        lacking[node][key] = state
        if request.dry_run:
            return verdicts
        # Do not write back a read that is this old. Its keys may since have been deleted and their
        # tombstones collected, and it would bring them back (`node/tombstones/collector.py`).
        if self._clock_s() > began_s + self._stragglers_s_max:
            raise DeadlineExceeded
        await self._store(lacking, groups, epoch)
        for at in range(0, len(updates), UPDATES_AT_ONCE):
            operations = dict(updates[at : at + UPDATES_AT_ONCE])
            for key, result in (await self._restore_by_updates(operations, groups)).items():
                verdicts[key] = verdict_of_update(verdicts[key], result)
        return verdicts

    def _needs_update(
        self, group: _RestoreGroup, dumped: DumpedState, held: MergedKeyCopies, verdict: Verdict
    ) -> bool:
        """Whether a key must be restored by an update at its coordinator, not by a plain write."""
        if verdict in FINAL_VERDICTS:
            return False
        if group.is_consistent:
            return True
        outcome = OUTCOMES[verdict]
        may_race = group.is_ordered and (
            outcome == "restored" or len(set(held.clocks.values())) > 1
        )
        return (
            (may_race or (outcome != "kept" and _has_chunks(dumped, held)))
            and len(dumped.encoded) <= self._update_bytes_max
            and dumped.is_datatype
        )

    async def _restore_by_updates(
        self,
        operations: Mapping[bytes, MergeDumped | RestoreObject],
        groups: Mapping[bytes, _RestoreGroup],
    ) -> dict[bytes, Outcome | Verdict]:
        # The verdicts predate any flush, so no update may begin or be repeated after one.
        self.require_current_generation(operations)
        requests = [
            self._update(
                decode_key(key),
                Update((operation,)),
                groups[key].read,
                groups[key].quorum,
                RequestScope(PAGE_S + len(operation.state) // _UPDATE_BYTES_PER_S_MIN),
            )
            for key, operation in operations.items()
        ]
        for request in requests:
            request.fails_after_flush = True
        outcomes = {}
        replies = await asyncio.gather(*map(_result_of, requests), return_exceptions=True)
        self.require_current_generation(operations)
        for key, reply in zip(operations, replies, strict=True):
            if isinstance(reply, BaseException):
                raise reply
            outcomes[key] = reply
        return outcomes

    def _groups(
        self, keys: Sequence[bytes], request: RestoreKeysRequest, own: DumpOrigin
    ) -> dict[bytes, _RestoreGroup]:
        partition_of = self._view.ring.partition_of
        known: dict[tuple[bytes, int], _RestoreGroup] = {}
        groups = {}
        for key in keys:
            name = bucket_and_type_prefixes(key)[0], partition_of(key)
            groups[key] = known.get(name) or known.setdefault(name, self._group(key, request, own))
        return groups

    def _rules(
        self, key: bytes, properties: Properties, request: RestoreKeysRequest, own: DumpOrigin
    ) -> RestoreRules:
        bucket = Bucket(*decode_key(key)[:2])
        config = self._view.regions.region_config
        is_shared = config.share_of(key) is not None
        clusters = {own.name, *(region.card.cluster for region in config.regions.values())}
        if request.origin == own or (is_shared and request.origin.name in clusters):
            known_until_ms = NEVER_MS
        else:
            known_until_ms = restored_until_ms(
                self._view.gossip_records.get, request.origin, request.dumped_ms, bucket
            )
        conflicts = properties.conflicts
        if request.dry_run and self._would_keep_siblings(bucket, request.with_siblings):
            conflicts = Conflicts.SIBLINGS
        is_ordered = bucket in self._modes.ordered and not is_shared
        # A restore without a start undoes nothing, so any delete that follows the dump is kept.
        start_ms = request.before_ms or request.dumped_ms
        return RestoreRules(
            conflicts,
            # The actors in the dump of a shared bucket may still be writing, in another region.
            # An import is a write in this cluster, so it is never merged with an unrelated key.
            is_own=request.origin in (own, IMPORT_ORIGIN) or is_shared,
            known_until_ms=known_until_ms,
            undelete=request.undelete,
            replace=request.replace,
            before_ms=request.before_ms,
            roll_back=request.roll_back,
            is_consistent=properties.consistent,
            update_bytes_max=self._update_bytes_max if is_ordered else 0,
            yields_after_ms=start_ms,
        )

    def _would_keep_siblings(self, bucket: Bucket, changed: Collection[Bucket]) -> bool:
        inherits = "allow_mult" not in self._view.properties.stored_changes(bucket)
        return bucket in changed or (inherits and Bucket(bucket.bucket_type, b"") in changed)

    def _group(self, key: bytes, request: RestoreKeysRequest, own: DumpOrigin) -> _RestoreGroup:
        bucket_type, bucket, _ = decode_key(key)
        properties = self._view.properties.properties_of((bucket_type, bucket))
        if properties is None or bucket_type == SLOTS_TYPE:
            raise UnknownBucketType(bucket_type)
        # A restore keeps no hints and cannot warn about a key, so it requires the built-in `dw`.
        write = properties.write_quorum()
        dw = max(write.dw, write.preferred_acks)
        quorum = dataclasses.replace(write, dw=dw, preferred_acks=0, sloppy=False)
        route = self._view.route(key, quorum.n, sloppy=False)
        quick = [slot for slot in route.slots if slot.node not in self._view.lagging]
        tally = route.preference.new_tally(quorum, quick)
        slots = route.slots if tally.verdict is QuorumVerdict.LOST else quick
        nodes = [slot.node for slot in slots]
        read = dataclasses.replace(properties.read_quorum(), sloppy=False)
        is_ordered = (bucket_type, bucket) in self._modes.ordered
        return _RestoreGroup(
            self._rules(key, properties, request, own),
            quorum,
            route.preference,
            nodes,
            read,
            is_ordered,
            properties.consistent,
        )

    async def _store(
        self,
        lacking: Mapping[NodeId, Mapping[bytes, bytes]],
        groups: Mapping[bytes, _RestoreGroup],
        epoch: int,
    ) -> None:
        """Send each primary, this node too, the states that it lacks. A batch is one commit."""
        batches = [(node, keys) for node, own in lacking.items() for keys in self._batches(own)]
        requests = [(node, _put(keys, lacking[node], epoch)) for node, keys in batches]
        failures: dict[bytes, dict[NodeId, DynamoError]] = defaultdict(dict)
        replies = await self._replica_client.ask_all(requests)
        for (node, keys), reply in zip(batches, replies, strict=True):
            for key, own in zip(keys, split_batch_reply(reply, len(keys)), strict=True):
                if isinstance(own, DynamoError):
                    failures[key][node] = own
        for key, failed in failures.items():
            _require_quorum(groups[key], set(groups[key].reachable) - failed.keys(), failed)

    def _batches(self, states: Mapping[bytes, bytes]) -> Iterator[list[bytes]]:
        """The keys of each message. A state that is too large for a batch is sent singly."""
        keys: list[bytes] = []
        size_bytes = 0
        for key, state in states.items():
            size_bytes += len(key) + len(state)
            if keys and (size_bytes > self._batch_bytes_max or len(keys) == KEYS_MAX):
                yield keys
                keys = []
                size_bytes = len(key) + len(state)
            keys.append(key)
        yield keys


async def _result_of(update: KeyRequest[Any]) -> Outcome | Verdict:
    outcome: Outcome | Verdict = (await update).results[0].reason
    return outcome


def _operation(group: _RestoreGroup, dumped: DumpedState) -> MergeDumped | RestoreObject:
    rules = group.rules
    kind = RestoreObject if group.is_consistent else MergeDumped
    is_ordered = group.is_consistent or rules.update_bytes_max
    roll_back_ms = rules.roll_back_ms if is_ordered else None
    return kind(
        dumped.encoded, rules.is_own, rules.undelete, rules.replace, roll_back_ms, rules.before_ms
    )


def _predict_update(
    group: _RestoreGroup, dumped: DumpedState, held: MergedKeyCopies, verdict: Verdict, now_ms: int
) -> Verdict:
    """The verdict of a dry run for a key that needs an update. Raises as that update would."""
    if group.is_consistent:
        require_single_object(decode_siblings(dumped.encoded), now_ms)
    if verdict in ("conflict", "replaced", "recreated") and _has_chunks(dumped, held):
        return "undecided"
    return verdict


def _has_chunks(dumped: DumpedState, held: MergedKeyCopies) -> bool:
    return bool(held.state) and any(map(root_chunk_ids_in_encoded, (dumped.encoded, held.state)))


def _put(keys: list[bytes], states: Mapping[bytes, bytes], epoch: int) -> ReplicaPut | ReplicaPuts:
    if len(keys) == 1:  # a single state may be large, and only `ReplicaPut` can be split into parts
        return ReplicaPut(keys[0], states[keys[0]], "", epoch)
    return ReplicaPuts(keys, [states[key] for key in keys], epoch)


def _require_quorum(
    group: _RestoreGroup, confirmed: Collection[NodeId], failed: Mapping[NodeId, DynamoError]
) -> None:
    """Check that these primaries are enough for a write.

    Raises:
        QuorumError: they are not.
    """
    primaries = group.preference.primaries
    if len(confirmed) == len(primaries) >= group.quorum.n:
        return
    preference = group.preference
    tally = preference.new_tally(group.quorum, preference.slots)
    for node in primaries:
        (tally.record_success if node in confirmed else tally.record_failure)(node)
    if tally.verdict is not QuorumVerdict.MET:
        what, needed, got = tally.shortfall()
        error = QuorumError(what, needed=needed, got=got, definite=False)
        lacking = (node for node in primaries if node not in confirmed)
        error.reason = "; ".join(f"{node}: {failed.get(node, 'no answer')}" for node in lacking)
        raise error
