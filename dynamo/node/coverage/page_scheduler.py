"""Charges the pages of listings, counts, queries and dumps to the node's work budget.

A request for a page waits before any check is made or any state is read, so the wait is
indistinguishable from a network delay. It does not hold up other messages on its connection.

The cost of a page is known only after it has been read, so it is estimated from earlier pages
of the same bucket. Small pages never wait.
"""

from collections import OrderedDict
from functools import partial
from typing import Any, Final, TypeAlias

from msgspec.structs import replace

from dynamo.core.ids import NodeId
from dynamo.errors import DeadlineExceeded, DynamoError, Overloaded
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.part import Handler, IncomingCall
from dynamo.rpc.caller import OnReply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Reply, Request
from dynamo.rpc.messages.coverage import (
    CountKeys,
    FindGroupRows,
    FindRows,
    FindRowsInReverse,
    KeysCounted,
    KeysPage,
    ListKeys,
    RowsPage,
)

PAGE_REQUESTS: Final = (ListKeys, CountKeys, FindRows, FindRowsInReverse, FindGroupRows)
_PageRequest: TypeAlias = ListKeys | CountKeys | FindRows | FindGroupRows

SMALL_PAGE_KEYS: Final = 32
_STEPS_PER_KEY: Final = {
    ListKeys: 16,
    CountKeys: 8,
    FindRows: 24,
    FindRowsInReverse: 24,
    FindGroupRows: 24,
}
_ESTIMATES_MAX: Final = 1024


class PageScheduler:
    """Decides when this node reads a page, for a peer or for itself."""

    def __init__(self, ctx: NodeContext, send: Send) -> None:
        self._ctx = ctx
        self._send = send
        self._estimated_keys: OrderedDict[tuple[type, bytes], int] = OrderedDict()

    def send(
        self,
        node: NodeId,
        request: Request[Any],
        timeout_s: float,
        on_reply: OnReply[Any],
        lane: Lane = Lane.CLIENT,
    ) -> None:
        """Send any request. If it asks this node for a page, it waits for its turn first."""
        ctx = self._ctx
        if node != ctx.me or not isinstance(request, PAGE_REQUESTS):
            self._send(node, request, timeout_s, on_reply, lane)
            return
        incoming = IncomingCall(node, ctx.clock_s() + timeout_s, partial(on_reply, node))
        try:
            self.schedule(self._send_to_self, request, incoming)
        except Overloaded as error:
            ctx.loop.call_soon(on_reply, node, error)

    def _send_to_self(self, request: _PageRequest, incoming: IncomingCall) -> None:
        timeout_s = incoming.deadline_s - self._ctx.clock_s()
        self._send(incoming.node, request, timeout_s, lambda _, reply: incoming.respond(reply))

    def schedule(self, handle: Handler, request: _PageRequest, incoming: IncomingCall) -> None:
        """Call `handle` as soon as the budget allows, which may be immediately.

        Raises:
            Overloaded: the request would have to wait, but the node has too many tasks.
        """
        incoming = replace(incoming, respond=partial(self._record_and_respond, request, incoming))
        keys = self._estimated_keys.get((type(request), request.bucket), 0)
        if not isinstance(request, CountKeys):
            keys = min(keys, request.limit)
        steps = keys * _STEPS_PER_KEY[type(request)]
        if keys <= SMALL_PAGE_KEYS or self._ctx.work_budget.try_pay(steps):
            handle(request, incoming)
        else:
            waiting = self._handle_in_turn(steps, handle, request, incoming)
            self._ctx.tasks.spawn(waiting, "read a page of keys")

    async def _handle_in_turn(
        self, steps: int, handle: Handler, request: _PageRequest, incoming: IncomingCall
    ) -> None:
        clock_s = self._ctx.clock_s
        await self._ctx.work_budget.pay(steps, (incoming.deadline_s - clock_s()) / 2)
        if clock_s() >= incoming.deadline_s:
            incoming.respond(DeadlineExceeded(definite=True))
            return
        try:
            handle(request, incoming)
        except DynamoError as error:
            incoming.respond(error)

    def _record_and_respond(
        self, request: _PageRequest, incoming: IncomingCall, reply: Reply | DynamoError
    ) -> None:
        if isinstance(reply, KeysPage | KeysCounted | RowsPage):
            name = type(request), request.bucket
            # A partition's last page is short, so the estimate falls only gradually.
            earlier_keys = self._estimated_keys.pop(name, 0)
            keys = max(_count_keys(reply), earlier_keys * 7 // 8)
            if keys > SMALL_PAGE_KEYS:
                self._estimated_keys[name] = keys
            if len(self._estimated_keys) > _ESTIMATES_MAX:
                self._estimated_keys.popitem(last=False)
        incoming.respond(reply)


def _count_keys(page: KeysPage | KeysCounted | RowsPage) -> int:
    if isinstance(page, KeysPage):
        return len(page.keys) + len(page.dead)
    if isinstance(page, RowsPage):
        return len(page.rows)
    return page.keys
