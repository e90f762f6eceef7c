"""Polls the peers for their Redis addresses, so that this node can direct clients to them.

A peer's answer changes whenever it loses or regains its quorums, and is valid only while the peer
is reachable. So addresses are polled, not gossiped.

A node that is about to stop also notifies its peers.
"""

import asyncio
import math
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from dynamo.core.cluster.placement import PlacementRole
from dynamo.core.ids import Address, NodeId
from dynamo.errors import DynamoError
from dynamo.node.calls import DONE, Send, call_all
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Job, Part, immediate_handler
from dynamo.process.ticks import time_to_next_tick_s
from dynamo.rpc.messages.membership import AskRedisAddress, RedisAddress, WithdrawRedisAddress

INTERVAL_S: Final = 1.0
"""The pause between polls, and the time limit for a withdrawal."""

ANSWER_S_MAX: Final = 4.0
"""The time limit for a poll. It outlasts a heartbeat's, or a slow peer's old answer would stay."""

PEERS_AT_ONCE: Final = 16
"""The most peers polled in one round. In a larger cluster the peers take turns."""

STEADY_AT_ONCE: Final = 2
"""How many steady peers are polled per round if there are more than `PEERS_AT_ONCE` peers.

A steady peer takes Redis clients and is not leaving, so its answer hardly ever changes. If it fails
or stops, its address is dropped anyway as soon as it cannot be reached.
"""


class RedisAddresses(Part):
    """The nodes that accept Redis clients, as far as this node knows.

    Attributes:
        own: this node's address; None if it has no Redis port.
        is_ready: whether this node accepts Redis clients; `api/readiness.py` sets it.
        on_withdrawal: called when this node or a peer is about to stop.
    """

    def __init__(self, ctx: NodeContext, view: ClusterView, send: Send) -> None:
        self.is_ready: Callable[[], bool] = lambda: False
        self.on_withdrawal: list[Callable[[], None]] = []
        self._view = view
        self._send = send
        self.own = ctx.config.advertised_redis
        self._peer_addresses: dict[NodeId, Address] = {}
        self._last_asked_round: dict[NodeId, int] = {}
        self._withdrawn_in_round: dict[NodeId, int] = {}
        self._rounds = 0

    def handlers(self) -> Handlers:
        return {
            AskRedisAddress: immediate_handler(self._answer),
            WithdrawRedisAddress: self._on_address_withdrawn,
        }

    def jobs(self) -> Mapping[str, Job]:
        return {"Redis addresses": self._step} if self.own else {}

    def ready_addresses(self) -> dict[NodeId, Address]:
        """The Redis addresses of this node and its reachable peers, if they take Redis clients."""
        view = self._view
        found = {node: at for node, at in self._peer_addresses.items() if node in view.reachable}
        if self.own and self.is_ready():
            found[view.me] = self.own
        return found

    async def withdraw(self) -> None:
        """Tell the reachable nodes that this node accepts no more clients; await their replies."""
        if self.own:
            requests = dict.fromkeys(sorted(self._view.reachable), WithdrawRedisAddress())
            await call_all(self._send, requests, INTERVAL_S)

    def _on_address_withdrawn(self, _: WithdrawRedisAddress, incoming: IncomingCall) -> None:
        self._peer_addresses.pop(incoming.node, None)
        self._last_asked_round.pop(incoming.node, None)
        self._withdrawn_in_round[incoming.node] = self._rounds
        for withdrawn in self.on_withdrawal:
            withdrawn()
        incoming.respond(DONE)

    def _answer(self, _: AskRedisAddress) -> RedisAddress:
        return RedisAddress(*self.own) if self.own and self.is_ready() else RedisAddress("", 0)

    async def _step(self) -> None:
        self._ask_next()
        await asyncio.sleep(time_to_next_tick_s(INTERVAL_S))

    def _is_steady(self, node: NodeId) -> bool:
        placement = self._view.ring.placement
        member = placement.members.get(node) if placement else None
        return (
            node in self._peer_addresses
            and member is not None
            and member.state is PlacementRole.STAYS
        )

    def _ask_next(self) -> None:
        peers = self._view.reachable - {self._view.me}
        self._peer_addresses = {
            node: at for node, at in self._peer_addresses.items() if node in peers
        }
        due = sorted(peers, key=lambda node: (self._last_asked_round.get(node, -math.inf), node))
        if len(due) > PEERS_AT_ONCE:
            later = set(list(filter(self._is_steady, due))[STEADY_AT_ONCE:])
            due = [node for node in due if node not in later][:PEERS_AT_ONCE]
        self._rounds += 1
        self._last_asked_round |= dict.fromkeys(due, self._rounds)
        for node in due:
            self._send(node, AskRedisAddress(), ANSWER_S_MAX, partial(self._on_reply, self._rounds))

    def _on_reply(self, asked_round: int, node: NodeId, reply: RedisAddress | DynamoError) -> None:
        if isinstance(reply, DynamoError):  # the heartbeats decide whether it is down
            return
        # The withdrawal comes over another connection, and may overtake earlier answers.
        if reply.port and asked_round > self._withdrawn_in_round.get(node, 0):
            self._peer_addresses[node] = Address(reply.host, reply.port)
        else:
            self._peer_addresses.pop(node, None)
