"""Queues the waiting clients of all nodes, for the keys of which this node is a primary.

A *ticket* stands for one client that waits for one key (`waiters.py`). If the local copy of a key
has n elements, the clients of its n oldest tickets are woken. None is woken again until that copy
changes. So one push wakes one waiter, a waiter that leaves makes way for the next, and a copy that
is out of date wakes nobody repeatedly.
"""

import asyncio
from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from dynamo.core.datatypes.join import content_at_current_time, decoded_siblings_of
from dynamo.core.encoding.codec import clock_of, decode_siblings
from dynamo.core.ids import NodeId, check_encoded_key
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import DynamoError, NotReady, Overloaded
from dynamo.features.redis.messages.blocking_pops import ChangeTickets, Ticket, WakeTickets
from dynamo.node.calls import DONE, Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.part import Handlers, IncomingCall, Job, Part
from dynamo.rpc.messages.base import Done
from dynamo.storage.derived_tables import DerivedTable, ObjectChange, OnQueued
from dynamo.storage.engine import Operation
from dynamo.storage.objects import ObjectStore

RENEWAL_S: Final = 1.0
"""How often a node renews the registrations (*tickets*) of its blocked clients at the primaries.

It is also the timeout of the messages that register or wake blocked clients.
"""

LEASE_S: Final = 3 * RENEWAL_S

TICKETS_BYTES_MAX: Final = 64 * 2**20
"""The most memory that a primary uses for the registrations (*tickets*) of one node's blocked pops.

That node itself stops at half this size, because its new registrations may reach the primary before
the withdrawals of its old ones.
"""

_TICKET_BYTES: Final = 512  # the memory of a blocked client's registration, not counting its key
_KEYS_AT_ONCE: Final = 64
# The most clients woken per key at a time. Their pops change the key, which wakes the next ones.
_WOKEN_MAX: Final = 256


def ticket_memory_bytes(key: bytes) -> int:
    """The memory that a blocked client's registration for an encoded key takes."""
    return _TICKET_BYTES + len(key)


class _QueuedTicket(NamedTuple):
    """A blocked client's entry in the queue of a key. The longest-waiting client sorts first."""

    since_ms: int
    node: NodeId
    number: int
    kind: str


@dataclass(slots=True)
class _WaitQueue:
    """The clients that wait for one key.

    `woken` has those that were woken for the key's current version, which is `clock`.
    """

    turns: list[_QueuedTicket] = field(default_factory=list)
    woken: set[_QueuedTicket] = field(default_factory=set)
    clock: bytes = b""


@dataclass(slots=True)
class _TicketLease:
    """The registrations of one node's blocked clients, by number. They all expire at `until_s`."""

    tickets: dict[int, Ticket] = field(default_factory=dict)
    size_bytes: int = 0
    until_s: float = 0.0


class WaitQueues(Part, DerivedTable):
    """Queues blocked clients by key, and wakes them when the local copy of the key changes."""

    def __init__(
        self, ctx: NodeContext, time: ClusterTime, objects: ObjectStore, send: Send
    ) -> None:
        self._objects = objects
        self._ctx = ctx
        self._time = time
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._queues = defaultdict[bytes, _WaitQueue](_WaitQueue)
        self._leases: dict[NodeId, _TicketLease] = {}
        self._has_leases = asyncio.Event()
        self._due_keys: dict[bytes, None] = {}
        self._are_all_due = False
        self._is_check_under_way = False
        self._wake_ups = 0
        objects.add_derived_table(self)

    def handlers(self) -> Handlers:
        return {ChangeTickets: self._change_tickets}

    def jobs(self) -> Mapping[str, Job]:
        return {"expire tickets": self._expire_leases}

    def metrics(self) -> Sequence[Metric]:
        return [
            CounterMetric("wake_ups_sent", "wake-ups sent to blocking pops", lambda: self._wake_ups)
        ]

    # -- changes of the local copies -------------------------------------------------------------

    def add_derived_operations(
        self, changes: Sequence[ObjectChange], batch: list[Operation]
    ) -> OnQueued:
        """Wake the clients that wait for the changed keys, without waiting for the commit.

        This is safe, because a pop builds on the queued state and then waits for its own commit.
        """
        for change in changes:
            if change.key in self._queues:
                self._schedule_check(change.key)
        return None

    def mark_suspect(self, storage_key: bytes) -> None:
        """Check again for all keys whether a blocked client should be woken.

        This is called after a failed commit or a lost record. A failed commit may bring back
        elements that a pop had taken.
        """
        if self._queues:
            self._are_all_due = True
            self._check_soon()

    # -- tickets ---------------------------------------------------------------------------------

    def _change_tickets(self, request: ChangeTickets, incoming: IncomingCall) -> None:
        node = incoming.node
        if request.is_first:
            self._end_lease(node)
            self._leases[node] = _TicketLease()
            self._has_leases.set()
        if (lease := self._leases.get(node)) is None:
            raise NotReady(f"blocking pop registrations from {node} were lost")
        lease.until_s = self._ctx.clock_s() + LEASE_S
        for number in request.withdrawn:
            self._remove(node, lease, number)
        for ticket in request.issued:
            self._remove(node, lease, ticket.number)
            self._add(node, lease, ticket)
        incoming.respond(DONE)

    def _add(self, node: NodeId, lease: _TicketLease, ticket: Ticket) -> None:
        check_encoded_key(ticket.key)
        if lease.size_bytes >= TICKETS_BYTES_MAX:
            raise Overloaded(f"too many blocking pop registrations from {node}")
        lease.tickets[ticket.number] = ticket
        lease.size_bytes += ticket_memory_bytes(ticket.key)
        insort(self._queues[ticket.key].turns, _queued_ticket(node, ticket))
        self.follows_plain_changes = True
        self._schedule_check(ticket.key)

    def _remove(self, node: NodeId, lease: _TicketLease, number: int) -> None:
        if (ticket := lease.tickets.pop(number, None)) is None:
            return
        lease.size_bytes -= ticket_memory_bytes(ticket.key)
        queue = self._queues[ticket.key]
        queue.woken.discard(queue.turns.pop(bisect_left(queue.turns, _queued_ticket(node, ticket))))
        if queue.turns:
            self._schedule_check(ticket.key)
        else:
            del self._queues[ticket.key]
            self.follows_plain_changes = bool(self._queues)

    def _end_lease(self, node: NodeId) -> None:
        if (lease := self._leases.pop(node, None)) is not None:
            for number in list(lease.tickets):
                self._remove(node, lease, number)

    async def _expire_leases(self) -> None:
        await self._has_leases.wait()
        await asyncio.sleep(RENEWAL_S)
        for node, lease in list(self._leases.items()):
            if lease.until_s < self._ctx.clock_s():
                self._end_lease(node)
        if not self._leases:
            self._has_leases.clear()

    # -- waking ----------------------------------------------------------------------------------

    def _schedule_check(self, key: bytes) -> None:
        self._due_keys[key] = None
        self._check_soon()

    def _check_soon(self) -> None:
        # Only one check runs at a time: it may wait for the disk, and its keys must stay in
        # `_due_keys` until it has handled them.
        if not self._is_check_under_way:
            self._is_check_under_way = True
            self._loop.call_soon(self._check_due_keys)

    def _check_due_keys(self) -> None:
        if self._are_all_due:
            self._are_all_due = False
            self._due_keys |= dict.fromkeys(self._queues)
        self._objects.steps.start(
            partial(self._check_keys, list(islice(self._due_keys, _KEYS_AT_ONCE)))
        )

    def _check_keys(self, keys: list[bytes]) -> None:
        self._objects.fetcher.require_cached(list(filter(self._queues.__contains__, keys)))
        self._objects.steps.may_restart = self._is_check_under_way = False
        numbers = defaultdict[NodeId, list[int]](list)
        for key in keys:
            del self._due_keys[key]
            if key in self._queues:
                for turn in self._tickets_to_wake(key, self._queues[key]):
                    numbers[turn.node].append(turn.number)
        if self._due_keys or self._are_all_due:
            self._check_soon()
        for node, some in numbers.items():
            self._wake_ups += len(some)
            self._send(node, WakeTickets(some), RENEWAL_S, self._on_reply)

    def _tickets_to_wake(self, key: bytes, queue: _WaitQueue) -> list[_QueuedTicket]:
        try:
            state = self._objects.newest_state(key) or b""
            if (clock := state and clock_of(state)) != queue.clock:
                queue.clock = clock
                queue.woken = set()
            content = content_at_current_time(
                decoded_siblings_of(decode_siblings(state)), self._time.now_ms
            )
        except DynamoError:  # the local copy is damaged; a pop can read the other replicas
            first = queue.turns[:1]
        else:
            if content is None:
                return []
            fitting = (turn for turn in queue.turns if turn.kind == content.kind)
            first = list(islice(fitting, min(len(content.root.children), _WOKEN_MAX)))
        turns = [turn for turn in first if turn not in queue.woken]
        queue.woken.update(turns)
        return turns

    def _on_reply(self, node: NodeId, reply: Done | DynamoError) -> None:
        """If a wake-up message has failed, drop all of that node's blocked clients from the queues.

        They would otherwise hold up the clients behind them. That node registers them again.
        """
        if isinstance(reply, DynamoError):
            self._end_lease(node)


def _queued_ticket(node: NodeId, ticket: Ticket) -> _QueuedTicket:
    return _QueuedTicket(ticket.since_ms, node, ticket.number, ticket.kind)
