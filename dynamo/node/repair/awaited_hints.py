"""Makes a read wait until the hints of its key have been delivered to this replica.

In the Dynamo paper, reads return to a key's primaries as soon as those are reachable again, and are
stale until handoff has reached the key. Here the order of handoff follows the reads instead:

1. A node that holds hints tells their target which keys it has (`hint_announcer.py`).
2. Before the target answers a read of such a key, it asks the holders for those hints.
3. The holders deliver them by ordinary handoff, and then reply (`early_handoff.py`).

An acknowledged write is on W nodes, each of which is a primary or holds a hint for a different one.
So W primaries have the write by the time they answer, and any R primaries include one of them.

A read never fails for lack of a hint. If a holder is unreachable or a straggler, or the read's
time is running out, it is answered as it would have been without this (`hint_holders.py`). A
replica that is still waiting is just a slow replica, which a read with a quorum does not need.
"""

import math
from collections.abc import Sequence, Set
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from dynamo.core.hints.announced_keys import AnnouncedKeys
from dynamo.core.hints.key_filter import KeyFilter
from dynamo.core.ids import NodeId
from dynamo.core.quorums.timing import RESERVED_DELAYS
from dynamo.core.receipts import AwaitedHint, HintWaitOutcome, encode_awaited_hints
from dynamo.errors import DynamoError
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handler, Handlers, IncomingCall, Part
from dynamo.node.peers.cold_reads import resume_request
from dynamo.node.peers.hint_wait import KeysByHolder, OnWaitEnded
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.node.repair.hint_holders import HintHolders, HolderWait
from dynamo.rpc.messages.base import Reply, Request
from dynamo.rpc.messages.hints import AnnounceHints, AnnouncementReceived, HintsDelivered
from dynamo.rpc.messages.replicas import (
    KEYS_MAX,
    CopiesReply,
    CopyAfterHintWait,
    CopyReply,
    LargeCopyAfterHintWait,
    LargeCopyReply,
    ReplicaGet,
    ReplicaGets,
    TracedWait,
)

WAITS_MAX: Final = 4000
"""The most reads, or batches of reads, that wait at once. Further ones do not wait."""

REMEMBERED_KEYS_MAX: Final = 32_768
"""How many delivered keys are remembered, for all holders together. Each takes about 100 bytes."""


class AwaitedHints(Part):
    """The hints that other nodes hold for this one.

    Attributes:
        by_holder: the announced keys. It is empty unless a backlog is being delivered.
        wait_count: the waits in progress.
    """

    def __init__(
        self, ctx: NodeContext, view: ClusterView, send: Send, stragglers: StragglerDetector
    ) -> None:
        self.by_holder: dict[NodeId, AnnouncedKeys] = {}
        self.wait_count = 0
        self._ctx = ctx
        self._view = view
        self._stragglers = stragglers
        self._holders = HintHolders(ctx, send, stragglers)
        view.on_placement.append(self._forget_deliveries)

    def handlers(self) -> Handlers:
        return {AnnounceHints: self._on_announcement}

    def _on_announcement(self, message: AnnounceHints, incoming: IncomingCall) -> None:
        now_s = self._ctx.clock_s()
        holder = incoming.node
        if message.key_filter:
            self.by_holder[holder] = AnnouncedKeys(KeyFilter.decode(message.key_filter), now_s)
        elif message.key_filter is not None:
            self.by_holder.pop(holder, None)
        if holder in self.by_holder:
            self.by_holder[holder].renew(message.positions, now_s)
        incoming.respond(
            AnnouncementReceived(
                lacks_filter=holder not in self.by_holder,
                is_disabled=not self._ctx.repairs.delivers_hints_early,
                reaches_sender=holder in self._view.reachable,
            )
        )

    def _forget_deliveries(self) -> None:
        """Once a key has moved here, the hints for its former primaries are this node's too."""
        for announced in self.by_holder.values():
            announced.forget_deliveries()

    def find_holders(self, keys: Sequence[bytes]) -> KeysByHolder:
        """The holders that a read of these keys should wait for, each with its keys."""
        now_s = self._ctx.clock_s()
        found = {}
        for holder, announced in list(self.by_holder.items()):
            if now_s >= announced.expires_s:
                del self.by_holder[holder]
            elif holder in self._view.reachable and (awaited := announced.select_awaited(keys)):
                found[holder] = awaited
        return found if self._ctx.repairs.delivers_hints_early else {}

    def wait(
        self,
        holders: KeysByHolder,
        limit_s: float,
        grace_s: float,
        on_ended: OnWaitEnded,
        traced: list[AwaitedHint] | None = None,
    ) -> bool:
        """See `HintWait.wait`.

        For a traced read, the result of each holder is first appended to `traced`.
        """
        if self.wait_count >= WAITS_MAX:
            return False
        ctx = self._ctx
        began_s = ctx.stopwatch_s()
        wait = HolderWait(set(holders), began_s, began_s + grace_s)
        announced = {holder: self.by_holder[holder] for holder in holders}
        versions = {holder: keys.version for holder, keys in announced.items()}
        missing = set[bytes]()
        has_ended = False

        def trace(holder: NodeId, reply: HintsDelivered | DynamoError | None) -> None:
            if traced is not None:
                waited_ms = round(1000 * (ctx.stopwatch_s() - began_s), 3)
                outcome = _outcome_of(reply)
                traced.append(AwaitedHint(holder=holder, outcome=outcome, waited_ms=waited_ms))

        def on_reply(holder: NodeId, reply: HintsDelivered | DynamoError) -> None:
            # A reply that outlives the wait still helps the next read.
            late = self._record_reply(holders[holder], announced[holder], versions[holder], reply)
            if has_ended:
                return
            if isinstance(reply, HintsDelivered):
                ctx.counters.hint_waits_failed += len(reply.blocked)
            missing.update(late)
            trace(holder, reply)
            wait.awaited.remove(holder)
            self._stragglers.watcher.notify(check)
            if not wait.awaited:
                end()

        def check() -> bool:
            self._stragglers.watcher.wake_on(check)
            if not self._holders.is_worth_continuing(wait):
                ctx.loop.call_soon(end)
                return False
            return True

        def end() -> None:
            nonlocal has_ended
            if has_ended:
                return
            has_ended = True
            self.wait_count -= 1
            timer.cancel()
            self._stragglers.unwatch(check)
            for holder in sorted(wait.awaited):
                missing.update(holders[holder])
                trace(holder, None)
            on_ended(missing)

        if grace_s <= 0 and self._holders.are_known_to_be_overdue(holders):
            limit_s = 0
        self.wait_count += 1
        timer = ctx.loop.call_later(limit_s, end)
        self._stragglers.watch(check, began_s)
        for holder, keys in holders.items():
            self._holders.request_delivery(holder, keys, on_reply)
        return True

    def _record_reply(
        self,
        keys: Sequence[bytes],
        announced: AnnouncedKeys,
        asked_version: int,
        reply: HintsDelivered | DynamoError,
    ) -> Set[bytes]:
        """Remember the keys that a holder has delivered, and return those that are late."""
        if not isinstance(reply, HintsDelivered):
            return set(keys)
        remembered_max = math.ceil(REMEMBERED_KEYS_MAX / max(len(self.by_holder), 1))
        pending = {key for at, key in enumerate(keys) if at in reply.pending}
        blocked = [key for at, key in enumerate(keys) if at in reply.blocked]
        delivered = set(keys).difference(pending, blocked)
        announced.record_delivered(delivered, asked_version, remembered_max)
        announced.postpone(blocked, asked_version, remembered_max)
        return pending

    def delay_read(self, request: Request[Any], incoming: IncomingCall, handle: Handler) -> bool:
        """Whether a request is a read that must wait for hints. If so, `handle` is called later."""
        if type(request) is ReplicaGet and not request.stands_in_for:
            keys = [request.key]
        elif type(request) is ReplicaGets:
            keys = request.keys[:KEYS_MAX]  # the handler rejects a larger batch
        else:
            return False
        limit = request.hint_wait_ms
        limit_ms = limit.limit_ms if type(limit) is TracedWait else limit
        if limit_ms <= 0 or not (holders := self.find_holders(keys)):
            return False
        is_traced = type(limit) is TracedWait or getattr(request, "reports_hint_wait", False)
        traced = list[AwaitedHint]() if is_traced else None

        def resume(missing: Set[bytes]) -> None:
            call = incoming
            if missing and type(request) is ReplicaGets:
                positions = [at for at, key in enumerate(keys) if key in missing]
                call = replace(incoming, respond=partial(_respond_without, positions, incoming))
            elif missing:
                self._ctx.counters.hint_waits_failed += 1
            if traced:
                by_key = [
                    encode_awaited_hints([one for one in traced if key in holders[one.holder]])
                    for key in keys
                ]
                call = replace(call, respond=partial(_respond_with_trace, by_key, call))
            resume_request(request, call, handle, is_in_time=True)

        time_left_s = incoming.deadline_s - self._ctx.clock_s()
        spare_s = max(time_left_s - RESERVED_DELAYS * self._stragglers.delay_s, time_left_s / 2)
        limit_s = min(limit_ms / 1000, spare_s)
        # A batch has no grace period: it skips its late keys, which are then read singly.
        grace_ms = request.hint_grace_ms if type(request) is ReplicaGet else 0
        if self.wait(holders, limit_s, grace_ms / 1000, resume, traced):
            return True
        self._ctx.counters.hint_waits_failed += len(set[bytes]().union(*holders.values()))
        return False


def _outcome_of(reply: HintsDelivered | DynamoError | None) -> HintWaitOutcome:
    if not isinstance(reply, HintsDelivered) or reply.pending or reply.blocked:
        return HintWaitOutcome.GAVE_UP
    return HintWaitOutcome.DELIVERED if reply.delivered else HintWaitOutcome.NO_HINT


def _respond_with_trace(
    by_key: list[str], incoming: IncomingCall, reply: Reply | DynamoError
) -> None:
    if type(reply) is CopyReply:
        reply = CopyAfterHintWait(reply.data, reply.may_lack, by_key[0])
    elif type(reply) is LargeCopyReply:
        reply = LargeCopyAfterHintWait(reply.size_bytes, by_key[0])
    elif type(reply) is CopiesReply:
        reply.awaited_hints = by_key
    incoming.respond(reply)


def _respond_without(
    positions: Sequence[int], incoming: IncomingCall, reply: Reply | DynamoError
) -> None:
    """Skip keys in a batch's reply. They are then read singly, each with its own time limit."""
    if type(reply) is CopiesReply:
        data = [b"" if at in positions else copy for at, copy in enumerate(reply.data)]
        reply = CopiesReply(data, sorted({*reply.skipped, *positions}))
    incoming.respond(reply)
