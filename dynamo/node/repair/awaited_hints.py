"""Makes a read wait until the hints of its key have been delivered to this replica.

In the Dynamo paper, reads return to a key's primaries as soon as those are reachable again, and are
stale until handoff has reached the key. Here the order of handoff follows the reads instead:

1. A node that holds hints tells their target which keys it has (`hint_announcer.py`).
2. Before the target answers a read of such a key, it asks the holders for those hints.
3. The holders deliver them by ordinary handoff, and then reply (`early_handoff.py`).

An acknowledged write is on W nodes, each of which is a primary or holds a hint for a different one.
So W primaries have the write by the time they answer, and any R primaries include one of them.

Availability comes first. A read does not wait for a holder that is unreachable or a straggler,
for a local disk that has stalled, or for longer than its coordinator allows. It is then answered as
it would have been without this.
"""

import math
from collections.abc import Mapping, Sequence, Set
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from dynamo.core.hints.announced_keys import AnnouncedKeys
from dynamo.core.hints.key_filter import KeyFilter
from dynamo.core.ids import NodeId
from dynamo.core.receipts import AwaitedHint, HintWaitOutcome, encode_awaited_hints
from dynamo.errors import DynamoError, Overloaded
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handler, Handlers, IncomingCall, Part
from dynamo.node.peers.cold_reads import resume_request
from dynamo.node.peers.hint_wait import KeysByHolder, OnWaitEnded
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.rpc.messages.base import Reply, Request
from dynamo.rpc.messages.hints import (
    AnnounceHints,
    AnnouncementReceived,
    DeliverHints,
    HintsDelivered,
)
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

    def __init__(self, ctx: NodeContext, view: ClusterView, stragglers: StragglerDetector) -> None:
        self.by_holder: dict[NodeId, AnnouncedKeys] = {}
        self.wait_count = 0
        self._call_count = 0  # includes the calls whose wait has ended
        self._ctx = ctx
        self._view = view
        self._stragglers = stragglers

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
        wait_s: float,
        on_ended: OnWaitEnded,
        traced: list[AwaitedHint] | None = None,
    ) -> bool:
        """Ask for the hints, and call back later. Returns False if too many reads are waiting.

        For the traced read of one key, the result of each holder is first appended to `traced`.
        """
        if self._call_count >= WAITS_MAX:
            return False
        announced = {holder: self.by_holder[holder] for holder in holders}
        try:
            self._ctx.tasks.spawn(
                self._wait(holders, announced, wait_s, on_ended, traced), "awaited hints"
            )
        except Overloaded:
            return False
        self.wait_count += 1
        self._call_count += 1
        return True

    async def _wait(
        self,
        holders: KeysByHolder,
        announced: Mapping[NodeId, AnnouncedKeys],
        wait_s: float,
        on_ended: OnWaitEnded,
        traced: list[AwaitedHint] | None,
    ) -> None:
        versions = {holder: keys.version for holder, keys in announced.items()}
        requests = {holder: DeliverHints(keys) for holder, keys in holders.items()}
        replies: dict[NodeId, HintsDelivered | DynamoError] = {}
        has_ended = False
        began_s = self._ctx.stopwatch_s()

        def trace(holder: NodeId, reply: HintsDelivered | DynamoError | None) -> AwaitedHint:
            waited_ms = round(1000 * (self._ctx.stopwatch_s() - began_s), 3)
            return AwaitedHint(holder=holder, outcome=_outcome_of(reply), waited_ms=waited_ms)

        def collect(holder: NodeId, reply: HintsDelivered | DynamoError) -> bool:
            replies[holder] = reply
            if traced is not None and not has_ended:
                traced.append(trace(holder, reply))
            return False

        def end() -> None:
            nonlocal has_ended
            if not has_ended:
                has_ended = True
                self.wait_count -= 1
                self._stragglers.unwatch(end_if_own_disk_stalls)
                if traced is not None:
                    traced.extend(trace(each, None) for each in holders if each not in replies)
                on_ended(self._record_replies(holders, announced, versions, replies))

        def end_if_own_disk_stalls() -> bool:
            if self._stragglers.find({self._ctx.me: began_s}, 1, is_write=True).stragglers:
                end()
            return not has_ended

        self._stragglers.watch(end_if_own_disk_stalls, began_s)
        # The messages outlive the wait, so that a late delivery helps the next read.
        timer = self._ctx.loop.call_later(wait_s, end)
        try:
            timeout_s = self._ctx.config.replica_timeout_s
            await self._stragglers.call_responsive(requests, timeout_s, collect)
        finally:
            timer.cancel()
            self._call_count -= 1
        end()

    def _record_replies(
        self,
        holders: KeysByHolder,
        announced: Mapping[NodeId, AnnouncedKeys],
        versions: Mapping[NodeId, int],
        replies: Mapping[NodeId, HintsDelivered | DynamoError],
    ) -> Set[bytes]:
        """Remember the keys that have been delivered, and return those that are late."""
        missing = set[bytes]()
        remembered_max = math.ceil(REMEMBERED_KEYS_MAX / max(len(self.by_holder), 1))
        for holder, keys in holders.items():
            reply = replies.get(holder)
            if not isinstance(reply, HintsDelivered):
                missing.update(keys)
                continue
            pending = {key for at, key in enumerate(keys) if at in reply.pending}
            missing |= pending
            blocked = [key for at, key in enumerate(keys) if at in reply.blocked]
            self._ctx.counters.hint_waits_failed += len(blocked)
            delivered = set(keys).difference(pending, blocked)
            announced[holder].record_delivered(delivered, versions[holder], remembered_max)
            announced[holder].postpone(blocked, versions[holder], remembered_max)
        return missing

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
        traced = list[AwaitedHint]() if type(limit) is TracedWait else None

        def resume(missing: Set[bytes]) -> None:
            call = incoming
            if missing and type(request) is ReplicaGets:
                positions = [at for at, key in enumerate(keys) if key in missing]
                call = replace(incoming, respond=partial(_respond_without, positions, incoming))
            elif missing:
                self._ctx.counters.hint_waits_failed += 1
            if traced:
                call = replace(incoming, respond=partial(_respond_with_trace, traced, incoming))
            resume_request(request, call, handle, is_in_time=True)

        time_left_s = incoming.deadline_s - self._ctx.clock_s()
        if self.wait(holders, min(limit_ms / 1000, time_left_s / 2), resume, traced):
            return True
        self._ctx.counters.hint_waits_failed += len(set[bytes]().union(*holders.values()))
        return False


def _outcome_of(reply: HintsDelivered | DynamoError | None) -> HintWaitOutcome:
    if not isinstance(reply, HintsDelivered) or reply.pending or reply.blocked:
        return HintWaitOutcome.GAVE_UP
    return HintWaitOutcome.DELIVERED if reply.delivered else HintWaitOutcome.NO_HINT


def _respond_with_trace(
    traced: Sequence[AwaitedHint], incoming: IncomingCall, reply: Reply | DynamoError
) -> None:
    if type(reply) is CopyReply:
        reply = CopyAfterHintWait(reply.data, reply.may_lack, encode_awaited_hints(traced))
    elif type(reply) is LargeCopyReply:
        reply = LargeCopyAfterHintWait(reply.size_bytes, encode_awaited_hints(traced))
    incoming.respond(reply)


def _respond_without(
    positions: Sequence[int], incoming: IncomingCall, reply: Reply | DynamoError
) -> None:
    """Skip keys in a batch's reply. They are then read singly, each with its own time limit."""
    if type(reply) is CopiesReply:
        data = [b"" if at in positions else copy for at, copy in enumerate(reply.data)]
        reply = CopiesReply(data, sorted({*reply.skipped, *positions}))
    incoming.respond(reply)
