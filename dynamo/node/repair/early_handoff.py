"""Delivers the hints of keys that are being read ahead of the backlog (see `awaited_hints.py`).

This changes only the order of delivery. `handoff.py` reads, sends and drops these hints by its
usual rules, but without waiting for the pacer, because a client is waiting for them.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from dynamo.core.hints.key_filter import position_and_fingerprint
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, DynamoError, NotReady, Overloaded
from dynamo.node.context import NodeContext
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.repair.handoff import BATCH_BYTES, DeliveryOutcome, Handoff
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.messages.hints import DeliverHints, HintsDelivered
from dynamo.storage.hints.hint_format import HintRow, first_rows_within
from dynamo.storage.hints.hints import HintStore

KEYS_MAX: Final = 256
"""The most keys in one request. A batch of reads has no more."""

REQUESTS_MAX: Final = 2000
"""The most requests in progress. The reads behind further requests do not wait."""

BYTES_IN_FLIGHT_MAX: Final = 16 * BATCH_BYTES
"""Limits the early deliveries in flight. Larger hints also need one of handoff's own slots."""


class EarlyHandoff(Part):
    """Answers the replicas that ask for their hints of particular keys."""

    def __init__(self, ctx: NodeContext, hints: HintStore, handoff: Handoff) -> None:
        self._ctx = ctx
        self._hints = hints
        self._handoff = handoff
        self._request_count = 0
        self._bytes_in_flight = 0
        self._bytes_freed = asyncio.Event()
        self._in_flight: dict[HintRow, asyncio.Future[DeliveryOutcome]] = {}

    def handlers(self) -> Handlers:
        return {DeliverHints: self._on_request}

    def _on_request(self, request: DeliverHints, incoming: IncomingCall) -> None:
        if len(request.keys) > KEYS_MAX:
            raise BadRequest(f"at most {KEYS_MAX} hints can be requested, got {len(request.keys)}")
        if not self._ctx.repairs.delivers_hints_early:
            raise NotReady(f"early hint delivery is disabled on {self._ctx.me}")
        if self._request_count >= REQUESTS_MAX:
            raise Overloaded(f"too many hint requests are in progress (limit: {REQUESTS_MAX})")
        self._ctx.tasks.spawn(self._answer(request.keys, incoming), "early handoff")
        self._request_count += 1

    async def _answer(self, keys: Sequence[bytes], incoming: IncomingCall) -> None:
        try:
            rows = await self._hints.steps.run(self._find_rows, incoming.node, keys)
            outcomes = await self._deliver_once(rows, incoming.deadline_s)
        except DynamoError as error:
            incoming.respond(error.with_traceback(None))
            return
        finally:
            self._request_count -= 1

        def positions_with(*wanted: DeliveryOutcome) -> list[int]:
            found = {row.key for row, outcome in outcomes.items() if outcome in wanted}
            return [at for at, key in enumerate(keys) if key in found]

        delivered = positions_with(DeliveryOutcome.DELIVERED)
        pending = positions_with(DeliveryOutcome.UNANSWERED)
        blocked = positions_with(DeliveryOutcome.REFUSED, DeliveryOutcome.UNREACHABLE)
        incoming.respond(HintsDelivered(delivered, pending, blocked))

    def _find_rows(self, replica: NodeId, keys: Sequence[bytes]) -> list[HintRow]:
        """The hints of these keys that handoff would send to `replica`, or cannot send yet."""
        rows = []
        for key in dict.fromkeys(keys):
            position, _ = position_and_fingerprint(key)
            for target, held in self._hints.held_keys.by_target.items():
                if position in held:
                    receivers = self._handoff.receivers(target, key)
                    if replica in receivers or not receivers:
                        rows.append(self._hints.row(target, key))
        return [row for row in rows if row is not None]

    async def _deliver_once(
        self, rows: Sequence[HintRow], until_s: float
    ) -> dict[HintRow, DeliveryOutcome]:
        """Deliver hints. Requests that want the same hint at the same time share its delivery."""
        own: Sequence[HintRow] = [row for row in rows if row not in self._in_flight]
        for row in own:
            self._in_flight[row] = self._ctx.loop.create_future()
        futures = {row: self._in_flight[row] for row in rows}
        try:
            while own and await self._wait_for_room(until_s):
                batch = first_rows_within(own, self._handoff.batch_bytes(own[0].target))
                for row, outcome in zip(batch, await self._deliver(batch), strict=True):
                    self._in_flight.pop(row).set_result(outcome)
                own = own[len(batch) :]
        finally:
            for row in own:
                self._in_flight.pop(row).set_result(DeliveryOutcome.UNANSWERED)
        return {row: await asyncio.shield(future) for row, future in futures.items()}

    async def _wait_for_room(self, until_s: float) -> bool:
        """Returns False if the requester has stopped waiting."""
        while self._bytes_in_flight >= BYTES_IN_FLIGHT_MAX and self._ctx.clock_s() < until_s:
            self._bytes_freed.clear()
            await wait_for_event(self._bytes_freed, until_s - self._ctx.clock_s())
        return self._ctx.clock_s() < until_s

    async def _deliver(self, rows: Sequence[HintRow]) -> list[DeliveryOutcome]:
        size_bytes = min(sum(row.size_bytes for row in rows), BATCH_BYTES)
        self._bytes_in_flight += size_bytes
        try:
            outcomes = await self._handoff.deliver_now(rows)
        finally:
            self._bytes_in_flight -= size_bytes
            self._bytes_freed.set()
        self._ctx.counters.hints_delivered_early += outcomes.count(DeliveryOutcome.DELIVERED)
        return outcomes
