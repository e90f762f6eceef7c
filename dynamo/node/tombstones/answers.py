"""Handles requests from tombstone collectors, including this node's own (`collector.py`)."""

import enum
import hashlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from dynamo.core.dumps.tombstone_hold import TombstoneHold
from dynamo.core.encoding.codec import clock_of
from dynamo.core.ids import check_encoded_key
from dynamo.core.objects.dead_keys import is_collectable
from dynamo.errors import BadRequest, DynamoError, StorageError
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Part, immediate_handler
from dynamo.node.stores.removal_tracker import ProcessTimestamp
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.tombstones import (
    HeldPartitions,
    ReadHeldPartitions,
    TombstoneCheck,
    TombstoneClock,
    TombstoneClockPoll,
    TombstoneCollect,
    TombstonesKept,
    TombstoneStates,
)
from dynamo.rpc.server import Respond
from dynamo.storage.records import PARTITION_BYTES

KEYS_MAX = 200
"""Maximum keys per request. Checking one takes the event loop about 10 us, collecting it 20 us."""

PARTITIONS_MAX = 256
"""Maximum partitions per request. Checking one takes about 3 us."""

_new_digest = hashlib.blake2b(digest_size=16).copy  # faster than the constructor


class TombstoneState(enum.IntEnum):
    """The state of a deleted key on one node. The numbers are sent between nodes."""

    SETTLED = 0
    """The node holds only the tombstone, and has not removed a value of the key recently.

    A node that is not a replica, or is low on space, may hold nothing instead.
    """

    SETTLING = 1
    """Like `SETTLED`, but the node may recently have held a value that is still in flight."""

    MISSING = 2
    """The node is a replica and has space for the tombstone, but holds nothing."""

    OTHER = 3
    """The node holds a different state from the one that is to be collected."""

    SURPLUS = 4
    """The node is not a replica, but holds a copy."""

    HINT = 5
    """The node has a hint for the key."""

    ALIVE = 6
    """The node holds the same state, but according to its clock a value has not expired yet."""

    HELD = 7
    """A restore has paused collection in this cluster (`core/dumps/tombstone_hold.py`)."""


_SETTLED = int(TombstoneState.SETTLED)


def state_clock_digest(state: bytes | None) -> bytes:
    """A 16-byte hash of a state's vector clock, which identifies the state; b"" without a state."""
    if not state:
        return b""
    digest = _new_digest()
    digest.update(clock_of(state))
    return digest.digest()


class TombstoneRequestHandler(Part):
    """Reports this node's state of deleted keys to collectors, and removes the keys on request."""

    def __init__(
        self,
        view: ClusterView,
        time: ClusterTime,
        stores: Stores,
        *,
        forget_detached: Callable[[bytes], None],
        has_detached: Callable[[], bool],
    ) -> None:
        """Create the handler.

        Args:
            view: the cluster.
            time: the cluster time.
            stores: this node's data.
            forget_detached: drops the writes of a key that this node coordinated without a local
                copy (*detached* writes).
            has_detached: whether there are any detached writes.
        """
        self._view = view
        self._objects = stores.objects
        self._hints = stores.hints
        self._trees = stores.trees
        self._watch = stores.watch
        self._cluster_ms = time.majority_lower_bound_ms
        self._forget_detached = forget_detached
        self._has_detached = has_detached

    def handlers(self) -> Handlers:
        return {
            TombstoneClockPoll: lambda _, incoming: self._when_durable(
                incoming.respond, self._clock()
            ),
            ReadHeldPartitions: lambda request, incoming: self._partitions(
                request, incoming.respond
            ),
            TombstoneCheck: immediate_handler(self._statements),
            TombstoneCollect: lambda request, incoming: self._collect(request, incoming.respond),
        }

    def _clock(self) -> Callable[[], TombstoneClock]:
        since = self._watch.now()
        return lambda: TombstoneClock(self._view.members_hash, *since)

    def _partitions(self, request: ReadHeldPartitions, respond: Respond) -> None:
        _check_count(request.partitions, PARTITIONS_MAX, "partitions")
        if any(not 0 <= partition < self._view.ring.partitions for partition in request.partitions):
            raise BadRequest(
                f"partition number must be between 0 and {self._view.ring.partitions - 1}"
            )
        self._when_durable(respond, lambda: HeldPartitions(self._held_partitions(request)))

    def _when_durable(self, respond: Respond, answer: Callable[[], Reply]) -> None:
        """Reply once all pending writes are on disk."""

        def on_commit(error: StorageError | None) -> None:
            if error is None:
                self._objects.steps.run_and_respond(answer, respond)
            else:
                respond(error)

        self._trees.call_when_durable(on_commit)

    def _held_partitions(self, request: ReadHeldPartitions) -> list[int]:
        """The partitions in which this node may have held data since the request's `since_ms`."""
        if self._has_detached():
            return request.partitions
        since = ProcessTimestamp(request.process, request.since_ms)
        # A replica probably holds keys of the partition, so it is listed without a check.
        n = max(self._trees.n_vals(), default=0)
        held: list[int] = []
        unclear: list[int] = []
        for partition in request.partitions:
            if (
                (n and self._view.me in self._view.ring.preference_list(partition, n).primaries)
                or self._watch.may_have_hints(partition)
                or not self._watch.has_no_removal_since(partition, since)
            ):
                held.append(partition)
            else:
                unclear.append(partition)
        return held + self._objects.non_empty_partitions(unclear)

    def _statements(self, request: TombstoneCheck) -> TombstoneStates:
        """The state of some deleted keys on this node.

        Raises:
            BadRequest: there are too many keys, or their number differs from that of the digests.
            CodecError: a key does not decode.
            StorageError: the disk cannot be read.
        """
        _check_digests(request)
        objects = self._objects
        keys = request.keys
        now_ms = self._cluster_ms()
        if TombstoneHold.read(self._view.gossip_records.get).is_active(now_ms):
            return TombstoneStates([int(TombstoneState.HELD)] * len(keys))
        for key in keys:
            self._forget_detached(key)
        storage_keys = objects.storage_keys_of(keys)
        rows = zip(keys, request.digests, objects.newest_summaries_at(storage_keys), strict=True)
        states = [
            _SETTLED
            if state
            and state_clock_digest(state) == expected_digest
            and is_collectable(state, now_ms)
            else self._mismatch_state(key, expected_digest, state)
            for key, expected_digest, state in rows
        ]
        # Check for recent removals only after the reads above, because a damaged record that they
        # find counts as a removed value.
        unquiet = self._watch.recently_removed_keys(
            storage_keys, ProcessTimestamp(request.process, request.since_ms)
        )
        prefixes = {storage_key[:PARTITION_BYTES] for storage_key in storage_keys}
        hinted = tuple(
            prefix for prefix in prefixes if self._watch.may_have_hints(int.from_bytes(prefix))
        )
        if hinted:
            self._hints.require_small_hints_cached(keys)
        if unquiet or hinted:
            for at, storage_key in enumerate(storage_keys):
                if states[at] != _SETTLED:
                    continue
                if storage_key.startswith(hinted) and self._hints.has_hint(keys[at]):
                    states[at] = TombstoneState.HINT
                elif storage_key in unquiet:
                    states[at] = TombstoneState.SETTLING
        return TombstoneStates(states)

    def _mismatch_state(self, key: bytes, expected_digest: bytes, state: bytes) -> TombstoneState:
        """The state to report for a key whose local copy is not the expected collectable state.

        `expected_digest` is its digest, or b"" if this node is not a replica and should hold
        nothing.
        """
        check_encoded_key(key)
        if not state:
            # A nearly full node may be unable to store the tombstone, so it confirms without one.
            is_missing = expected_digest and not self._objects.space.is_below_target
            return TombstoneState.MISSING if is_missing else TombstoneState.SETTLED
        if not expected_digest:
            return TombstoneState.SURPLUS
        return (
            TombstoneState.ALIVE
            if state_clock_digest(state) == expected_digest
            else TombstoneState.OTHER
        )

    # -- collecting ------------------------------------------------------------------------------

    def _collect(self, request: TombstoneCollect, respond: Respond) -> None:
        """Collect the keys whose state has the given digest, and reply once that is durable.

        Keys that are already absent count as collected: the reply to an earlier request was lost.

        Raises:
            BadRequest: there are too many keys, or their number differs from that of the digests.
        """
        _check_digests(request)
        digests = dict(zip(request.keys, request.digests, strict=True))
        now_ms = self._cluster_ms()

        def ended(error: DynamoError | None) -> None:
            respond(TombstonesKept(sorted(digests if error else kept)))

        try:
            kept = self._objects.collect_dead_objects(
                digests, partial(_is_agreed, digests, now_ms), ended
            )
        except DynamoError as error:  # the collector asks again later
            ended(error)


def _is_agreed(digests: Mapping[bytes, bytes], now_ms: int, key: bytes, state: bytes) -> bool:
    return state_clock_digest(state) == digests[key] and is_collectable(state, now_ms)


def _check_digests(request: TombstoneCheck | TombstoneCollect) -> None:
    _check_count(request.keys, KEYS_MAX, "deleted keys")
    if len(request.digests) != len(request.keys):
        raise BadRequest(
            f"expected one digest per key, got {len(request.keys)} keys and {len(request.digests)}"
            " digests"
        )


def _check_count(requested: Sequence[object], most: int, what: str) -> None:
    if len(requested) > most:
        raise BadRequest(
            f"too many {what} in one request: the limit is {most}, got {len(requested)}"
        )
