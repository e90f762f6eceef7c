"""Restores the pages of a dump: reads what the primaries hold, merges, and sends them the result.

Only primaries count towards W, and no hints are kept: a restore would fill their space, and
anti-entropy brings the keys to a replica that is down. Each page waits for all primaries that can
be reached, so that the slowest does not fall behind. A lagging primary is left out if W can be met
without it.

A data type is restored by an update instead if its key is in an ordered (linearizable) database, so
that no other write comes between reading the key and restoring it. The same goes for large
collections whose members must be compared, and for every key of a consistent bucket.
"""

import asyncio
import dataclasses
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.cluster.preference_list import PreferenceList
from dynamo.core.datatypes.operations import MergeDumped, RestoreObject, Update
from dynamo.core.dumps.restoring import Outcome
from dynamo.core.dumps.states import DumpedState
from dynamo.core.encoding.codec import clock_of
from dynamo.core.ids import NodeId, bucket_and_type_prefixes, decode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.quorums.tally import QuorumVerdict
from dynamo.errors import DeadlineExceeded, DynamoError, QuorumError, UnknownBucketType
from dynamo.node.context import NodeContext
from dynamo.node.extensions.coverage import scans
from dynamo.node.extensions.coverage.bulk_replica_client import BulkReplicaClient, MergedKeyCopies
from dynamo.node.extensions.paxos.modes import UpdateModeSelector
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.put_batches import BATCH_BYTES_MAX, split_batch_reply
from dynamo.node.requests.key_request import KeyRequest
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
    """The conflict policy, quorum and replicas of the keys of one bucket in one partition."""

    conflicts: Conflicts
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
        update: Callable[..., KeyRequest[Any]],
    ) -> None:
        self._modes = modes
        self._work_budget = ctx.work_budget
        self._update = update
        self._update_bytes_max = ctx.config.siblings_bytes_max - _UPDATE_HEADER_BYTES
        self._view = view
        self._replica_client = replica_client
        self._cluster_ms = time.majority_lower_bound_ms
        self._stragglers_s_max = ctx.cluster.stragglers_s_max
        self._batch_bytes_max = min(ctx.config.siblings_bytes_max, BATCH_BYTES_MAX)
        self._clock_s = asyncio.get_running_loop().time

    async def restore_page(
        self, states: Mapping[bytes, DumpedState], *, is_own: bool, undelete: bool, replace: bool
    ) -> list[Outcome]:
        """Restore these encoded keys in order: as many as time allows, and at least one.

        The flags are those of `restore_key` in `core/dumps/restoring.py`.

        The call is safe to retry after any error.

        Raises:
            UnknownBucketType: the type of a key is not active.
            QuorumError: too few primaries of a key have answered, or stored it.
            RequestError: the replicas have changed, or failed in between.
        """
        until_s = self._clock_s() + PAGE_S
        keys = list(states)
        outcomes: dict[bytes, Outcome] = {}
        share = self._work_budget.new_share()
        while (done := len(outcomes)) < len(keys) and (not done or self._clock_s() < until_s):
            page_keys = keys[done : done + scans.PAGE_KEYS]
            page_bytes = sum([len(states[key].encoded) for key in page_keys])
            # Wait before reading, because states may be held only for a limited time.
            await share.spend(len(page_keys) * _KEY_STEPS + page_bytes // BYTES_PER_STEP)
            epoch = self._view.ring.epoch
            began_s = self._clock_s()
            groups = self._groups(page_keys)
            nodes = {key: group.reachable for key, group in groups.items()}
            found = await self._replica_client.read(list(groups), nodes.__getitem__, epoch)
            now_ms = self._cluster_ms()
            lacking: dict[NodeId, dict[bytes, bytes]] = defaultdict(dict)
            updates: list[tuple[bytes, MergeDumped | RestoreObject]] = []
            for copies in found:
                key = copies.key
                group = groups[copies.key]
                _require_quorum(group, copies.clocks, {})
                # Treat a shared bucket like a dump of this cluster: the actors (writer ids) in the
                # dump may still be writing, in another region.
                may_run = is_own or self._view.regions.region_config.share_of(key) is not None
                outcome, state = states[key].restore_encoded(
                    copies.state,
                    group.conflicts,
                    now_ms,
                    is_own=may_run,
                    undelete=undelete,
                    replace=replace,
                )
                outcomes[key] = outcome
                if group.is_consistent or self._needs_update(group, states[key], copies, outcome):
                    kind = RestoreObject if group.is_consistent else MergeDumped
                    updates.append((key, kind(states[key].encoded, may_run, undelete, replace)))
                    continue
                clock = clock_of(state)
                if not state:
                    continue
                for node in group.reachable:
                    if copies.clocks.get(node) != clock:
                        lacking[node][key] = state
            # Do not write back a read that is this old. Its keys may since have been deleted and
            # their tombstones collected, and it would bring them back
            # (`node/tombstones/collector.py`).
            if self._clock_s() > began_s + self._stragglers_s_max:
                raise DeadlineExceeded
            await self._store(lacking, groups, epoch)
            for at in range(0, len(updates), UPDATES_AT_ONCE):
                outcomes |= await self._restore_by_updates(
                    dict(updates[at : at + UPDATES_AT_ONCE]), groups
                )
        return list(outcomes.values())

    def _needs_update(
        self, group: _RestoreGroup, dumped: DumpedState, held: MergedKeyCopies, outcome: Outcome
    ) -> bool:
        """Whether a key must be restored by an update at its coordinator, not by a plain write."""
        may_race = group.is_ordered and (
            outcome == "restored" or len(set(held.clocks.values())) > 1
        )
        may_compare = bool(held.state) and outcome != "kept"
        return (
            (
                may_race
                or (
                    may_compare
                    and any(map(root_chunk_ids_in_encoded, (dumped.encoded, held.state)))
                )
            )
            and len(dumped.encoded) <= self._update_bytes_max
            and dumped.is_datatype
        )

    async def _restore_by_updates(
        self,
        operations: Mapping[bytes, MergeDumped | RestoreObject],
        groups: Mapping[bytes, _RestoreGroup],
    ) -> dict[bytes, Outcome]:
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
        outcomes = {}
        replies = await asyncio.gather(*map(_result_of, requests), return_exceptions=True)
        for key, reply in zip(operations, replies, strict=True):
            if isinstance(reply, BaseException):
                raise reply
            outcomes[key] = reply
        return outcomes

    def _groups(self, keys: Sequence[bytes]) -> dict[bytes, _RestoreGroup]:
        partition_of = self._view.ring.partition_of
        known: dict[tuple[bytes, int], _RestoreGroup] = {}
        groups = {}
        for key in keys:
            name = bucket_and_type_prefixes(key)[0], partition_of(key)
            groups[key] = known.get(name) or known.setdefault(name, self._group(key))
        return groups

    def _group(self, key: bytes) -> _RestoreGroup:
        bucket_type, bucket, _ = decode_key(key)
        properties = self._view.properties.properties_of((bucket_type, bucket))
        if properties is None:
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
            properties.conflicts,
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


async def _result_of(update: KeyRequest[Any]) -> Outcome:
    outcome: Outcome = (await update).results[0].reason
    return outcome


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
