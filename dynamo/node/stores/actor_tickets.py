"""Keeps a node's actor across a planned restart, so that restarts do not enlarge vector clocks.

An actor may be resumed only once, and only on a disk that holds all of its writes
(`core/versioning/actors.py`). A disk cannot prove that by itself, because it may be a snapshot or a
clone. The proof therefore involves a peer's memory:

1. A stopping node deposits a random token with one peer, the *holder*.
2. Once its connections are closed and its commits have ended, it retires its actor. Its last commit
   is a *ticket* with the token, the actor and the number of dots. Commits become durable in order,
   so a disk that has the ticket has every write of the actor.
3. The next process deletes the ticket and resumes the actor *provisionally*. From then on, every
   event that would have renewed the actor without a restart still does, and so does any write.
4. Before serving, it presents the token. The holder confirms a matching token once, so at most one
   copy of the disk continues the actor. Without a confirmation, the node takes a new actor.

A ticket is valid only for the process start that directly follows its own in the lineage, because a
process in between may have dropped objects. Backups and `dynamo detach` begin a new lineage, which
invalidates the ticket too. Rolling back the whole cluster erases all deposits.
"""

import logging
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, DynamoError, Overloaded, StorageError
from dynamo.node.calls import DONE, await_commit
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.membership import (
    ACTOR_TOKEN_BYTES,
    ActorTokenVerdict,
    DepositActorToken,
    RedeemActorToken,
)
from dynamo.rpc.peers import Peers
from dynamo.storage.actor_ticket import DELETE_TICKET, ActorTicket, read_ticket, ticket_row

log = logging.getLogger(__name__)

HOLDER_TIMEOUT_S: Final = 0.5
"""The longest that an unresponsive holder can delay a shutdown or a startup."""


class ActorTokenHolder(Part):
    """Holds the latest token of each stopped peer. Tokens must never be stored on disk."""

    def __init__(self, view: ClusterView) -> None:
        self._view = view
        self._tokens: dict[NodeId, bytes] = {}

    def handlers(self) -> Handlers:
        return {DepositActorToken: self._deposit, RedeemActorToken: self._redeem}

    def _deposit(self, request: DepositActorToken, incoming: IncomingCall) -> None:
        if self._view.membership.get(incoming.node) is None:
            raise BadRequest(f"{incoming.node} is not a known member")
        self._tokens[incoming.node] = request.token
        incoming.respond(DONE)

    def _redeem(self, request: RedeemActorToken, incoming: IncomingCall) -> None:
        is_valid = self._tokens.get(incoming.node) == request.token
        if is_valid:
            del self._tokens[incoming.node]
        incoming.respond(ActorTokenVerdict(is_valid))


class ActorKeeper:
    """Passes this node's actor from one process to the next."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        stores: Stores,
        peers: Peers,
        *,
        start: bytes,
        previous_start: bytes,
        ordered_databases: Callable[[], Collection[tuple[bytes, bytes]]],
    ) -> None:
        """`start` and `previous_start` are equal if this start could not be recorded."""
        self._rng = ctx.rng
        self._is_disk_synced = ctx.config.durability == "fsync"
        self._view = view
        self._engine = stores.engine
        self._objects = stores.objects
        self._dots = stores.objects.dot_generator
        self._peers = peers
        self._start = start
        self._previous_start = previous_start
        self._ordered_databases = ordered_databases
        self._resumed: ActorTicket | None = None
        self._deposit: tuple[NodeId, bytes] | None = None

    def load_ticket(self) -> None:
        """Resume the actor provisionally, after metadata is loaded and before peers connect.

        Raises:
            StorageError: the disk cannot be read.
        """
        if (ticket := read_ticket(self._engine)) is None:
            return
        with suppress(Overloaded):
            self._engine.commit([DELETE_TICKET], lambda _error: None)
        if self._start == self._previous_start:
            # The disk is full. The lineage will not reveal that this process ran, and the deletion
            # may fail too, so repeat it with every change to the objects.
            self._objects.extra_operations = (DELETE_TICKET,)
        elif self._is_usable(ticket):
            self._dots.resume_provisionally(ticket.actor)
            self._resumed = ticket

    def _is_usable(self, ticket: ActorTicket) -> bool:
        return (
            ticket.start == self._previous_start
            and not self._objects.corrupted
            # A database that stops being ordered requires a new actor (`paxos/modes.py`).
            and set(ticket.ordered_databases) <= set(self._ordered_databases())
        )

    async def redeem_ticket(self) -> None:
        """Ask the holder to confirm the provisional actor, and take a new one if it does not."""
        if self._resumed is not None:
            is_kept = self._dots.settle_provisional_actor(await self._is_confirmed(self._resumed))
            log.debug("actor ticket presented", extra={"kept": is_kept})

    async def _is_confirmed(self, ticket: ActorTicket) -> bool:
        request = RedeemActorToken(ticket.token)
        try:
            return (await self._peers.call(ticket.holder, request, HOLDER_TIMEOUT_S)).is_valid
        except DynamoError:
            return False

    async def deposit_token(self) -> None:
        """Deposit a token with one peer, if the actor is worth keeping."""
        if not self._dots.is_worth_keeping:
            return
        if not self._is_disk_synced:  # a power cut could keep the ticket and lose earlier commits
            return
        if holders := self._eligible_holders():
            holder = self._rng.choice(holders)
            token = self._rng.randbytes(ACTOR_TOKEN_BYTES)
            self._deposit = holder, token  # the token may arrive even if the call times out
            with suppress(DynamoError):
                await self._peers.call(holder, DepositActorToken(token), HOLDER_TIMEOUT_S)

    def _eligible_holders(self) -> list[NodeId]:
        """The reachable peers, preferring those that would survive a reboot of this machine."""
        view = self._view
        peers = sorted(view.reachable - {view.me})
        members = view.ring.placement.members if view.ring.placement else {}
        machines = {node: member.machine or node for node, member in members.items()}
        return [peer for peer in peers if machines.get(peer) != machines.get(view.me)] or peers

    async def store_ticket(self) -> None:
        """Retire the actor and store its ticket. Nothing may change the objects afterwards."""
        deposit = self._deposit
        self._deposit = None
        if deposit is None:
            return
        with suppress(StorageError, Overloaded):
            # This commit ends after all earlier ones, each of which renews the actor if it fails.
            await await_commit(partial(self._engine.commit, [DELETE_TICKET]))
            if (actor := self._objects.retire_actor()) is not None:
                ticket = ActorTicket(*deposit, self._start, actor, list(self._ordered_databases()))
                await await_commit(partial(self._engine.commit, [ticket_row(ticket)]))
