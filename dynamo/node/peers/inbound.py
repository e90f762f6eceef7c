"""Checks each request from a peer, and dispatches it to its handler."""

from collections.abc import Callable
from functools import partial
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
        may_delay_reply: Callable[[Request[Any]], bool],
        delay_reply: Callable[[Request[Any], IncomingCall], IncomingCall],
    ) -> None:
        """Put the checks in front of `handlers`.

        `delays_read` returns True if a read has to wait, and then calls the read's handler later.
        If `may_delay_reply` returns True, `delay_reply` wraps the incoming call.
        """
        self._me = view.me
        self._membership = view.membership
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
        self._may_delay_reply = may_delay_reply
        self._delay_reply = delay_reply
        self._resume = partial(self.handle, has_waited=True)
        self._after_fetch = partial(self.handle, has_waited=True, is_fetched=True)

    def handle(
        self,
        request: Request[Any],
        incoming: IncomingCall,
        has_waited: bool = False,
        is_fetched: bool = False,
    ) -> None:
        """Handle a peer's request. An error raised here is sent as the reply.

        A request that has to wait comes here again afterwards, so the checks follow all waits.
        """
        if not has_waited:
            hints = self._awaited_hints
            if hints.by_holder and hints.delay_read(request, incoming, self._resume):
                return
            space = self._space
            if space.is_near and defer_if_space_short(space, request, incoming, self._resume):
                return
        if not is_fetched:
            if type(request) is ReplicaGet and self._delays_read(request, incoming, self._resume):
                return
            if self._fetcher.is_fetch_needed:
                handle_when_fetched(self._fetcher, request, incoming, self._after_fetch)
                return
        if (peer := incoming.node) in self._membership.removed:
            raise NotReady(f"{peer} was removed from the cluster")
        if request.is_write and self._own_record.removed:
            raise NotReady(f"{self._me} was removed from the cluster")
        if not self._restore.is_accepted and request.fence is not EpochCheck.NONE:
            raise NotReady(f"the backup of {self._me} may not match the backups of the other nodes")
        if not self._rollback_check.has_passed and self._rollback_check.must_refuse_until_confirmed(
            request, is_taken=True
        ):
            raise self._rollback_check.refusal_error()
        self._epochs.check_request_epoch(request)
        lost_flushes = self._lost_flushes
        if not lost_flushes.has_passed and (refusal := lost_flushes.refusal_of(request)):
            raise refusal
        if self._may_delay_reply(request):
            incoming = self._delay_reply(request, incoming)
        self._handlers[type(request)](request, incoming)
