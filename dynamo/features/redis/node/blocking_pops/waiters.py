"""The clients of this node that are blocked in a pop, and their registrations (*tickets*).

A waiter is only woken, and then pops as any client does. So this code cannot lose an element, and a
wrong wake-up costs one empty pop. No wake-up is missed, for these reasons:

1. A waiter has a ticket at a majority of its key's primaries, so every acknowledged push reaches a
   node that has the ticket. Tickets are moved when primaries fail, return or move.
2. A primary wakes waiters based on the contents of its copy (`wait_queues.py`), so a ticket may
   arrive after the push.
3. Whenever a message fails, or a primary has lost the tickets, that primary is sent all of this
   node's tickets again.
4. While no majority can be reached, the waiter is woken each time the tickets are renewed. Its pop
   is then routed through another node, or fails.

All tickets of one node at one primary share a lease, so idle waiters cost one message for each
peer and second, however many they are.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import Final, NamedTuple

from msgspec.structs import replace

from dynamo.core.datatypes.content import Kind
from dynamo.core.ids import Bucket, Key, NodeId, encode_key
from dynamo.core.quorums.requirements import choose_primaries, majority_requirements
from dynamo.core.support.metrics import Gauge, Metric
from dynamo.errors import DynamoError, Overloaded
from dynamo.features.redis.messages.blocking_pops import ChangeTickets, Ticket, WakeTickets
from dynamo.features.redis.node.blocking_pops.wait_queues import (
    RENEWAL_S,
    TICKETS_BYTES_MAX,
    ticket_memory_bytes,
)
from dynamo.node.calls import DONE, Send
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Job, Part, immediate_handler
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.messages.base import Done

_MESSAGE_BYTES_MAX: Final = 64 * 2**10
_ROUTED_AT_ONCE: Final = 512


class BlockedPop:
    """One blocking pop.

    Attributes:
        ready: the keys for which it was woken.
        is_ended: its client has gone, or is being sent away.
        event: set when `ready` or `is_ended` changes.
    """

    def __init__(self) -> None:
        self.ready: set[Key] = set()
        self.is_ended = False
        self.event = asyncio.Event()

    def end(self) -> None:
        """End the wait. The waiter begins no further pop."""
        self.is_ended = True
        self.event.set()


class _IssuedTicket(NamedTuple):
    waiter: BlockedPop
    key: Key
    ticket: Ticket
    holders: Sequence[NodeId] = ()


@dataclass(slots=True)
class _TicketFeed:
    """The registrations (*tickets*) of this node's blocked clients that one primary must hold.

    Changes are sent to that primary with at most one message in flight.

    Attributes:
        unsent: the numbers of the tickets added or removed since the last message.
        is_first: the next message replaces all earlier tickets at that primary.
        has_failed: the last message failed, so nothing is sent until the tickets are next renewed
            (`RENEWAL_S`).
    """

    tickets: dict[int, Ticket] = field(default_factory=dict)
    unsent: set[int] = field(default_factory=set)
    is_first: bool = True
    is_sending: bool = False
    has_failed: bool = False

    def next_message(self) -> ChangeTickets:
        message = ChangeTickets(self.is_first, [], [])
        size_bytes = 0
        while self.unsent and size_bytes < _MESSAGE_BYTES_MAX:
            if (ticket := self.tickets.get(number := self.unsent.pop())) is None:
                message.withdrawn.append(number)
            else:
                message.issued.append(ticket)
            size_bytes += ticket_memory_bytes(ticket.key if ticket else b"")
        self.is_first = False
        return message


class BlockedPopRegistry(Part):
    """Registers blocked clients at the primaries of their keys, and receives their wake-ups."""

    def __init__(self, view: ClusterView, time: ClusterTime, send: Send) -> None:
        self._view = view
        self._time = time
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._numbers = count()
        self._issued_tickets: dict[int, _IssuedTicket] = {}
        self._tickets_without_majority: set[int] = set()
        self._feeds: dict[NodeId, _TicketFeed] = {}
        self._size_bytes = 0
        self._waiting_count = 0
        self._reachable: set[NodeId] = set()
        self._view_changed = asyncio.Event()
        self._has_tickets = asyncio.Event()
        view.on_change.append(self._on_view_change)
        view.on_return.append(self._on_view_change)
        view.on_placement.append(self._on_view_change)

    def __len__(self) -> int:
        return self._waiting_count

    def handlers(self) -> Handlers:
        return {WakeTickets: immediate_handler(self._wake)}

    def jobs(self) -> Mapping[str, Job]:
        return {"renew tickets": self._renew}

    def metrics(self) -> Sequence[Metric]:
        return [Gauge("blocked_clients", "clients waiting in a blocking pop", self.__len__)]

    @contextmanager
    def register_waiter(
        self, waiter: BlockedPop, keys: Sequence[Key], kind: Kind
    ) -> Iterator[None]:
        """Within the `with` block, wake a blocked pop whenever one of its keys has an element.

        Raises:
            Overloaded: this node's clients wait for too many keys.
        """
        since_ms = self._time.now_ms()
        tickets = [Ticket(next(self._numbers), encode_key(key), kind, since_ms) for key in keys]
        size_bytes = sum(ticket_memory_bytes(ticket.key) for ticket in tickets)
        if self._size_bytes + size_bytes > TICKETS_BYTES_MAX // 2:
            raise Overloaded("too many keys are being waited on at this node; use a different node")
        for key, ticket in zip(keys, tickets, strict=True):
            self._route(_IssuedTicket(waiter, key, ticket))
        self._size_bytes += size_bytes
        self._waiting_count += 1
        self._has_tickets.set()
        try:
            yield
        finally:
            self._size_bytes -= size_bytes
            self._waiting_count -= 1
            for ticket in tickets:
                self._withdraw(self._issued_tickets.pop(ticket.number))
                self._tickets_without_majority.discard(ticket.number)

    def _wake(self, request: WakeTickets) -> Done:
        for issued in filter(None, map(self._issued_tickets.get, request.numbers)):
            issued.waiter.ready.add(issued.key)
            issued.waiter.event.set()
        return DONE

    # -- where the tickets are -------------------------------------------------------------------

    def _route(self, issued: _IssuedTicket) -> None:
        """Move a blocked client's registration to the primaries that should hold it now.

        The key is encoded again, because a flush of its bucket changes the encoding.
        """
        ticket = replace(issued.ticket, key=self._view.generations.encode_key(issued.key))
        holders, are_majority = self._ticket_holders(issued.key, ticket.key)
        if are_majority:
            self._tickets_without_majority.discard(ticket.number)
        else:
            self._tickets_without_majority.add(ticket.number)
        routed = issued._replace(ticket=ticket, holders=holders)
        self._issued_tickets[ticket.number] = routed
        if routed != issued:
            self._withdraw(issued)
            for node in routed.holders:
                self._feed_to_change(node, ticket.number).tickets[ticket.number] = ticket

    def _ticket_holders(self, key: Key, encoded: bytes) -> tuple[list[NodeId], bool]:
        """The primaries at which to register a waiter, and whether they form a majority.

        These are the first reachable primaries that form a majority, or all reachable primaries
        while the partition is moving.
        """
        properties = self._view.properties.properties_of(Bucket(key.bucket_type, key.bucket))
        if properties is None:
            return [], False
        route = self._view.route(encoded, properties.n_val, sloppy=False)
        nodes = [node for node, _ in route.slots]
        needs = majority_requirements(route.preference.replica_sets)
        are_majority = all(need.count_acks(set(nodes)) >= need.count for need in needs)
        return nodes if route.preference.joint_sets else choose_primaries(
            needs, nodes
        ), are_majority

    def _withdraw(self, issued: _IssuedTicket) -> None:
        for node in issued.holders:
            del self._feed_to_change(node, issued.ticket.number).tickets[issued.ticket.number]

    def _on_view_change(self, *_: object) -> None:
        self._view_changed.set()

    async def _renew(self) -> None:
        await self._has_tickets.wait()
        await wait_for_event(self._view_changed, RENEWAL_S)
        for node, feed in list(self._feeds.items()):
            feed.has_failed = False
            if feed.tickets:
                self._send_soon(node, feed)
            elif not feed.is_sending:
                del self._feeds[node]
        if not (self._feeds or self._issued_tickets):
            self._has_tickets.clear()
        if self._view_changed.is_set() or self._reachable != self._view.reachable:
            self._view_changed.clear()
            self._reachable = set(self._view.reachable)
            for done, number in enumerate(list(self._issued_tickets), 1):
                if number in self._issued_tickets:
                    self._route(self._issued_tickets[number])
                if done % _ROUTED_AT_ONCE == 0:
                    await asyncio.sleep(0)
        self._wake(WakeTickets(sorted(self._tickets_without_majority)))

    # -- sending ---------------------------------------------------------------------------------

    def _feed_to_change(self, node: NodeId, number: int) -> _TicketFeed:
        """Schedule a change of the blocked client's registration `number` to be sent to `node`.

        Returns that node's `_TicketFeed`, in which the caller then adds or removes the ticket.
        """
        feed = self._feeds.get(node) or self._feeds.setdefault(node, _TicketFeed())
        feed.unsent.add(number)
        self._send_soon(node, feed)
        return feed

    def _send_soon(self, node: NodeId, feed: _TicketFeed) -> None:
        if not (feed.is_sending or feed.has_failed):
            feed.is_sending = True
            self._loop.call_soon(self._send_next, node, feed)

    def _send_next(self, node: NodeId, feed: _TicketFeed) -> None:
        self._send(node, feed.next_message(), RENEWAL_S, self._on_reply)

    def _on_reply(self, node: NodeId, reply: Done | DynamoError) -> None:
        feed = self._feeds[node]
        feed.is_sending = False
        if isinstance(reply, DynamoError):
            feed.unsent = set(feed.tickets)
            feed.is_first = True
            feed.has_failed = True
        elif feed.unsent:
            self._send_soon(node, feed)
