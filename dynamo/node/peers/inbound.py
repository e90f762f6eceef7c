"""Checks each request from a peer, and dispatches it to its handler."""

from collections.abc import Callable
from typing import Any

from dynamo.errors import NotReady
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.own_record import OwnMemberRecord
from dynamo.node.membership.restore import RestoredBackupCheck
from dynamo.node.membership.rollback_check import RollbackCheck
from dynamo.node.part import Handler, Handlers, IncomingCall
from dynamo.node.peers.cold_reads import defer_if_space_short, handle_when_fetched
from dynamo.node.peers.dispatch import FlushCheck
from dynamo.node.peers.epochs import EpochSynchroniser
from dynamo.node.peers.hint_wait import HintWait
from dynamo.rpc.messages.base import EpochCheck, Request
from dynamo.rpc.messages.replicas import ReplicaGet
from dynamo.storage.objects import ObjectStore


class InboundRequestGate:
    """The checks that every request from a peer must pass."""

    def __init__(
        self,
        view: ClusterView,
        objects: ObjectStore,
        epochs: EpochSynchroniser,
        rollback_check: RollbackCheck,
        lost_flushes: FlushCheck,
        own: OwnMemberRecord,
        restore: RestoredBackupCheck,
        handlers: Handlers,
        awaited_hints: HintWait,
        *,
        delays_read: Callable[[ReplicaGet, IncomingCall, Handler], bool],
        guard_reply: Callable[[Request[Any], IncomingCall], IncomingCall],
    ) -> None:
        """Put the checks in front of `handlers`.

        `delays_read` returns True if a read has to wait, and then calls the read's handler later.
        `guard_reply` may wrap an incoming call so that its reply is delayed.
        """
        self._view = view
        self._epochs = epochs
        self._rollback_check = rollback_check
        self._lost_flushes = lost_flushes
        self._own_record = own
        self._restore = restore
        self._fetcher = objects.fetcher
        self._space = objects.space
        self._handlers = handlers
        self._awaited_hints = awaited_hints
        self._delays_read = delays_read
        self._guard_reply = guard_reply

    def handle(self, request: Request[Any], incoming: IncomingCall) -> None:
        """Handle a peer's request. An error raised here is sent as the reply."""
        hints = self._awaited_hints
        if hints.by_holder and hints.delay_read(request, incoming, self._fetch):
            return
        if not (
            self._space.is_near
            and defer_if_space_short(self._space, request, incoming, self._fetch)
        ):
            self._fetch(request, incoming)

    def _fetch(self, request: Request[Any], incoming: IncomingCall) -> None:
        if type(request) is ReplicaGet and self._delays_read(request, incoming, self._fetch):
            return
        if self._fetcher.is_fetch_needed:
            handle_when_fetched(self._fetcher, request, incoming, self._answer)
        else:
            self._answer(request, incoming)

    def _answer(self, request: Request[Any], incoming: IncomingCall) -> None:
        peer = incoming.node
        if self._view.is_removed(peer):
            raise NotReady(f"{peer} was removed from the cluster")
        if request.is_write and self._own_record.removed:
            raise NotReady(f"{self._view.me} was removed from the cluster")
        if not self._restore.is_accepted and request.fence is not EpochCheck.NONE:
            raise NotReady(
                f"the backup of {self._view.me} may not match the backups of the other nodes"
            )
        if not self._rollback_check.has_passed and self._rollback_check.must_refuse_until_confirmed(
            request, is_taken=True
        ):
            raise self._rollback_check.refusal_error()
        self._epochs.check_request_epoch(request)
        lost_flushes = self._lost_flushes
        if not lost_flushes.has_passed and (refusal := lost_flushes.refusal_of(request)):
            raise refusal
        self._handlers[type(request)](request, self._guard_reply(request, incoming))
