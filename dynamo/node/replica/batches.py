"""Handles batched reads and writes. A failure on one key does not affect the others."""

from collections.abc import Callable, Sized
from contextlib import suppress
from functools import partial

from dynamo.core.sizes import USUAL_TIMEOUT_BYTES_MAX
from dynamo.errors import BadRequest, DynamoError, HintsFull, NotReady
from dynamo.node.calls import DONE
from dynamo.node.part import Handlers, Part, immediate_handler
from dynamo.node.replica.replica import LEAVING, Replica
from dynamo.node.stats import Counters
from dynamo.rpc.failures import to_failed
from dynamo.rpc.messages.base import ANY_EPOCH
from dynamo.rpc.messages.replicas import (
    KEYS_MAX,
    CopiesReply,
    HintPuts,
    PutsFailed,
    ReplicaGets,
    ReplicaPuts,
)
from dynamo.rpc.server import Respond
from dynamo.storage.hints.hints import OnDone
from dynamo.storage.objects import ObjectStore

_BACKLOG_KEYS_MIN = 16
"""A batch of this many handed-off hints suggests that a backlog is arriving.

Such a batch is recognised by having no placement epoch.
"""


class BatchRequestHandler(Part):
    """Handles batched reads and writes of this node's copies, and batched hints."""

    def __init__(
        self,
        replica: Replica,
        objects: ObjectStore,
        counters: Counters,
        *,
        state_bytes_max: int,
        on_backlog: Callable[[], None] = lambda: None,
    ) -> None:
        """`state_bytes_max` is the largest state that fits into a message.

        `on_backlog` is called when many hints arrive at once.
        """
        self._on_backlog = on_backlog
        self._replica = replica
        self._conditions = replica.conditions
        self._outcome = replica.record_commit_and_get_reply
        self._objects = objects
        self._counters = counters
        self._reply_bytes_max = min(state_bytes_max, USUAL_TIMEOUT_BYTES_MAX)

    def handlers(self) -> Handlers:
        return {
            ReplicaGets: immediate_handler(self.get),
            ReplicaPuts: lambda request, incoming: self.put(request, incoming.respond),
            HintPuts: lambda request, incoming: self.put(request, incoming.respond),
        }

    def get(self, request: ReplicaGets) -> CopiesReply:
        """Return the states or clocks of the requested keys.

        Raises:
            BadRequest: the batch is malformed.
        """
        _check(request.keys, request.version_only)
        room_bytes = self._reply_bytes_max
        found: list[bytes] = []
        skipped = []
        copies = self._replica.own_copies(request.keys, request.version_only)
        if request.skips_stalled and (stalled := self._replica.stalled_keys(request.keys)):
            for at, key in enumerate(request.keys):
                if key in stalled:
                    copies[at] = None
        if request.ballots:
            _check(request.keys, request.ballots)
            for at, ballot in enumerate(request.ballots):
                if ballot and not self._conditions.admits_read(request.keys[at], ballot):
                    copies[at] = None
        for data in copies:
            if data is None or len(data) > room_bytes:
                skipped.append(len(found))
                data = b""
            room_bytes -= len(data)
            found.append(data)
        if request.reports_promises:
            return CopiesReply(found, skipped, *self._conditions.promises_for(request.keys))
        return CopiesReply(found, skipped)

    def put(self, request: ReplicaPuts | HintPuts, respond: Respond) -> None:
        """Merge the states into copies or hints, and reply once each is durable or has failed.

        Raises:
            BadRequest: the batch is malformed.
            NotReady: this node is leaving.
        """
        if not self._replica.accepts_writes:
            raise NotReady(LEAVING)
        _check(request.keys, request.states)
        _check(request.keys, request.stamps or request.keys)
        if not request.keys:
            raise BadRequest("write batch is empty")
        self._counters.vnode_puts += len(request.keys)
        if isinstance(request, HintPuts):  # the hint store combines them into one commit
            self._put_each(request, self._replica.prepare_hint_batch(request), respond)
            return
        if self._objects.has_free_space:
            with suppress(DynamoError):
                for key, stamp in zip(request.keys, request.stamps, strict=False):
                    if stamp:
                        self._conditions.check_write(key, stamp)
                states = zip(request.keys, request.states, strict=True)
                self._objects.merge_batch(states, lambda error: respond(self._outcome(error)))
                if request.epoch == ANY_EPOCH and len(request.keys) >= _BACKLOG_KEYS_MIN:
                    self._on_backlog()
                return
        self._objects.require_chunks_cached(zip(request.keys, request.states, strict=True))
        self._put_each(request, self._objects.merge, respond)

    def _put_each(
        self,
        request: ReplicaPuts | HintPuts,
        merge: Callable[[bytes, bytes, OnDone], None],
        respond: Respond,
    ) -> None:
        """Store a batch key by key, so that a bad key or a full disk does not fail all of it.

        A full disk still accepts deletes.
        """
        awaited = len(request.keys)
        failed = PutsFailed([], [], [], [])

        def ended(position: int, error: DynamoError | None) -> None:
            nonlocal awaited
            if error is not None:
                if not isinstance(error, HintsFull):  # the quota counts and logs its own refusals
                    self._outcome(error)
                why = to_failed(error)
                failed.positions.append(position)
                failed.codes.append(why.code)
                failed.texts.append(why.text)
                failed.definite.append(why.definite)
            awaited -= 1
            if not awaited:
                respond(failed if failed.positions else DONE)

        for position, key in enumerate(request.keys):
            try:
                if request.stamps and (stamp := request.stamps[position]):
                    self._conditions.check_write(key, stamp)
                merge(key, request.states[position], partial(ended, position))
            except DynamoError as error:
                ended(position, error)


def _check(keys: Sized, entries: Sized) -> None:
    if not len(entries) == len(keys) <= KEYS_MAX:
        raise BadRequest(
            f"batch must contain at most {KEYS_MAX} keys and one entry per key, got {len(keys)}"
            f" keys and {len(entries)} entries"
        )
